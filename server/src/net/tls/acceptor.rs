//! The accepting side of TLS.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{
    ClientHello, NoClientAuth, NoServerSessionStorage, ResolvesServerCert,
};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{CertificateError, Error, ServerConfig};
use varve_client::tls::files::{ReloadCell, certificates};
use varve_client::tls::{Stream, TlsError, TlsPolicy, Trust, explain};
use varve_raft::layout::FIXTURES;

use super::expiry::Expiry;
use super::identity::{AllowedNames, ClientVerifier, common_name};
use super::self_signed::SelfSigned;
use crate::config::{Called, Config, Port, PortTls, Url};
use crate::telemetry::log_limit::LogLimit;
use crate::tuning::{TLS_HANDSHAKE_TIMEOUT, TLS_LINGER_TIMEOUT, WARNING_INTERVAL};

/// Limit of the encrypted bytes that a connection holds until the client reads them.
pub(crate) const BUFFER_BYTES: usize = 32 << 10;
/// The type of the first TLS record of a connection, which is its first byte.
const HANDSHAKE_RECORD: u8 = 22;

/// The ALPN protocol list that prefers HTTP/1, so that HTTP/2 is negotiated only with clients that offer
/// nothing else.
pub(crate) const HTTP1_FIRST: &[&str] = &["http/1.1", "http/1.0", "h2"];

const PLAIN_TEXT_REPLY: &[u8] = b"HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\n\r\n\
    This port speaks TLS: use https://\n";
/// TLS's fatal alert `unexpected_message`, from which a client of the binary protocol learns of TLS.
const ALERT: &[u8] = &[21, 3, 3, 0, 2, 2, 10];

/// Performs the TLS handshakes of a port. It reloads the certificate files when they change.
pub(crate) struct Acceptor {
    config: ReloadCell<(Configs, Expiry)>,
    /// Whether the common name of a client's certificate is taken as its user name.
    names_users: bool,
    /// The name of the flag that sets this port's trusted CAs, for error messages.
    ca_flag: &'static str,
    /// Rate limits of the log lines for missing certificates, unsuitable ones and other failures. So a
    /// frequent failure does not hide the others.
    log_limits: [LogLimit; 3],
}

/// A configuration for each group of key exchange, which allows only that group.
///
/// rustls would choose the strongest group that a client offers. Most clients offer P-384 too, but send no key for
/// it, so each handshake would take a second round trip and several times the CPU time.
struct Configs(Vec<ServerConfig>);

impl Configs {
    /// Returns the configuration for the first group of a client that the node supports. Without such a
    /// group, any configuration refuses the client.
    fn for_client(&self, hello: &ClientHello<'_>) -> &ServerConfig {
        let with_group = |name| {
            let mut configs = self.0.iter();
            configs.find(|it| it.crypto_provider().kx_groups[0].name() == name)
        };
        let mut offered = hello.named_groups().unwrap_or_default().iter().copied();
        offered.find_map(with_group).unwrap_or(&self.0[0])
    }
}

impl Acceptor {
    /// Creates the acceptor of a port from its TLS files. Fails if a file cannot be used.
    pub(crate) fn new(config: &Config, port: Port) -> Result<Arc<Self>, TlsError> {
        let (settings, ca_flag, urls) = match port {
            Port::Peer => {
                let urls = config.listen_peer_urls.iter();
                let urls = urls.chain(&config.advertise_peer_urls);
                let settings = config.tls.peers.clone();
                (settings, "--peer-trusted-ca-file", urls)
            }
            Port::Client | Port::Metrics => {
                let urls = config.listen_client_urls.iter();
                let urls = urls.chain(&config.advertise_client_urls);
                (config.tls.clients.clone(), "--trusted-ca-file", urls)
            }
        };
        let policy = config.tls.policy()?;
        let mut own = None;
        let provider = policy.provider();
        if settings.is_self_signed() {
            let hosts = urls.map(|url: &Url| url.host().to_owned()).collect();
            let years = config.tls.self_signed_years;
            // The self-signed certificate is stored where scripts for etcd expect it.
            let side = if port == Port::Peer { "peer" } else { "client" };
            let directory = config.data_dir.join(FIXTURES).join(side);
            let directory = (config.called == Called::Etcd).then_some(directory);
            let made = SelfSigned::new(hosts, years, directory, provider);
            let made = made.map_err(|error| Error::General(error.to_string()))?;
            own = Some(Arc::new(made));
        }
        let paths = settings.files.paths();
        let names_users = settings.client_cert_auth;
        let load = move || server_configs(&settings, &policy, own.clone());
        Ok(Arc::new(Self {
            config: ReloadCell::new(paths, load)?,
            names_users,
            ca_flag,
            log_limits: std::array::from_fn(|_| LogLimit::new(WARNING_INTERVAL)),
        }))
    }

