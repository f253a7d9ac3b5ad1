//! The end of a certificate's validity, in seconds of Unix time.

use std::path::Path;

use tokio_rustls::rustls::pki_types::CertificateDer;
use varve_client::tls::files::certificates;
use x509_parser::prelude::{FromDer, X509Certificate};

pub(super) fn of(certificate: &CertificateDer<'_>) -> Option<i64> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    Some(parsed.validity().not_after.timestamp())
}

/// Returns the earliest end among the certificates in a file.
pub(crate) fn of_file(path: &Path) -> Option<i64> {
    certificates(path).ok()?.iter().filter_map(of).min()
}
