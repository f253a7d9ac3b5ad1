//! Certificates, keys and revocation lists in files, read again when the files change.
//!
//! Invariant: a [`ReloadCell`] always holds a value. If changed files cannot be loaded, the old
//! value stays until a reload succeeds. A disk that hangs delays only the caller that is checking
//! the files.

#[cfg(unix)]
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Instant, SystemTime};
use std::{fmt, fs};

use parking_lot::{Mutex, RwLock};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::pem::{Error as PemError, PemObject};
use tokio_rustls::rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer,
};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{Error, RootCertStore};

use super::TlsError;
use super::error::fault_of;
use super::restated::{SEQUENCE, readable};
use crate::input::{MAX_PEM_MIB, read_file};
use crate::tuning::TLS_FILE_POLL_INTERVAL;

const SUPPORTED_KEYS: &str = "the key is damaged or of an unsupported kind: use RSA with 2048 to 4096 \
    bits, ECDSA on the curve P-256, P-384 or P-521, or Ed25519";

/// The PEM files with this side's certificate and key, and with the CAs that it trusts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// This side's certificate, followed by those of intermediate authorities.
    pub cert: Option<PathBuf>,
    /// The certificate's key: PKCS #8, PKCS #1 or SEC 1.
    pub key: Option<PathBuf>,
    /// The file of CA certificates against which the remote side's certificate is verified.
    pub ca: Option<PathBuf>,
    /// Lists of revoked certificates, in PEM, or one list in DER.
    pub crl: Option<PathBuf>,
}

impl TlsFiles {
    /// Returns the paths that are set.
    pub fn paths(&self) -> Vec<PathBuf> {
        let all = [&self.cert, &self.key, &self.ca, &self.crl];
        all.into_iter().flatten().cloned().collect()
    }

    /// Reads the certificate and its key, and checks that they belong together. Returns `None` if
    /// neither is set.
    ///
    /// # Errors
    /// [`TlsError`] if only one of the two files is set, if a file cannot be used, or if the key
    /// does not match the certificate.
    pub fn identity(
        &self,
        provider: &CryptoProvider,
    ) -> Result<Option<Arc<CertifiedKey>>, TlsError> {
        let (cert, key) = match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => (cert, key),
            (None, None) => return Ok(None),
            (Some(cert), None) => return Err(TlsError::NoKey(cert.clone())),
            (None, Some(key)) => return Err(TlsError::NoCertificate(key.clone())),
        };
        let chain = certificates(cert)?;
        let signer = provider.key_provider.load_private_key(private_key(key)?);
        let signer = signer.map_err(|_| unusable(key, SUPPORTED_KEYS))?;
        let own = readable(&chain[0]);
        let own = ParsedCertificate::try_from(&own).map_err(|error| match error {
            Error::InvalidCertificate(fault) => {
                unusable(cert, format!("the certificate {}", fault_of(&fault)))
            }
            other => unusable(cert, other),
        })?;
        let certified = own.subject_public_key_info();
        if signer.public_key().is_some_and(|key| key != certified) {
            return Err(TlsError::KeyMismatch {
                cert: cert.clone(),
                key: key.clone(),
            });
        }
        Ok(Some(Arc::new(CertifiedKey::new(chain, signer))))
    }

    /// Reads the certificates of the trusted authorities. Returns `None` if no file is set.
    ///
    /// # Errors
    /// [`TlsError::Read`] or [`TlsError::Content`] if the file cannot be used.
    pub fn roots(&self) -> Result<Option<RootCertStore>, TlsError> {
        let Some(path) = &self.ca else {
            return Ok(None);
        };
        let mut roots = RootCertStore::empty();
        for certificate in certificates(path)? {
            roots
                .add(certificate)
                .map_err(|error| unusable(path, error))?;
        }
        Ok(Some(roots))
    }

    /// Reads the lists of revoked certificates. There are none if no file is set.
    ///
    /// # Errors
    /// [`TlsError::Read`] or [`TlsError::Content`] if the file cannot be used.
    pub fn revocation_lists(&self) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
        let Some(path) = &self.crl else {
            return Ok(Vec::new());
        };
        let bytes = read(path)?;
        match bytes.first() {
            Some(&SEQUENCE) => Ok(vec![CertificateRevocationListDer::from(bytes)]),
            _ => sections(path, &bytes, "X509 CRL"),
        }
    }
}

/// Reads the certificates of a PEM file. There is at least one.
///
/// # Errors
/// [`TlsError::Read`] or [`TlsError::Content`] if the file cannot be used.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    sections(path, &read(path)?, "CERTIFICATE")
}

/// Reads the first key of a PEM file.
///
/// # Errors
/// [`TlsError::Read`], or [`TlsError::Content`] if the file has no key or an encrypted one.
pub fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let bytes = read(path)?;
    // An encrypted PEM key has the word `ENCRYPTED` in its first line or in a header.
    let mark = b"ENCRYPTED";
    if bytes.windows(mark.len()).any(|part| part == mark) {
        let advice = "the key is encrypted: decrypt it, for example with `openssl pkey`";
        return Err(unusable(path, advice));
    }
    let key: PrivateKeyDer<'_> = sections(path, &bytes, "PRIVATE KEY")?.swap_remove(0);
    // As in etcd, the content determines the key type, not the PEM label.
    Ok(PrivateKeyDer::try_from(key.secret_der().to_vec()).unwrap_or(key))
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    read_file(path, MAX_PEM_MIB).map_err(|source| TlsError::Read {
        path: path.to_owned(),
        source,
    })
}