    /// Returns when the certificates of the next handshake expire. It may read their files.
    pub(super) fn expiry(&self) -> Expiry {
        self.config.get().1
    }

    /// Returns the user whom the client's certificate names. As in etcd, this needs
    /// `--client-cert-auth`.
    pub(crate) fn user_of(&self, stream: &Stream) -> Option<String> {
        let certificate = stream.peer_certificate().filter(|_| self.names_users);
        certificate.and_then(common_name)
    }

    /// Performs the TLS handshake on a new connection. If it fails, logs the reason and returns
    /// `None`.
    async fn accept(self: &Arc<Self>, socket: TcpStream, protocols: &[&str]) -> Option<Stream> {
        let from = socket.peer_addr().map(crate::net::socket::unmapped);
        let handshake = self.handshake(socket, protocols);
        let (error, socket) = match timeout(TLS_HANDSHAKE_TIMEOUT, handshake).await {
            Ok(Ok(stream)) => return Some(stream),
            // Port scans and health checks close the connection without sending anything.
            Ok(Err((error, _))) if error.kind() == io::ErrorKind::UnexpectedEof => return None,
            Ok(Err((error, socket))) => (error, Some(socket)),
            Err(_) => {
                let why = format!("no handshake within {TLS_HANDSHAKE_TIMEOUT:?}");
                (io::Error::other(why), None)
            }
        };
        self.log_refusal(from, error);
        if let Some(socket) = socket {
            linger(Stream::Plain(socket)).await;
        }
        None
    }

    fn log_refusal(&self, from: io::Result<SocketAddr>, error: io::Error) {
        let cause = error
            .get_ref()
            .and_then(|cause| cause.downcast_ref::<Error>());
        let (kind, advice) = match cause {
            Some(Error::NoCertificatesPresented) => (0, "needs one from a CA in"),
            Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                (1, "must be from a CA in")
            }
            Some(Error::InvalidCertificate(_)) => (1, ""),
            _ => (2, ""),
        };
        if let Some(suppressed) = self.log_limits[kind].pass() {
            let from = from.map_or_else(|_| "a client".to_owned(), |from| from.to_string());
            let error = explain(error, "client");
            let advice = match advice {
                "" => String::new(),
                advice => format!("; it {advice} {}", self.ca_flag),
            };
            tracing::warn!(
                suppressed,
                "refused the TLS connection of {from}: {error}{advice}"
            );
        }
    }

    /// Returns the configurations for the next handshake.
    async fn configs(self: &Arc<Self>) -> io::Result<Arc<(Configs, Expiry)>> {
        if let Some(loaded) = self.config.get_if_recent() {
            return Ok(loaded);
        }
        let here = Arc::clone(self);
        // Reload on a blocking thread, because the certificate files may be on a disk that hangs.
        Ok(tokio::task::spawn_blocking(move || here.config.get()).await?)
    }

    /// Performs the handshake. If the connection is rejected, the error comes with its socket.
    pub(super) async fn handshake(
        self: &Arc<Self>,
        mut socket: TcpStream,
        protocols: &[&str],
    ) -> Result<Stream, (io::Error, TcpStream)> {
        let mut first = [0];
        if matches!(socket.peek(&mut first).await, Ok(1..)) && first[0] != HANDSHAKE_RECORD {
            let is_http = first[0].is_ascii_uppercase();
            let reply = if is_http { PLAIN_TEXT_REPLY } else { ALERT };
            // The client may be gone.
            let _ = socket.write_all(reply).await;
            let why = "it sent plain text to an https:// port";
            return Err((io::Error::other(why), socket));
        }
        let loaded = match self.configs().await {
            Ok(loaded) => loaded,
            Err(error) => return Err((error, socket)),
        };
        let mut greeting = LazyConfigAcceptor::new(Default::default(), socket);
        let start = match (&mut greeting).await {
            Ok(start) => start,
            Err(error) => return Err((error, greeting.take_io().expect("kept after an error"))),
        };
        let mut config = loaded.0.for_client(&start.client_hello()).clone();
        config.alpn_protocols = protocols.iter().map(|name| (*name).into()).collect();
        let accepting = start.into_stream_with(Arc::new(config), |session| {
            session.set_buffer_limit(Some(BUFFER_BYTES));
        });
        let stream = accepting.into_fallible().await?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }
}

