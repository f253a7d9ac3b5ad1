//! TLS errors, with messages that say how to fix the cause.

use std::io;
use std::path::PathBuf;

use thiserror::Error;
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, Error as RustlsError, InvalidMessage,
};

/// Why TLS cannot be used with the given options.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file that could not be read.
        path: PathBuf,
        /// The I/O error from reading the file.
        source: io::Error,
    },
    /// A file's content is not a usable certificate, key or revocation list.
    #[error("{}: {why}", path.display())]
    Content {
        /// The file whose content cannot be used.
        path: PathBuf,
        /// Why the file's content cannot be used.
        why: String,
    },
    /// There is a certificate without a key.
    #[error("certificate {} needs its key: name the key's file too", .0.display())]
    NoKey(PathBuf),
    /// There is a key without a certificate.
    #[error("key {} needs its certificate: name the certificate's file too", .0.display())]
    NoCertificate(PathBuf),
    /// The key is not the certificate's.
    #[error("key {} does not belong to certificate {}", key.display(), cert.display())]
    KeyMismatch {
        /// The certificate's file.
        cert: PathBuf,
        /// The key's file.
        key: PathBuf,
    },
    /// There are no trusted root certificates.
    #[error("no CA file is given, and the system has no trusted certificates")]
    NoRoots,
    /// The server name is not one that a certificate can contain.
    #[error("{0:?} is neither a DNS name nor an IP address")]
    ServerName(String),
    /// The TLS version is unknown.
    #[error("unexpected TLS version {0:?}: expected TLS1.2 or TLS1.3")]
    Version(String),
    /// The minimum TLS version is above the maximum.
    #[error("the minimum TLS version {min} is above the maximum {max}")]
    VersionOrder {
        /// The configured minimum TLS version.
        min: String,
        /// The configured maximum TLS version.
        max: String,
    },
    /// A cipher suite is unknown, or none of the listed ones is supported.
    #[error(
        "unexpected TLS cipher suite {0:?}: expected names such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
    )]
    CipherSuite(String),
    /// Cipher suites are listed, but only TLS 1.3 is allowed, to which the list does not apply.
    #[error("cipher suites cannot be configured when only TLS1.3 is enabled")]
    SuitesWithoutUse,
    /// Another error of the TLS implementation.
    #[error("TLS: {0}")]
    Other(#[from] RustlsError),
}

/// Replaces a TLS error with one that explains the cause. `other` names the remote side: `server`
/// or `client`. Other errors are returned unchanged.
pub fn explain(error: io::Error, other: &str) -> io::Error {
    let inner = error.get_ref();
    let inner = inner.and_then(|inner| inner.downcast_ref::<RustlsError>());
    match inner.map(|inner| meaning(inner, other)) {
        Some(meaning) => io::Error::new(error.kind(), meaning),
        None => error,
    }
}

fn meaning(error: &RustlsError, other: &str) -> String {
    match error {
        RustlsError::InvalidCertificate(fault) => {
            format!("the {other}'s certificate {}", fault_of(fault))
        }
        RustlsError::NoCertificatesPresented => format!("the {other} has no certificate"),
        RustlsError::InvalidMessage(InvalidMessage::InvalidContentType) => {
            format!("the {other} does not use TLS on this connection")
        }
        RustlsError::AlertReceived(alert) => refusal(*alert, other),
        error => format!("TLS: {error}"),
    }
}

/// Describes a certificate error, as a phrase that continues "the certificate".
pub(super) fn fault_of(fault: &CertificateError) -> String {
    match fault {
        // A bad signature means that the issuer is an unknown CA with the same name as a trusted
        // one.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is signed by an unknown authority".to_owned()
        }
        CertificateError::ExpiredContext { time, not_after } => {
            format!("expired {} ago", distance(*not_after, *time))
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            let wait = distance(*time, *not_before);
            format!("is valid only in {wait}: compare the clocks")
        }
        CertificateError::Revoked => "has been revoked".to_owned(),
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        } => {
            let expected = expected.to_str();
            let names: Vec<_> = presented.iter().map(|name| bare(name)).collect();
            if names.is_empty() {
                format!("names no host, so not {expected} either")
            } else {
                format!("is for {}, not for {expected}", names.join(", "))
            }
        }
        CertificateError::InvalidPurposeContext { required, .. } => {
            format!("does not allow {required}")
        }
        CertificateError::Other(why) => format!("cannot be used: {why}"),
        other => format!("cannot be used: {other}"),
    }
}

/// Extracts the host from the debug form of a certificate's name: `node1` from `DnsName("node1")`.
fn bare(name: &str) -> &str {
    let inner = name.split_once('(').map_or(name, |(_, inner)| inner);
    inner.trim_end_matches(')').trim_matches('"')
}

fn distance(from: UnixTime, to: UnixTime) -> String {
    let seconds = to.as_secs().saturating_sub(from.as_secs());
    match seconds {
        0..120 => format!("{seconds} seconds"),
        120..7_200 => format!("{} minutes", seconds / 60),
        7_200..172_800 => format!("{} hours", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Explains why the other side has closed the connection.
fn refusal(alert: AlertDescription, other: &str) -> String {
    use AlertDescription as Alert;
    let why = match alert {
        Alert::CertificateRequired => {
            return format!("the {other} requires a certificate: pass one with --cert and --key");
        }
        Alert::ProtocolVersion => return format!("the {other} supports no common TLS version"),
        Alert::HandshakeFailure => {
            return format!("the {other} finds no common cipher suite, or requires a certificate");
        }
        Alert::UnknownCA | Alert::DecryptError => "it is signed by an authority unknown there",
        Alert::CertificateExpired => "it has expired, or is not valid yet",
        Alert::CertificateRevoked => "it has been revoked",
        Alert::BadCertificate | Alert::UnsupportedCertificate | Alert::CertificateUnknown => {
            "it is unsuitable"
        }
        Alert::AccessDenied => "it is valid, but not allowed there",
        other_alert => return format!("the {other} ended TLS with alert {other_alert:?}"),
    };
    format!("the {other} refuses this side's certificate: {why}")
}
