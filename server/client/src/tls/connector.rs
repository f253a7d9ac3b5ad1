//! The client side of TLS connections.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
};

use super::files::ReloadCell;
use super::{Stream, TlsError, TlsFiles, TlsPolicy, Trust, explain, readable};

/// How a client connects with TLS.
#[derive(Debug, Clone, Default)]
pub struct ClientTls {
    /// The client's certificate, if it has one, and the authorities that it trusts. Without a CA
    /// file, it trusts the system's authorities.
    pub files: TlsFiles,
    /// Whether to accept any server certificate. The connection is then encrypted, but the server
    /// is not authenticated.
    pub skip_verify: bool,
    /// The name that the server's certificate must have, if not the endpoint's host.
    pub server_name: Option<String>,
    /// The allowed TLS versions and cipher suites.
    pub policy: TlsPolicy,
    /// The protocols for this connection that the server can choose from (ALPN), such as `h2`.
    pub protocols: Vec<Vec<u8>>,
}

impl ClientTls {
    fn config(&self) -> Result<ClientConfig, TlsError> {
        let provider = self.policy.provider();
        let identity = self.files.identity(&provider)?;
        let verifier = Arc::new(ServerVerifier {
            algorithms: provider.signature_verification_algorithms,
            trust: if self.skip_verify {
                None
            } else {
                Some(Trust::read(&self.files, &provider)?)
            },
        });
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(self.policy.versions())?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match identity {
            Some(identity) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols.clone_from(&self.protocols);
        Ok(config)
    }
}

/// Opens TLS connections. It reads its files again when they change.
#[derive(Debug)]
pub struct Connector {
    config: Arc<ReloadCell<ClientConfig>>,
    server_name: Option<ServerName<'static>>,
    /// The path of the CA file, only for error messages.
    ca: Option<PathBuf>,
}

impl Connector {
    /// Creates a connector, and loads its certificate, key and CA files.
    ///
    /// # Errors
    /// [`TlsError`] if a file or the server's name cannot be used.
    pub fn new(options: ClientTls) -> Result<Arc<Self>, TlsError> {
        let server_name = options.server_name.as_deref().map(parse_name).transpose()?;
        let ca = options.files.ca.clone();
        let config = ReloadCell::new(options.files.paths(), move || options.config())?;
        Ok(Arc::new(Self {
            config: Arc::new(config),
            server_name,
            ca,
        }))
    }

    /// Returns the client certificate chain for the next connection, which may be empty. May reload
    /// the certificate files.
    pub fn certificates(&self) -> Vec<CertificateDer<'static>> {
        let config = self.config.get();
        let own = config.client_auth_cert_resolver.resolve(&[], &[]);
        own.map(|own| own.cert.clone()).unwrap_or_default()
    }

    /// Performs the handshake. `host` is the server's name or address, which its certificate must
    /// hold. There is no time limit.
    ///
    /// In TLS 1.3 the server checks the client's certificate later. If it refuses it, the first
    /// read fails.
    ///
    /// # Errors
    /// Fails if the socket does, if `host` is invalid, or if either side refuses the handshake.
    pub async fn connect(&self, host: &str, socket: TcpStream) -> io::Result<Stream> {
        let name = match &self.server_name {
            Some(name) => name.clone(),
            None => parse_name(host).map_err(io::Error::other)?,
        };
        let config = Arc::clone(&self.config);
        // Get the configuration on a blocking thread, because reloading the certificate files
        // blocks if their disk hangs.
        let config = tokio::task::spawn_blocking(move || config.get()).await?;
        let connector = TlsConnector::from(config);
        match connector.connect(name, socket).await {
            Ok(stream) => Ok(Stream::Tls(Box::new(stream.into()))),
            Err(error) => Err(self.explain(error)),
        }
    }

    fn explain(&self, error: io::Error) -> io::Error {
        let kind = error.kind();
        if kind == io::ErrorKind::UnexpectedEof {
            let why = "the server closed the connection during the TLS handshake";
            return io::Error::new(kind, why);
        }
        let inner = error.get_ref();
        let inner = inner.and_then(|inner| inner.downcast_ref::<Error>());
        let is_unknown = matches!(
            inner,
            Some(Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature
            ))
        );
        let explained = explain(error, "server");
        match &self.ca {
            _ if !is_unknown => explained,
            None => io::Error::new(kind, format!("{explained}: pass its CA with --cacert")),
            Some(ca) => {
                let ca = ca.display();
                io::Error::new(kind, format!("{explained}, not by one in {ca}"))
            }
        }
    }
}

/// Parses a DNS name or an address, which may be in brackets.
fn parse_name(host: &str) -> Result<ServerName<'static>, TlsError> {
    let bare = host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    ServerName::try_from(bare.unwrap_or(host).to_owned())
        .map_err(|_| TlsError::ServerName(host.to_owned()))
}

/// Verifies a server's certificate, and that the server holds the matching private key.
#[derive(Debug)]
struct ServerVerifier {
    algorithms: WebPkiSupportedAlgorithms,
    /// The trusted authorities. With `None`, any certificate is accepted.
    trust: Option<Trust>,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(trust) = &self.trust {
            trust.verify_server(own, intermediates, now)?;
            verify_server_name(&(&readable(own)).try_into()?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, &readable(cert), signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, &readable(cert), signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