/// Drains a refused connection's input, and closes it. Closing a socket with unread input would
/// reset the connection, and the client would lose the reason for the refusal.
pub(crate) async fn linger(mut socket: Stream) {
    let reading = async {
        socket.shutdown().await?;
        while socket.read(&mut [0; 4096]).await? > 0 {}
        Ok::<_, io::Error>(())
    };
    let _ = timeout(TLS_LINGER_TIMEOUT, reading).await;
}

fn server_configs(
    settings: &PortTls,
    policy: &TlsPolicy,
    self_signed: Option<Arc<SelfSigned>>,
) -> Result<(Configs, Expiry), TlsError> {
    let provider = policy.provider();
    // The chain stays empty for a self-signed certificate, which renews itself and needs no expiry
    // monitoring.
    let mut chain = Vec::new();
    let own: Arc<dyn ResolvesServerCert> = if let Some(own) = self_signed {
        own
    } else {
        let own = settings.files.identity(&provider)?;
        let own = own.ok_or_else(|| Error::General("no certificate is set".to_owned()))?;
        chain.clone_from(&own.cert);
        Arc::new(SingleCertAndKey::from(own))
    };
    let verifier: Arc<dyn ClientCertVerifier> = if settings.files.ca.is_some() {
        let trust = Trust::read(&settings.files, &provider)?;
        Arc::new(ClientVerifier {
            subjects: trust.subjects(),
            trust,
            algorithms: provider.signature_verification_algorithms,
            names: AllowedNames::new(settings),
        })
    } else {
        Arc::new(NoClientAuth)
    };
    let mut configs = Vec::new();
    for group in &provider.kx_groups {
        let provider = CryptoProvider {
            kx_groups: vec![*group],
            ..CryptoProvider::clone(&provider)
        };
        let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(policy.versions())?
            .with_client_cert_verifier(Arc::clone(&verifier))
            .with_cert_resolver(Arc::clone(&own));
        // A resumed session would skip the check of the client's certificate, which may have expired.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        configs.push(config);
    }
    let authorities = settings.files.ca.as_deref().map(certificates).transpose()?;
    let expiry = Expiry::of(&chain, &authorities.unwrap_or_default());
    Ok((Configs(configs), expiry))
}

/// Opens a new connection of a port, with a TLS handshake if the port has `tls`. Offers `protocols`
/// by ALPN. Returns the connection and its first byte, which distinguishes HTTP from the binary
/// protocol. Returns `None` if the connection is closed before that byte, or is rejected.
pub(crate) async fn open(
    socket: TcpStream,
    tls: Option<&Arc<Acceptor>>,
    protocols: &[&str],
) -> io::Result<Option<(Stream, u8)>> {
    let Some(tls) = tls else {
        let mut first = [0];
        let count = socket.peek(&mut first).await?;
        return Ok((count > 0).then_some((Stream::Plain(socket), first[0])));
    };
    let Some(Stream::Tls(mut stream)) = tls.accept(socket, protocols).await else {
        return Ok(None);
    };
    let first = match stream.fill_buf().await {
        Ok(bytes) => bytes.first().copied(),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => None,
        Err(error) => return Err(explain(error, "client")),
    };
    Ok(first.map(|first| (Stream::Tls(stream), first)))
}
