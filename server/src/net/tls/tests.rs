//! Tests each combination of the flags for certificates and URLs. A node either protects its ports
//! as asked, or says why not.

use std::path::Path;
use std::sync::Arc;

use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::rustls::{HandshakeKind, NamedGroup};
use varve_client::tls::{ClientTls, Connector, Stream};

use super::{Acceptor, open};
use crate::config::{Config, Invocation, Port, load};

const LOCAL: &str = "http://127.0.0.1:1";
const PLAIN: &str = "http://0.0.0.0:2";
const TLS: &str = "https://0.0.0.0:3";

/// The TLS flags of one test case.
#[derive(Debug, Clone, Copy)]
struct Case<'a> {
    port: Port,
    urls: &'a [&'a str],
    /// The flag that provides the port's certificate: `cert-file`, `auto-tls`, or empty for none.
    certificate: &'a str,
    has_ca: bool,
    /// A flag that restricts which client certificates are accepted, or empty for no restriction.
    restriction: &'a str,
}

impl Case<'_> {
    fn arguments(&self) -> Vec<String> {
        let keys = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/keys");
        let (peer, listen, advertise) = match self.port {
            Port::Peer => ("peer-", "listen-peer-urls", "initial-advertise-peer-urls"),
            _ => ("", "listen-client-urls", "advertise-client-urls"),
        };
        let file = |flag: &str, name| format!("--{peer}{flag}={}", keys.join(name).display());
        let mut arguments = vec![
            format!("--{listen}={}", self.urls.join(",")),
            format!(
                "--{advertise}={}",
                self.urls[0].replace("0.0.0.0", "10.0.0.1")
            ),
        ];
        match self.certificate {
            "" => {}
            "cert-file" => {
                arguments.extend([file("cert-file", "rsa.crt"), file("key-file", "rsa.pem")])
            }
            auto => arguments.push(format!("--{peer}{auto}")),
        }
        if self.has_ca {
            arguments.push(file("trusted-ca-file", "rsa.crt"));
        }
        match (self.restriction, self.port) {
            ("", _) => {}
            ("crl-file", Port::Peer) => arguments.push(file("crl-file", "rsa.crl")),
            ("crl-file", _) => arguments.push(file("client-crl-file", "rsa.crl")),
            ("hosts", Port::Peer) => arguments.push("--peer-cert-allowed-hostname=a".to_owned()),
            ("hosts", _) => arguments.push("--client-cert-allowed-hostname=a".to_owned()),
            (flag, _) => arguments.push(format!("--{peer}{flag}")),
        }
        arguments
    }

    /// Returns whether the node must not start.
    fn is_refused(&self) -> bool {
        let [tls, plain] = [TLS, PLAIN].map(|url| self.urls.contains(&url));
        let restricts = !self.restriction.is_empty();
        let nobody_has_one = self.port == Port::Peer && self.certificate == "auto-tls";
        tls && self.certificate.is_empty()
            || tls && restricts && !self.has_ca
            || tls && nobody_has_one && self.has_ca
            || restricts && (plain || !tls)
    }

    /// Returns whether the flags ask for client certificates, or for encryption that `url` lacks.
    /// If so, and `url` still admits every client, the node must log a warning.
    fn is_open_in_spite(&self, url: &str) -> bool {
        let asks_for_clients = self.has_ca || !self.restriction.is_empty();
        asks_for_clients || url != TLS && !self.certificate.is_empty()
    }
}

/// Returns whether a client can send something to an `https` URL.
async fn admits(config: &Config, port: Port, stranger: &Connector) -> bool {
    let acceptor = Acceptor::new(config, port).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let client = async {
        let socket = TcpStream::connect(address).await.unwrap();
        if let Ok(mut stream) = stranger.connect("127.0.0.1", socket).await {
            // The write may fail, because the server may reject the connection at any time.
            let _ = stream.write_all(b"x").await;
            let _ = stream.flush().await;
        }
    };
    let server = async {
        let (socket, _) = listener.accept().await.unwrap();
        matches!(open(socket, Some(&acceptor), &[]).await, Ok(Some(_)))
    };
    tokio::join!(client, server).1
}

