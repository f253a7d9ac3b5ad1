//! Tests that certificates in the forms that common tools produce are accepted, and verified like
//! all others. `make.sh` shows how each of `testdata/certificates/*.crt` was generated.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ClientConfig, Error};
use varve_client::tls::files::{certificates, private_key};
use varve_client::tls::{ClientTls, Connector, TlsFiles, TlsPolicy, Trust};
use varve_engine::conformance::Random;

use super::{Acceptor, open};
use crate::config::{Config, Port};

fn file(name: &str) -> PathBuf {
    let folder = if name.ends_with(".pem") {
        "testdata/keys"
    } else {
        "testdata/certificates"
    };
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join(folder)
        .join(name)
}

fn certificate(name: &str) -> CertificateDer<'static> {
    let mut chain = certificates(&file(&format!("{name}.crt"))).unwrap();
    chain.remove(0)
}

/// Returns the TLS files for one side of a connection, including the revocation list of `ca`.
fn files(own: &str, key: &str, trusted: &str) -> TlsFiles {
    TlsFiles {
        cert: Some(file(&format!("{own}.crt"))),
        key: Some(file(&format!("{key}.pem"))),
        ca: Some(file(&format!("{trusted}.crt"))),
        crl: Some(file("ca.crl")),
    }
}

fn trust(trusted: &str) -> Trust {
    Trust::read(&files("", "", trusted), &TlsPolicy::default().provider()).unwrap()
}

fn verify(trusted: &str, chain: &[&str], now: UnixTime) -> Result<(), Error> {
    let chain: Vec<_> = chain.iter().map(|name| certificate(name)).collect();
    trust(trusted).verify_client(&chain[0], &chain[1..], now)
}

#[test]
fn v1_sha1_and_other_legacy_certificates_are_accepted_only_within_their_validity_period() {
    let year =
        |year: u64| UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 31_557_600));
    for (trusted, chain) in [
        ("ca", &["v1"][..]),
        ("ca", &["v1", "ca"]),
        ("ca", &["v1-by-sub-ca", "sub-ca"]),
        ("ca", &["sub-ca"]),
        ("self", &["self"]),
        ("v1", &["v1"]),
        ("sha1", &["sha1"]),
        ("p521-ca", &["p521"]),
    ] {
        assert_eq!(verify(trusted, chain, year(2100)), Ok(()), "{chain:?}");
        for (now, fault) in [(year(2000), "NotValidYet"), (year(2200), "Expired")] {
            let refusal = format!("{:?}", verify(trusted, chain, now));
            assert!(refusal.contains(fault), "{chain:?}: {refusal}");
        }
    }
}

#[test]
fn untrusted_revoked_and_wrong_purpose_certificates_are_rejected() {
    for (trusted, chain, fault) in [
        ("ca", &["v1-foreign"][..], "BadSignature"),
        ("ca", &["v1-foreign", "impostor"], "BadSignature"),
        ("ca", &["impostor"], "BadSignature"),
        ("ca", &["self", "self"], "UnknownIssuer"),
        ("ca", &["v1-by-sub-ca"], "UnknownIssuer"),
        ("ca", &["p521", "p521-ca"], "UnknownIssuer"),
        ("ca", &["v1-by-v1", "v1"], "UnsupportedCertVersion"),
        ("ca", &["v1-revoked"], "Revoked"),
        ("ca", &["ca-revoked"], "Revoked"),
        ("v1-revoked", &["v1-revoked"], "Revoked"),
        ("ca", &["ca-for-servers"], "InvalidPurpose"),
        ("ca-for-servers", &["ca-for-servers"], "InvalidPurpose"),
        ("ca", &["sha1"], "SHA-1"),
    ] {
        let refusal = format!("{:?}", verify(trusted, chain, UnixTime::now()));
        assert!(refusal.contains(fault), "{chain:?}: {refusal}");
    }
}

#[test]
fn a_tampered_certificate_is_rejected() {
    let mut random = Random::new(1);
    for (trusted, name, rounds) in [
        ("ca", "v1", 600),
        ("ca", "sub-ca", 600),
        ("self", "self", 600),
        ("p521-ca", "p521", 30),
    ] {
        let trust = trust(trusted);
        let genuine = certificate(name);
        for _ in 0..rounds {
            let mut forged = genuine.to_vec();
            let place = random.below(forged.len());
            match random.below(8) {
                0 => forged.truncate(place),
                _ => forged[place] ^= 1 << random.below(8),
            }
            let verified = trust.verify_client(&forged.into(), &[], UnixTime::now());
            assert!(verified.is_err(), "{name} with a change at {place}");
        }
    }
}

/// Returns the client's name, if the port admits it.
async fn admitted<T>(
    config: &Config,
    port: Port,
    connect: impl AsyncFnOnce(TcpStream) -> std::io::Result<T>,
) -> Option<String>
where
    T: AsyncWriteExt + Unpin,
{
    let acceptor = Acceptor::new(config, port).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = TcpStream::connect(listener.local_addr().unwrap());
    let socket = socket.await.unwrap();
    let client = async {
        if let Ok(mut stream) = connect(socket).await {
            // The write may fail, because the server may reject the connection at any time.
            let _ = stream.write_all(b"x").await;
            let _ = stream.flush().await;
        }
    };
    let server = async {
        let (socket, _) = listener.accept().await.unwrap();
        let (stream, _) = open(socket, Some(&acceptor), &[]).await.ok()??;
        acceptor.user_of(&stream)
    };
    tokio::join!(client, server).1
}

