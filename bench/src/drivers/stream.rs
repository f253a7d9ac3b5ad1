//! Opens the connections of a load, with TLS to `https` endpoints.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use varve_client::tls::{ClientTls, Connector, Stream};
use varve_harness::Error;
use varve_harness::http::{authority, dial};
use varve_migrate::connection::ConnectionFlags;

/// The folder with the [`Certificates`] of the cluster that this program started last.
static OWN_FOLDER: Mutex<Option<PathBuf>> = Mutex::new(None);

/// A certificate authority, and one certificate for all nodes and clients on this host.
pub(crate) struct Certificates(PathBuf);

impl Certificates {
    /// Writes the certificates to `folder`. All later connections use them.
    pub(crate) fn make(folder: &Path) -> Result<Self, Error> {
        let make = || {
            let mut ca = CertificateParams::default();
            ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            ca.distinguished_name
                .push(DnType::CommonName, "varve-bench");
            let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?;
            let key = KeyPair::generate()?;
            let own = CertificateParams::new(["127.0.0.1".to_owned()])?.signed_by(&key, &ca)?;
            Ok::<_, rcgen::Error>([
                ("CACERT", ca.pem()),
                ("CERT", own.pem()),
                ("KEY", key.serialize_pem()),
            ])
        };
        for (name, text) in make().map_err(|error| Error::failed("certificates", error))? {
            std::fs::write(folder.join(name), text).map_err(Error::io("write to", folder))?;
        }
        *OWN_FOLDER.lock() = Some(folder.to_owned());
        Ok(Self(folder.to_owned()))
    }

    /// Returns the flags with which a node requires these certificates from clients and members.
    pub(crate) fn flags(&self) -> impl Iterator<Item = String> {
        let folder = self.0.display();
        ["--", "--peer-"].into_iter().flat_map(move |port| {
            [
                format!("{port}trusted-ca-file={folder}/CACERT"),
                format!("{port}cert-file={folder}/CERT"),
                format!("{port}key-file={folder}/KEY"),
                format!("{port}client-cert-auth"),
            ]
        })
    }
}

/// Connects to an endpoint. For an externally started cluster, certificates come from the
/// environment variables of `varvectl`: `VARVECTL_CACERT`, `VARVECTL_CERT` and `VARVECTL_KEY`.
/// `protocol` is the ALPN name that an HTTP server must select. Varve's binary protocol has none.
pub(super) async fn open(endpoint: &str, protocol: Option<&str>) -> Result<Stream, String> {
    let socket = dial(endpoint).await?;
    if !endpoint.starts_with("https://") {
        return Ok(Stream::Plain(socket));
    }
    let own = OWN_FOLDER.lock().clone();
    let file = |name| own.as_ref().map(|folder| folder.join(name));
    let flags = ConnectionFlags {
        cacert: file("CACERT"),
        cert: file("CERT"),
        key: file("KEY"),
        ..ConnectionFlags::default()
    };
    let flags = flags.with_variables().map_err(|error| error.to_string())?;
    let connector = Connector::new(ClientTls {
        protocols: Vec::from_iter(protocol.map(Vec::from)),
        ..flags.tls(&[endpoint.to_owned()]).unwrap_or_default()
    });
    let connector = connector.map_err(|error| error.to_string())?;
    let host = authority(endpoint).rsplit_once(':');
    let host = host.map_or("", |(host, _)| host).trim_matches(['[', ']']);
    let stream = connector.connect(host, socket).await;
    stream.map_err(|error| format!("connect: {error}"))
}
