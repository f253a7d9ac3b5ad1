//! Decides whether the other side's certificate is trusted, for clients, servers and members alike.

use std::sync::Arc;

use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use tokio_rustls::rustls::{
    CertificateError, DistinguishedName, Error, ExtendedKeyPurpose, OtherError, RootCertStore,
};
use webpki::{
    CertRevocationList, EndEntityCert, KeyUsage, OwnedCertRevocationList, RevocationOptionsBuilder,
    UnknownStatusPolicy,
};

use super::files::{certificates, unusable};
use super::restated::{AsSigned, Restated};
use super::{TlsError, TlsFiles};

/// The trusted authorities, and the certificates that they have revoked.
#[derive(Debug)]
pub struct Trust {
    roots: RootCertStore,
    /// The certificates in the CA file. As in etcd, the remote side may present one of them
    /// directly as its end-entity certificate.
    listed: Vec<CertificateDer<'static>>,
    lists: Vec<CertRevocationList<'static>>,
    restated_lists: Vec<Restated>,
    algorithms: &'static [&'static dyn SignatureVerificationAlgorithm],
}

impl Trust {
    /// Reads the CA file and the revocation lists. Without a CA file, it trusts the authorities of the
    /// system.
    ///
    /// # Errors
    /// [`TlsError`] if a file cannot be used, or if there is no authority to trust.
    pub fn read(files: &TlsFiles, provider: &CryptoProvider) -> Result<Self, TlsError> {
        let listed = files.ca.as_deref().map(certificates).transpose()?;
        let mut trust = Self {
            roots: files.roots()?.unwrap_or_else(system_roots),
            listed: listed.unwrap_or_default(),
            lists: Vec::new(),
            restated_lists: Vec::new(),
            algorithms: provider.signature_verification_algorithms.all,
        };
        if trust.roots.is_empty() {
            return Err(TlsError::NoRoots);
        }
        if let Some(path) = &files.crl {
            for list in files.revocation_lists()? {
                let restated = Restated::list(&list);
                let der = restated.as_ref().map_or(&list[..], |one| &one.der[..]);
                let parsed = OwnedCertRevocationList::from_der(der).map_err(|error| {
                    unusable(path, format!("the revocation list cannot be used: {error}"))
                })?;
                trust.lists.push(parsed.into());
                trust.restated_lists.extend(restated);
            }
        }
        Ok(trust)
    }

    /// Returns the names of the authorities.
    pub fn subjects(&self) -> Vec<DistinguishedName> {
        self.roots.subjects()
    }

    /// Checks the dates, purposes and signatures of a client's chain, and that none of it is revoked.
    ///
    /// # Errors
    /// The first check that fails, as an error of the certificate.
    pub fn verify_client(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let verified = self.verify(own, intermediates, now, KeyUsage::client_auth());
        verified.map_err(|error| fault(error, ExtendedKeyPurpose::ClientAuth).into())
    }

    /// Checks the dates, purposes and signatures of a server's chain, and that none of it is revoked. It does
    /// not check the name.
    pub(super) fn verify_server(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let verified = self.verify(own, intermediates, now, KeyUsage::server_auth());
        verified.map_err(|error| fault(error, ExtendedKeyPurpose::ServerAuth).into())
    }

    fn verify(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<(), webpki::Error> {
        let restated_own = Restated::certificate(own);
        let der = restated_own.as_ref().map_or(&own[..], |one| &one.der[..]);
        let der = CertificateDer::from(der);
        let restated: Vec<_> = restated_own.iter().chain(&self.restated_lists).collect();
        let as_signed = self.algorithms.iter().map(|algorithm| AsSigned {
            algorithm: *algorithm,
            restated: &restated,
        });
        let as_signed: Vec<_> = as_signed.collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            as_signed.iter().map(|one| one as _).collect();
        let lists: Vec<_> = self.lists.iter().collect();
        // As in etcd, a certificate is accepted if no revocation list covers its CA.
        let revocation = RevocationOptionsBuilder::new(&lists).ok();
        let revocation =
            revocation.map(|lists| lists.with_status_policy(UnknownStatusPolicy::Allow).build());
        let roots = &self.roots.roots;
        let end = EndEntityCert::try_from(&der)?;
        let path = end.verify_for_usage(
            &algorithms,
            roots,
            intermediates,
            now,
            usage,
            revocation,
            None,
        );
        match path {
            // A certificate that is itself in the CA file needs no issuer. Its dates and purpose
            // are valid here, because `webpki` checks them before it looks for the issuer.
            Err(
                webpki::Error::UnknownIssuer
                | webpki::Error::UnsupportedSignatureAlgorithmContext(_),
            ) if self.listed.iter().any(|one| one[..] == own[..]) => {
                for list in lists.iter().filter(|list| list.issuer() == end.issuer()) {
                    if list.find_serial(end.serial())?.is_some() {
                        return Err(webpki::Error::CertRevoked);
                    }
                }
                Ok(())
            }
            path => path.map(drop),
        }
    }
}

fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

/// Converts an error for rustls, which selects its TLS alert from the result.
fn fault(error: webpki::Error, required: ExtendedKeyPurpose) -> CertificateError {
    use webpki::Error as Found;
    match error {
        Found::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        Found::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }
        }
        Found::UnknownIssuer => CertificateError::UnknownIssuer,
        Found::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Found::CertRevoked => CertificateError::Revoked,
        Found::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurposeContext {
            required,
            presented: Vec::new(),
        },
        Found::UnsupportedSignatureAlgorithmContext(_)
        | Found::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            let why =
                "its signature is of an unsupported kind, such as SHA-1: sign it with SHA-256";
            CertificateError::Other(OtherError(Arc::new(std::io::Error::other(why))))
        }
        other => CertificateError::Other(OtherError(Arc::new(other))),
    }
}
