//! TLS from the client's side: which servers it trusts, and how it reloads changed certificate
//! files.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, IsCa,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::sign::SingleCertAndKey;
use varve_client::tls::{ClientTls, Connector, Stream, TlsFiles, TlsPolicy};
use varve_client::{Client, ClientConfig, ClientError, PutRequest, RawConnection};
use varve_protocol::{Decoder, Step, encode_put_reply};
use varve_types::ResponseHeader;

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority() -> Authority {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Writes a certificate for 127.0.0.1 and its key.
fn certify(
    authority: &Authority,
    directory: &Path,
    change: impl FnOnce(&mut CertificateParams),
) -> TlsFiles {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    change(&mut params);
    let key = KeyPair::generate().unwrap();
    let cert = params.signed_by(&key, authority).unwrap();
    let name = format!("{:x?}", &cert.der()[cert.der().len() - 8..]);
    let write = |ending: &str, text: String| write(directory, &format!("{name}{ending}"), &text);
    TlsFiles {
        cert: Some(write(".pem", cert.pem())),
        key: Some(write("-key.pem", key.serialize_pem())),
        ..TlsFiles::default()
    }
}

fn write(directory: &Path, name: &str, text: &str) -> PathBuf {
    let path = directory.join(name);
    fs::write(&path, text).unwrap();
    path
}

/// Starts a server that answers each frame as if it were a put, and each HTTP GET with `ok`. If
/// `files` has a CA, clients need a certificate from it.
async fn serve(files: &TlsFiles) -> SocketAddr {
    let provider = TlsPolicy::default().provider();
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .unwrap();
    let builder = match files.roots().unwrap() {
        None => builder.with_no_client_auth(),
        Some(roots) => {
            let provider = Arc::clone(&provider);
            let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
            builder.with_client_cert_verifier(verifier.build().unwrap())
        }
    };
    let identity = files.identity(&provider).unwrap().unwrap();
    let config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let accepting = acceptor.accept(socket);
            tokio::spawn(async move {
                if let Ok(stream) = accepting.await {
                    answer_puts(Stream::Tls(Box::new(stream.into()))).await;
                }
            });
        }
    });
    address
}

