//! The certificates that `varvectl cert` writes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use varve_client::tls::{ClientTls, Connector, TlsFiles, files};
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::revocation_list::CertificateRevocationList;

/// Runs `varvectl cert` in a directory. Returns its output, or its errors.
fn cert(directory: &Path, arguments: &[&str]) -> Result<String, String> {
    let output = Command::new(env!("CARGO_BIN_EXE_varvectl"))
        .current_dir(directory)
        .arg("cert")
        .args(arguments)
        // `cert` must work even if the environment names a CA file that does not exist yet.
        .env("VARVECTL_CACERT", "certs/ca.pem")
        .output()
        .unwrap();
    if output.status.success() {
        Ok(String::from_utf8(output.stdout).unwrap())
    } else {
        Err(String::from_utf8(output.stderr).unwrap())
    }
}

#[test]
fn certificates_have_the_right_names_and_key_usages_and_keys_have_mode_600() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let missing = cert(path, &["client", "alice"]).unwrap_err();
    assert!(missing.contains("create one with `cert ca`"), "{missing}");
    cert(path, &["ca"]).unwrap();
    cert(path, &["member", "n1=node1.test,10.0.0.1", "node2.test"]).unwrap();
    cert(path, &["client", "alice"]).unwrap();
    for (name, names, serves) in [
        ("n1", &["node1.test", "10.0.0.1"][..], true),
        ("node2.test", &["node2.test"], true),
        ("alice", &[], false),
    ] {
        let file = |ending: &str| path.join(format!("certs/{name}{ending}"));
        let key = file("-key.pem");
        let mode = fs::metadata(&key).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let chain = files::certificates(&file(".pem")).unwrap();
        let (_, parsed) = X509Certificate::from_der(&chain[0]).unwrap();
        let subject = parsed.subject().to_string();
        assert_eq!(subject, format!("CN={name}"));
        let usage = parsed.extended_key_usage().unwrap().unwrap().value;
        assert_eq!((usage.client_auth, usage.server_auth), (true, serves));
        let found = parsed.subject_alternative_name().unwrap();
        let found = found.map_or(Vec::new(), |found| found.value.general_names.clone());
        assert_eq!(found.len(), names.len(), "{found:?}");
        let files = TlsFiles {
            cert: Some(file(".pem")),
            key: Some(key),
            ca: Some(path.join("certs/ca.pem")),
            crl: None,
        };
        let options = ClientTls {
            files,
            ..ClientTls::default()
        };
        Connector::new(options).unwrap();
    }
}

#[test]
fn existing_certificates_are_overwritten_only_with_the_force_flag() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    cert(path, &["ca"]).unwrap();
    cert(path, &["client", "alice"]).unwrap();
    let read = || fs::read(path.join("certs/alice.pem")).unwrap();
    let before = read();
    for again in [
        &["ca"][..],
        &["client", "bob", "alice"],
        &["member", "alice"],
    ] {
        let error = cert(path, again).unwrap_err();
        assert!(error.contains("exists: use --force"), "{error}");
    }
    assert!(!path.join("certs/bob.pem").exists());
    assert_eq!(read(), before);
    cert(path, &["client", "alice", "--force"]).unwrap();
    assert_ne!(read(), before);
    for name in ["ca", "alice-key", "../alice"] {
        let error = cert(path, &["client", name, "--force"]).unwrap_err();
        assert!(error.contains("cannot be the name"), "{error}");
    }
}

#[test]
fn revoking_a_certificate_keeps_the_earlier_entries_of_the_revocation_list_without_duplicates() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    cert(path, &["ca"]).unwrap();
    cert(path, &["client", "alice", "bob"]).unwrap();
    for name in ["alice", "bob", "bob"] {
        cert(path, &["revoke", &format!("certs/{name}.pem")]).unwrap();
    }
    let files = TlsFiles {
        crl: Some(path.join("certs/crl.pem")),
        ..TlsFiles::default()
    };
    let lists = files.revocation_lists().unwrap();
    let (_, list) = CertificateRevocationList::from_der(&lists[0]).unwrap();
    let revoked = list.iter_revoked_certificates();
    let revoked: Vec<_> = revoked.map(|one| one.raw_serial().to_vec()).collect();
    let serials = ["alice", "bob"].map(|name| {
        let chain = files::certificates(&path.join(format!("certs/{name}.pem"))).unwrap();
        let (_, parsed) = X509Certificate::from_der(&chain[0]).unwrap();
        parsed.raw_serial().to_vec()
    });
    assert_eq!(revoked, serials);
}