/// Returns all PEM sections of type `T`. Fails if there is none.
fn sections<T: PemObject>(path: &Path, pem: &[u8], name: &str) -> Result<Vec<T>, TlsError> {
    // Normalize the PEM text first. Editors add byte order marks and indentation, and `cat` joins a
    // file's unterminated last line to the first line of the next file.
    let text = String::from_utf8_lossy(pem).replace('\u{feff}', "");
    let text = text.replace("----------BEGIN", "-----\n-----BEGIN");
    let text = text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let found = T::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
    let found = found.map_err(|error| match error {
        PemError::MissingSectionEnd { .. } => unusable(path, "the last END line is missing"),
        PemError::IllegalSectionStart { .. } => unusable(path, "a BEGIN line is malformed"),
        other => unusable(path, other),
    })?;
    if found.is_empty() {
        let why = format!("the file has no part that begins with -----BEGIN {name}-----");
        return Err(unusable(path, why));
    }
    Ok(found)
}

/// Returns the error for a file that can be read but not used.
pub(super) fn unusable(path: &Path, why: impl fmt::Display) -> TlsError {
    TlsError::Content {
        path: path.to_owned(),
        why: why.to_string(),
    }
}

type Load<T> = Box<dyn Fn() -> Result<T, TlsError> + Send + Sync>;

/// A value that is loaded from files, and reloaded when one of the files changes.
pub struct ReloadCell<T> {
    paths: Vec<PathBuf>,
    load: Load<T>,
    value: RwLock<Arc<T>>,
    /// The TLS files' metadata and load error as of the last check for changes. Locked during a check.
    seen: Mutex<Seen>,
}

struct Seen {
    /// The metadata of each TLS file just before it was last loaded, to detect changes.
    stamps: Vec<Option<Stamp>>,
    /// The error message of the last attempt to load the TLS files, if it failed.
    failure: Option<String>,
    checked: Instant,
}

/// The metadata that distinguishes versions of a file. `None` if the file is missing.
#[derive(Debug, PartialEq, Eq)]
struct Stamp {
    modified: Option<SystemTime>,
    bytes: u64,
    #[cfg(unix)]
    inode: u64,
}

impl<T> ReloadCell<T> {
    /// Creates the cell with a first call of `load`, which reads the files in `paths`.
    ///
    /// # Errors
    /// Those of `load`.
    pub fn new(
        paths: Vec<PathBuf>,
        load: impl Fn() -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Self, TlsError> {
        let seen = Seen {
            stamps: stamps(&paths),
            failure: None,
            checked: Instant::now(),
        };
        Ok(Self {
            value: RwLock::new(Arc::new(load()?)),
            paths,
            load: Box::new(load),
            seen: Mutex::new(seen),
        })
    }

    /// Returns the value for the next handshake. Looks at the files at most once a second.
    ///
    /// If changed files cannot be used, it logs the reason once, returns the old value, and tries
    /// again the next time.
    pub fn get(&self) -> Arc<T> {
        if let Some(mut seen) = self.seen.try_lock()
            && seen.checked.elapsed() >= TLS_FILE_POLL_INTERVAL
        {
            seen.checked = Instant::now();
            // The file metadata is taken before the files are read, so the next check notices a
            // change in between.
            let stamps = stamps(&self.paths);
            if stamps != seen.stamps || seen.failure.is_some() {
                seen.stamps = stamps;
                self.reload(&mut seen.failure);
            }
        }
        let value = self.value.read();
        Arc::clone(&value)
    }

    /// Returns the value of [`ReloadCell::get`], unless that would look at the files.
    pub fn get_if_recent(&self) -> Option<Arc<T>> {
        let is_recent = self.seen.try_lock()?.checked.elapsed() < TLS_FILE_POLL_INTERVAL;
        is_recent.then(|| Arc::clone(&self.value.read()))
    }

    fn reload(&self, failure: &mut Option<String>) {
        match (self.load)() {
            Ok(value) => {
                let mut place = self.value.write();
                *place = Arc::new(value);
                *failure = None;
                tracing::info!("reloaded {}", self.names());
            }
            Err(error) => {
                let error = error.to_string();
                if failure.as_ref() != Some(&error) {
                    tracing::warn!("still using the earlier certificates: {error}");
                }
                *failure = Some(error);
            }
        }
    }

    fn names(&self) -> String {
        let names = self.paths.iter().map(|path| path.display().to_string());
        names.collect::<Vec<_>>().join(", ")
    }
}

impl<T> fmt::Debug for ReloadCell<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ReloadCell").field(&self.paths).finish()
    }
}

fn stamps(paths: &[PathBuf]) -> Vec<Option<Stamp>> {
    let stamp = |path: &PathBuf| {
        let file = fs::metadata(path).ok()?;
        Some(Stamp {
            modified: file.modified().ok(),
            bytes: file.len(),
            #[cfg(unix)]
            inode: file.ino(),
        })
    };
    paths.iter().map(stamp).collect()
}