async fn answer_puts(mut stream: Stream) {
    let decoder = Decoder::new(1 << 20);
    let mut input = Vec::new();
    let mut at = 0;
    while stream.read_buf(&mut input).await.is_ok_and(|read| read > 0) {
        let mut output = Vec::new();
        if input.starts_with(b"GET") {
            output.extend(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok");
            at = input.len();
        }
        let mut decoder = decoder.clone();
        while let Step::Frame(frame, used) = decoder.step(&input[at..]).unwrap() {
            encode_put_reply(
                &mut output,
                frame.header.request_id,
                &ResponseHeader::default(),
            );
            at += used;
        }
        stream.write_all(&output).await.unwrap();
        stream.flush().await.unwrap();
    }
}

async fn connect(connector: &Connector, address: SocketAddr) -> Result<Stream, String> {
    let socket = TcpStream::connect(address).await.unwrap();
    let connected = connector.connect("127.0.0.1", socket).await;
    connected.map_err(|error| error.to_string())
}

fn connector(files: TlsFiles) -> Arc<Connector> {
    let options = ClientTls {
        files,
        ..ClientTls::default()
    };
    Connector::new(options).unwrap()
}

fn trust(ca: &Path) -> TlsFiles {
    TlsFiles {
        ca: Some(ca.to_owned()),
        ..TlsFiles::default()
    }
}

fn client(address: SocketAddr, files: TlsFiles) -> Client {
    let config = ClientConfig {
        tls: Some(connector(files)),
        command_timeout: Duration::from_secs(5),
        ..ClientConfig::default()
    };
    Client::new(&[format!("https://{address}")], config).unwrap()
}

async fn put(client: &Client) -> Result<(), ClientError> {
    let request = PutRequest::new(b"k", b"v");
    client.put(&request).await.map(drop)
}

#[tokio::test]
async fn a_changed_ca_file_applies_at_once_and_closes_no_connection() {
    let directory = tempfile::tempdir().unwrap();
    let old = authority();
    let new = authority();
    let ca = write(directory.path(), "ca.pem", &old.pem());
    let at_old = serve(&certify(&old, directory.path(), |_| ())).await;
    let at_new = serve(&certify(&new, directory.path(), |_| ())).await;
    let connector = connector(trust(&ca));
    let open = client(at_old, trust(&ca));
    put(&open).await.unwrap();
    let refused = connect(&connector, at_new).await.unwrap_err();
    assert!(
        refused.contains("unknown authority") && refused.contains("ca.pem"),
        "{refused}"
    );

    // The files are checked once a second. A partly written file changes nothing.
    write(directory.path(), "ca.pem", &new.pem()[..200]);
    sleep(Duration::from_millis(1100)).await;
    connect(&connector, at_old).await.unwrap();

    write(directory.path(), "ca.pem", &new.pem());
    let trusted = async {
        while connect(&connector, at_new).await.is_err() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(10), trusted).await.unwrap();
    connect(&connector, at_old).await.unwrap_err();
    put(&open).await.unwrap();
}

#[tokio::test]
async fn a_handshake_error_says_what_is_wrong_with_the_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let authority = authority();
    let mut trusted = trust(&write(directory.path(), "ca.pem", &authority.pem()));
    let revoked = SerialNumber::from(7);
    let list = CertificateRevocationListParams {
        this_update: date_time_ymd(2026, 1, 1),
        next_update: date_time_ymd(2027, 1, 1),
        crl_number: SerialNumber::from(1),
        issuing_distribution_point: None,
        revoked_certs: vec![RevokedCertParams {
            serial_number: revoked.clone(),
            revocation_time: date_time_ymd(2026, 1, 1),
            reason_code: None,
            invalidity_date: None,
        }],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let list = list.signed_by(&authority).unwrap().pem().unwrap();
    trusted.crl = Some(write(directory.path(), "crl.pem", &list));
    let connector = connector(trusted);

    let good = serve(&certify(&authority, directory.path(), |_| ())).await;
    let stream = connect(&connector, good).await.unwrap();
    assert!(stream.peer_certificate().is_some());

    type Change = Box<dyn FnOnce(&mut CertificateParams)>;
    let other_name = CertificateParams::new(["node1.test".to_owned()]).unwrap();
    let faults: [(&str, Change); 3] = [
        (
            "has been revoked",
            Box::new(|params| params.serial_number = Some(revoked)),
        ),
        (
            "expired",
            Box::new(|params| params.not_after = date_time_ymd(2026, 1, 1)),
        ),
        (
            "is for node1.test, not for 127.0.0.1",
            Box::new(|params| params.subject_alt_names = other_name.subject_alt_names),
        ),
    ];
    for (fault, change) in faults {
        let address = serve(&certify(&authority, directory.path(), change)).await;
        let refused = connect(&connector, address).await.unwrap_err();
        let expected = format!("the server's certificate {fault}");
        assert!(refused.starts_with(&expected), "{refused}");
    }
}

#[tokio::test]
async fn a_raw_connection_pipelines_20000_puts_over_tls() {
    const PUTS: u64 = 20_000;
    let directory = tempfile::tempdir().unwrap();
    let authority = authority();
    let ca = write(directory.path(), "ca.pem", &authority.pem());
    let address = serve(&certify(&authority, directory.path(), |_| ())).await;
    let stream = connect(&connector(trust(&ca)), address).await.unwrap();
    let mut raw = RawConnection::over(stream);
    for id in 0..PUTS {
        raw.queue_put(id, b"key", &[7; 100]);
    }
    let mut next = 0;
    while next < PUTS {
        let received = raw.receive(|frame| {
            assert_eq!(frame.header.request_id, next);
            next += 1;
        });
        timeout(Duration::from_secs(10), received)
            .await
            .unwrap()
            .unwrap();
    }
}

#[tokio::test]
async fn a_client_without_a_certificate_is_rejected_if_the_server_requires_one() {
    let directory = tempfile::tempdir().unwrap();
    let authority = authority();
    let ca = write(directory.path(), "ca.pem", &authority.pem());
    let mut files = certify(&authority, directory.path(), |_| ());
    files.ca = Some(ca.clone());
    let address = serve(&files).await;
    put(&client(address, files)).await.unwrap();
    let refused = put(&client(address, trust(&ca))).await.unwrap_err();
    // If the handshake fails before the put is sent, the client retries until its timeout. The
    // timeout error then carries the TLS error as its cause.
    let refused = format!("{refused:?}");
    assert!(refused.contains("pass one with --cert"), "{refused}");
}

/// Starts a proxy for one connection.
#[cfg(feature = "http")]
async fn proxy() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut client, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            client.read_buf(&mut request).await.unwrap();
        }
        let request = String::from_utf8(request).unwrap();
        let target = request.split(' ').nth(1).unwrap();
        let mut server = TcpStream::connect(target).await.unwrap();
        let reply = b"HTTP/1.1 200 Connection established\r\n\r\n";
        client.write_all(reply).await.unwrap();
        tokio::io::copy_bidirectional(&mut client, &mut server).await
    });
    address
}

#[cfg(feature = "http")]
#[tokio::test]
async fn https_works_directly_and_through_a_proxy() {
    use varve_client::http::{HttpClient, Method};

    let directory = tempfile::tempdir().unwrap();
    let authority = authority();
    let ca = write(directory.path(), "ca.pem", &authority.pem());
    let address = serve(&certify(&authority, directory.path(), |_| ())).await;
    let mut http = HttpClient::new(Duration::from_secs(5));
    http.tls = Some(connector(trust(&ca)));
    for proxy in [None, Some(proxy().await.to_string())] {
        http.proxy = proxy;
        let url = format!("https://{address}/health");
        let reply = http.send(Method::GET, &url, "", String::new()).await;
        assert_eq!(&reply.unwrap().body[..], b"ok");
    }
}

#[tokio::test]
async fn a_self_signed_ca_certificate_works_as_a_server_certificate_if_trusted_and_valid() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name, text: String| Some(write(directory.path(), name, &text));
    for (host, last_year, is_trusted, is_accepted) in [
        ("127.0.0.1", 4000, true, true),
        ("127.0.0.2", 4000, true, false),
        ("127.0.0.1", 2000, true, false),
        ("127.0.0.1", 4000, false, false),
    ] {
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(last_year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let own = params.self_signed(&key).unwrap().pem();
        let files = TlsFiles {
            cert: write("own.pem", own.clone()),
            key: write("key.pem", key.serialize_pem()),
            ..TlsFiles::default()
        };
        let ca = write("ca.pem", if is_trusted { own } else { authority().pem() });
        let connected = connect(&connector(trust(&ca.unwrap())), serve(&files).await).await;
        assert_eq!(connected.is_ok(), is_accepted, "{connected:?}");
    }
}
