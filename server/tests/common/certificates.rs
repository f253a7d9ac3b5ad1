//! Certificates of an authority that a test creates.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use varve_client::tls::{ClientTls, Connector, TlsFiles, files};
use x509_parser::prelude::{FromDer, X509Certificate};

/// An authority whose files are in a directory.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    directory: PathBuf,
    /// The file with the authority's own certificate.
    pub file: PathBuf,
}

impl Authority {
    pub fn new(directory: &Path, name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        // Two CAs with the same name would be confused.
        params.distinguished_name.push(DnType::CommonName, name);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let file = directory.join(format!("{name}.pem"));
        replace(&file, &issuer.pem());
        Self {
            issuer,
            directory: directory.to_owned(),
            file,
        }
    }

    pub fn pem(&self) -> String {
        self.issuer.pem()
    }

    /// Writes a certificate for these hosts. It replaces an earlier one with this name.
    pub fn certify(&self, name: &str, hosts: &[&str]) -> TlsFiles {
        let hosts: Vec<_> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = date_time_ymd(2100, 1, 1);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &*self.issuer).unwrap();
        let files = TlsFiles {
            cert: Some(self.directory.join(format!("{name}-cert.pem"))),
            key: Some(self.directory.join(format!("{name}-key.pem"))),
            ca: Some(self.file.clone()),
            crl: None,
        };
        replace(files.key.as_ref().unwrap(), &key.serialize_pem());
        replace(files.cert.as_ref().unwrap(), &certificate.pem());
        files
    }

    /// Writes the list of revoked certificates.
    pub fn revoke(&self, revoked: &[&TlsFiles]) -> PathBuf {
        let entry = |files: &&TlsFiles| {
            let chain = files::certificates(files.cert.as_ref().unwrap()).unwrap();
            let (_, parsed) = X509Certificate::from_der(&chain[0]).unwrap();
            RevokedCertParams {
                serial_number: SerialNumber::from_slice(parsed.raw_serial()),
                revocation_time: date_time_ymd(2026, 1, 1),
                reason_code: None,
                invalidity_date: None,
            }
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2026, 1, 1),
            next_update: date_time_ymd(2100, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&*self.issuer).unwrap().pem().unwrap();
        let path = self.directory.join("crl.pem");
        replace(&path, &list);
        path
    }
}

/// Replaces a file atomically.
pub fn replace(path: &Path, text: &str) {
    let new = path.with_extension("new");
    std::fs::write(&new, text).unwrap();
    std::fs::rename(&new, path).unwrap();
}

/// Returns the flags that use these files on one kind of port: `peer` is `peer-` or empty.
pub fn flags(peer: &str, files: &TlsFiles) -> Vec<String> {
    let flag = |name: &str, path: &Option<PathBuf>| {
        let path = path.as_ref().unwrap().display();
        format!("--{peer}{name}={path}")
    };
    vec![
        flag("cert-file", &files.cert),
        flag("key-file", &files.key),
        flag("trusted-ca-file", &files.ca),
        format!("--{peer}client-cert-auth"),
    ]
}

pub fn connector(files: TlsFiles) -> Arc<Connector> {
    let options = ClientTls {
        files,
        ..ClientTls::default()
    };
    Connector::new(options).unwrap()
}

/// Sends an HTTP GET on a new connection with TLS. Returns the whole reply.
pub async fn https_get(
    connector: &Connector,
    address: &str,
    path: &str,
) -> std::io::Result<String> {
    let host = address.rsplit_once(':').unwrap().0;
    let socket = TcpStream::connect(address).await?;
    let mut stream = connector.connect(host, socket).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await?;
    Ok(reply)
}