async fn check(case: Case<'_>, stranger: &Connector) {
    let arguments = case.arguments();
    let config = match load(&arguments, std::iter::empty()) {
        Ok(Invocation::Run(config)) => config,
        Ok(Invocation::Print(text)) => panic!("{arguments:?}: {text}"),
        Err(error) => {
            let error = error.to_string();
            assert!(case.is_refused(), "{arguments:?}: {error}");
            assert!(case.urls.iter().any(|url| error.contains(url)), "{error}");
            assert!(error.contains(" --"), "it names no flag: {error}");
            return;
        }
    };
    assert!(!case.is_refused(), "{arguments:?} must be refused");
    for url in case.urls {
        let is_open = *url != TLS || admits(&config, case.port, stranger).await;
        let is_named = config.warnings.iter().any(|warning| warning.contains(url));
        let expected = is_open && case.is_open_in_spite(url);
        assert_eq!(
            is_named, expected,
            "{url} of {arguments:?}: {:?}",
            config.warnings
        );
    }
}

#[tokio::test]
async fn each_combination_of_tls_flags_is_enforced_or_rejected_with_a_reason() {
    let anyone = ClientTls {
        skip_verify: true,
        ..ClientTls::default()
    };
    let stranger: Arc<Connector> = Connector::new(anyone).unwrap();
    let urls: [&[&str]; 7] = [
        &[LOCAL],
        &[PLAIN],
        &[TLS],
        &[LOCAL, PLAIN],
        &[LOCAL, TLS],
        &[PLAIN, TLS],
        &[LOCAL, PLAIN, TLS],
    ];
    for port in [Port::Client, Port::Peer] {
        for urls in urls {
            for certificate in ["", "cert-file", "auto-tls"] {
                for has_ca in [false, true] {
                    for restriction in ["", "client-cert-auth", "hosts", "crl-file"] {
                        let case = Case {
                            port,
                            urls,
                            certificate,
                            has_ca,
                            restriction,
                        };
                        check(case, &stranger).await;
                    }
                }
            }
        }
    }
}

#[tokio::test]
async fn a_trusted_client_certificate_is_refused_if_it_names_no_allowed_host() {
    let keys = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/keys");
    let mut options = ClientTls {
        skip_verify: true,
        ..ClientTls::default()
    };
    options.files.cert = Some(keys.join("rsa.crt"));
    options.files.key = Some(keys.join("rsa.pem"));
    let client = Connector::new(options).unwrap();
    for (restriction, is_admitted) in [("client-cert-auth", true), ("hosts", false)] {
        let port = Port::Client;
        let certificate = "cert-file";
        let case = Case {
            port,
            urls: &[TLS],
            certificate,
            has_ca: true,
            restriction,
        };
        let Ok(Invocation::Run(config)) = load(&case.arguments(), std::iter::empty()) else {
            panic!("{case:?}");
        };
        assert_eq!(admits(&config, port, &client).await, is_admitted);
    }
}

#[tokio::test]
async fn a_client_that_offers_several_groups_gets_its_first_without_a_second_round_trip() {
    let case = Case {
        port: Port::Client,
        urls: &[TLS],
        certificate: "cert-file",
        has_ca: false,
        restriction: "",
    };
    let Ok(Invocation::Run(config)) = load(&case.arguments(), std::iter::empty()) else {
        panic!("{case:?}");
    };
    let acceptor = Acceptor::new(&config, case.port).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = TcpStream::connect(listener.local_addr().unwrap()).await;
    let anyone = ClientTls {
        skip_verify: true,
        ..ClientTls::default()
    };
    let client = Connector::new(anyone).unwrap();
    let (accepted, _) = listener.accept().await.unwrap();
    let handshakes = tokio::join!(
        client.connect("127.0.0.1", socket.unwrap()),
        acceptor.handshake(accepted, &[]),
    );
    let (Ok(Stream::Tls(stream)), Ok(_)) = handshakes else {
        panic!("no handshake");
    };
    let session = stream.get_ref().1;
    let group = session.negotiated_key_exchange_group().unwrap();
    assert_eq!(group.name(), NamedGroup::X25519);
    assert_eq!(session.handshake_kind(), Some(HandshakeKind::Full));
}
