//! A certificate authority in a directory: `ca.pem` with `ca-key.pem`.

use std::fmt::{self, Display};
use std::fs;
use std::io::{self, Write};
use std::net::IpAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use varve_client::input::{MAX_PEM_MIB, read_text_file};
use varve_client::tls::files::certificates;
use varve_client::tls::{TlsFiles, TlsPolicy};
use varve_migrate::output::Output;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::failure::{CtlError, CtlResult, EXIT_IO, bail, bail_args, failed};
use crate::go_format::hex;
use crate::host_name::normalize;
use crate::output::say;
use crate::tuning::CERTIFICATE_CLOCK_SKEW;

pub(crate) const DAY: Duration = Duration::from_secs(24 * 60 * 60);
pub(crate) const AUTHORITY_DAYS: u32 = 3650;
const CERTIFICATE_DAYS: u32 = 365;
pub(crate) const MAX_DAYS: u32 = 36500;
const KEY_MODE: u32 = 0o600;
pub(crate) const PUBLIC_MODE: u32 = 0o644;

/// The files of a certificate and of its key.
pub(crate) struct KeyFiles {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
}

impl KeyFiles {
    pub(crate) fn of(dir: &Path, name: &str) -> Self {
        Self {
            cert: dir.join(format!("{name}.pem")),
            key: dir.join(format!("{name}-key.pem")),
        }
    }

    /// Fails unless both files can be read, and the key matches the certificate.
    pub(crate) fn check(&self) -> CtlResult {
        let files = TlsFiles {
            cert: Some(self.cert.clone()),
            key: Some(self.key.clone()),
            ..TlsFiles::default()
        };
        let provider = TlsPolicy::default().provider();
        files.identity(&provider).map(drop).map_err(failed)
    }

    fn inspect<T>(&self, read: impl FnOnce(&X509Certificate<'_>) -> T) -> CtlResult<T> {
        let chain = certificates(&self.cert).map_err(failed)?;
        let parsed = X509Certificate::from_der(&chain[0]);
        let (_, parsed) = parsed.map_err(|error| in_file(&self.cert, &error))?;
        Ok(read(&parsed))
    }

    /// Returns the time in which the certificate is valid.
    pub(crate) fn validity(&self) -> CtlResult<Range<Timestamp>> {
        let times = self.inspect(|it| [it.validity().not_before, it.validity().not_after])?;
        let [start, end] =
            times.map(|it| Timestamp::from_second(it.timestamp()).unwrap_or(Timestamp::MAX));
        Ok(start..end)
    }

    /// Returns the number of days for which the certificate was issued.
    pub(crate) fn days(&self) -> CtlResult<u32> {
        let Range { start, end } = self.validity()?;
        let days = end.duration_since(start).as_secs() / DAY.as_secs() as i64;
        Ok(days.clamp(1, MAX_DAYS.into()) as u32)
    }

    pub(crate) fn serial(&self) -> CtlResult<Vec<u8>> {
        self.inspect(|it| it.raw_serial().to_vec())
    }

    /// Returns the holder of the certificate. Its name is empty if the subject has more than a name.
    pub(crate) fn holder(&self) -> CtlResult<Holder> {
        self.inspect(|certificate| {
            let subject = certificate.subject();
            let name = subject.iter_common_name().next();
            let name = name.filter(|_| subject.iter_attributes().count() == 1);
            let names = certificate.subject_alternative_name().ok().flatten();
            let names = names.iter().flat_map(|it| &it.value.general_names);
            Holder {
                name: name
                    .and_then(|it| it.as_str().ok())
                    .unwrap_or_default()
                    .to_owned(),
                hosts: names.filter_map(host_of).collect(),
            }
        })
    }

    /// Returns whether one of the authorities in a file has signed the certificate. Fails if a file cannot be read.
    pub(crate) fn is_trusted_by(&self, authorities: &Path) -> CtlResult<bool> {
        let chain = certificates(&self.cert).map_err(failed)?;
        let authorities = certificates(authorities).map_err(failed)?;
        let has_signed = |authority: &[u8], cert: &[u8]| {
            let (_, authority) = X509Certificate::from_der(authority).ok()?;
            let (_, cert) = X509Certificate::from_der(cert).ok()?;
            cert.verify_signature(Some(authority.public_key())).ok()
        };
        let mut pairs = authorities
            .iter()
            .flat_map(|it| chain.iter().map(move |cert| (it, cert)));
        Ok(pairs.any(|(authority, cert)| has_signed(authority, cert).is_some()))
    }

    fn write(&self, pair: &KeyPair, pem: &str) -> CtlResult {
        write(&self.key, &pair.serialize_pem(), KEY_MODE)?;
        write(&self.cert, pem, PUBLIC_MODE)
    }
}

fn host_of(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(host) => normalize(host).ok(),
        GeneralName::IPAddress(bytes) => {
            let short = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = short.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            Some(address.ok()?.to_canonical().to_string())
        }
        _ => None,
    }
}