fn node(files: TlsFiles, version: &str) -> Config {
    let mut config = Config::default();
    config.tls.max_version = version.to_owned();
    config.tls.clients.files = files;
    config.tls.clients.client_cert_auth = true;
    config.tls.peers = config.tls.clients.clone();
    config
}

#[tokio::test]
async fn legacy_and_self_signed_certificates_are_verified_on_both_ports_with_tls_1_2_and_1_3() {
    let server = ("server", "p256");
    for ((own, own_key), (name, key), trusted, is_admitted) in [
        (server, ("v1", "p256"), "ca", true),
        (server, ("v1-revoked", "p256"), "ca", false),
        (server, ("v1-foreign", "p256"), "ca", false),
        (("sub-ca", "rsa"), ("sub-ca", "rsa"), "ca", true),
        (("self", "p256"), ("self", "p256"), "self", true),
        (("p521", "p521"), ("p521", "p521"), "p521-ca", true),
        // This case must fail, because the server's certificate names no host.
        (("v1", "p256"), ("v1", "p256"), "ca", false),
    ] {
        let options = ClientTls {
            files: files(name, key, trusted),
            ..ClientTls::default()
        };
        let client = Connector::new(options).unwrap();
        for port in [Port::Client, Port::Peer] {
            for version in ["TLS1.2", "TLS1.3"] {
                let config = node(files(own, own_key, trusted), version);
                let connect = async |socket| client.connect("127.0.0.1", socket).await;
                let user = admitted(&config, port, connect).await;
                let expected = is_admitted.then_some(name);
                assert_eq!(user.as_deref(), expected, "{name} at {own}, {version}");
            }
        }
    }
}

#[tokio::test]
async fn a_client_needs_its_certificates_private_key_and_an_allowed_name() {
    let directory = tempfile::tempdir().unwrap();
    let stolen = directory.path().join("other.pem");
    std::fs::write(&stolen, rcgen::KeyPair::generate().unwrap().serialize_pem()).unwrap();
    let provider = TlsPolicy::default().provider();
    for (key, allowed, is_admitted) in [
        (file("p256.pem"), "v1", true),
        (file("p256.pem"), "v2", false),
        (stolen, "v1", false),
    ] {
        let key = private_key(&key).unwrap();
        let key = provider.key_provider.load_private_key(key).unwrap();
        let own = SingleCertAndKey::from(CertifiedKey::new(vec![certificate("v1")], key));
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(files("", "", "ca").roots().unwrap().unwrap())
            .with_client_cert_resolver(Arc::new(own));
        let client = TlsConnector::from(Arc::new(client));
        for version in ["TLS1.2", "TLS1.3"] {
            let mut config = node(files("server", "p256", "ca"), version);
            config.tls.clients.allowed_names = vec![allowed.to_owned()];
            let host = "127.0.0.1".try_into().unwrap();
            let connect = async |socket| client.connect(host, socket).await;
            let user = admitted(&config, Port::Client, connect).await;
            assert_eq!(user.is_some(), is_admitted, "{allowed}, {version}");
        }
    }
}

#[test]
fn an_unsupported_or_mismatched_private_key_is_rejected_with_the_reason() {
    let provider = TlsPolicy::default().provider();
    for (key, text) in [
        ("rsa-1024", "use RSA with 2048 to 4096 bits"),
        ("k256", "on the curve P-256, P-384 or P-521"),
        ("p521", "does not belong to certificate"),
    ] {
        let error = files("v1", key, "ca").identity(&provider).unwrap_err();
        assert!(error.to_string().contains(text), "{error}");
    }
}

#[test]
fn pem_files_may_have_boms_missing_newlines_indentation_and_comments() {
    let text = |name| std::fs::read_to_string(file(name)).unwrap();
    let first = text("v1.crt");
    let second = text("ca.crt");
    let both = [certificate("v1"), certificate("ca")];
    let written = tempfile::NamedTempFile::new().unwrap();
    for (form, count) in [
        (format!("\u{feff}{first}\u{feff}{second}"), 2),
        (format!("{}{second}", first.trim_end()), 2),
        (format!("{first}{second}").replace('\n', " \r\n    "), 2),
        (format!("{first}# {}", second.replace('\n', "\n# ")), 1),
    ] {
        std::fs::write(&written, &form).unwrap();
        assert_eq!(
            certificates(written.path()).unwrap(),
            both[..count],
            "{form}"
        );
    }
    std::fs::write(&written, text("p256.pem").replace("EC PRIVATE", "PRIVATE")).unwrap();
    let genuine = private_key(&file("p256.pem")).unwrap();
    assert_eq!(private_key(written.path()).unwrap(), genuine);
}