/// The subject of a certificate: a member with its hosts, or a user without hosts.
#[derive(Debug, Clone)]
pub(crate) struct Holder {
    pub(crate) name: String,
    pub(crate) hosts: Vec<String>,
}

impl Holder {
    /// Parses `NAME=HOST,HOST`, or a name that is also the host.
    pub(crate) fn member(text: &str) -> CtlResult<Self> {
        let (name, hosts) = text.split_once('=').unwrap_or((text, text));
        let hosts = hosts.split(',').map(normalize).collect::<CtlResult<_>>()?;
        let Self { name, .. } = Self::user(name)?;
        Ok(Self { name, hosts })
    }

    /// Creates the holder for a user. Rejects names whose files would be outside the directory, or
    /// would collide with other files.
    pub(crate) fn user(name: &str) -> CtlResult<Self> {
        let is_reserved = ["", "ca", "crl"].contains(&name) || name.ends_with("-key");
        if is_reserved || name.starts_with('.') || name.contains(['/', '\0']) {
            bail_args!("{name:?} cannot be the name of a certificate's file");
        }
        Ok(Self {
            name: name.to_owned(),
            hosts: Vec::new(),
        })
    }
}

impl Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.hosts[..] {
            [] => write!(f, "user {}", self.name),
            hosts => write!(f, "member {} at {}", self.name, hosts.join(", ")),
        }
    }
}

/// A certificate authority with its private key.
pub(crate) struct Authority {
    pub(crate) issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Writes a new CA, replacing an existing one.
    pub(crate) fn create(dir: &Path, days: Option<u32>) -> CtlResult {
        let pair = generate_key()?;
        let mut params = params("", days.unwrap_or(AUTHORITY_DAYS));
        // Make the CA's name unique. If two CAs had the same name, the revocation list of one would
        // invalidate the other.
        let name = format!("Varve CA {}", hex(&params.key_identifier(&pair)[..4]));
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let pem = params.self_signed(&pair).map_err(failed)?.pem();
        fs::create_dir_all(dir).map_err(|error| unwritable(dir, &error))?;
        let files = KeyFiles::of(dir, "ca");
        files.write(&pair, &pem)?;
        report(&files, &"certificate authority", &params)
    }

    pub(crate) fn open(dir: &Path) -> CtlResult<Self> {
        let files = KeyFiles::of(dir, "ca");
        let KeyFiles { cert, key } = &files;
        if !cert.exists() {
            let dir = dir.display();
            bail!("{dir} has no certificate authority: create one with `cert ca`");
        }
        files.check()?;
        let pair = KeyPair::from_pem(&read(key)?).map_err(|error| in_file(key, &error))?;
        let issuer = Issuer::from_ca_cert_pem(&read(cert)?, pair);
        let issuer = issuer.map_err(|error| in_file(cert, &error))?;
        Ok(Self { issuer })
    }

    /// Writes a new key with its certificate, and prints a confirmation.
    pub(crate) fn certify(
        &self,
        holder: &Holder,
        files: &KeyFiles,
        days: Option<u32>,
    ) -> CtlResult {
        let mut params = params(&holder.name, days.unwrap_or(CERTIFICATE_DAYS));
        let named = CertificateParams::new(holder.hosts.clone()).map_err(failed)?;
        params.subject_alt_names = named.subject_alt_names;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let usages = &mut params.extended_key_usages;
        usages.extend((!holder.hosts.is_empty()).then_some(ExtendedKeyUsagePurpose::ServerAuth));
        usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        params.use_authority_key_identifier_extension = true;
        let pair = generate_key()?;
        let signed = params.signed_by(&pair, &self.issuer).map_err(failed)?;
        files.write(&pair, &signed.pem())?;
        report(files, holder, &params)
    }
}

fn params(name: &str, days: u32) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let now = date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap_or_default();
    params.not_before = now - CERTIFICATE_CLOCK_SKEW;
    params.not_after = now + DAY * days;
    params
}

/// Creates a key of the kind that is fastest in a handshake.
fn generate_key() -> CtlResult<KeyPair> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)
}

fn report(files: &KeyFiles, holder: &dyn Display, params: &CertificateParams) -> CtlResult {
    let cert = files.cert.display();
    let end = params.not_after.date();
    say!("{cert}: {holder}, valid until {end}")
}

pub(crate) fn read(path: &Path) -> CtlResult<String> {
    read_text_file(path, MAX_PEM_MIB).map_err(|error| in_file(path, &error))
}

/// Writes a file completely or not at all, so that a running node never reads half of it.
pub(crate) fn write(path: &Path, text: &str, mode: u32) -> CtlResult {
    let finish = || {
        let output = Output::create(path, mode)?;
        output.file().write_all(text.as_bytes())?;
        output.finish()
    };
    finish().map_err(|error| unwritable(path, &error))
}

pub(crate) fn in_file(path: &Path, error: &dyn Display) -> CtlError {
    failed(format!("{}: {error}", path.display()))
}

pub(crate) fn unwritable(path: &Path, error: &io::Error) -> CtlError {
    CtlError::new(EXIT_IO, format!("cannot write {}: {error}", path.display()))
}
