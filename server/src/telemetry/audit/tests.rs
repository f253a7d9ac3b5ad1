use std::io::{ErrorKind, Read};
use std::path::Path;
use std::time::Instant;

use varve_protocol::{AuthenticateRequest, MemberIdRequest};
use varve_types::{ApiError, AuthChange, PutRequest, RangeRequest, RequestOp, TxnRequest};

use super::*;
use crate::tuning::LOG_OPEN_TIMEOUT;

fn options(path: &Path) -> AuditOptions {
    AuditOptions {
        path: path.to_owned(),
        writes: true,
        file_bytes: 1 << 20,
        old_files: 2,
    }
}

fn record(log: &AuditLog, request: &str) {
    log.record(&Origin::default(), request, "ok");
}

/// Returns the field `name` of each line of an audit log file.
fn field(path: &Path, name: &str) -> Vec<Value> {
    let text = std::fs::read_to_string(path).unwrap();
    let lines = text.lines().map(|line| {
        let mut line: Value = serde_json::from_str(line).unwrap();
        line[name].take()
    });
    lines.collect()
}

#[test]
fn audit_lines_name_the_user_and_the_request_but_no_secrets() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("audit");
    let log = AuditLog::start(&options(&path)).unwrap();
    let origin = Arc::new(Origin {
        user: "bob".to_owned(),
        certificate: "c\"n".to_owned(),
        address: "[::1]:5".to_owned(),
    });
    let name = "bob".to_owned();
    let password = "secret".to_owned();
    let login = AuthenticateRequest {
        name: name.clone(),
        password: password.clone(),
        token: String::new(),
    };
    let put = PutRequest {
        key: b"k\xff",
        value: b"secret",
        lease: 0x1f,
        ..PutRequest::default()
    };
    let nested = TxnRequest {
        failure: vec![RequestOp::Put(put)],
        ..TxnRequest::default()
    };
    let txn = TxnRequest {
        success: vec![
            RequestOp::Range(RangeRequest::default()),
            RequestOp::Txn(nested),
        ],
        ..TxnRequest::default()
    };
    let requests = [
        Request::Authenticate(login),
        Request::AuthChange(AuthChange::AddUser { name, password }),
        Request::MemberRemove(MemberIdRequest { id: 0xab }),
        Request::Txn(txn),
    ];
    for request in &requests {
        let pending = log.begin(&origin, request).unwrap();
        pending.end(Some(&ApiError::PermissionDenied));
    }
    log.begin_v2(&origin, "DELETE", "/v2/keys/a")
        .unwrap()
        .end(None);
    // This client does not wait for the reply.
    drop(log.begin(&origin, &Request::Put(put)));
    let read = Request::Range(RangeRequest::default());
    assert!(log.begin(&origin, &read).is_none());
    log.flush();
    let put = r#"{"type":"put","key":"k\\xff","lease":"000000000000001f"}"#;
    let txn = format!(r#"{{"type":"txn","success":[{{"type":"txn","failure":[{put}]}}]}}"#);
    let denied = "etcdserver: permission denied";
    let left = "unknown: the client left before the reply";
    let expected = [
        (r#"{"type":"authenticate","name":"bob"}"#, denied),
        (r#"{"type":"user_add","name":"bob"}"#, denied),
        (r#"{"type":"member_remove","member":"ab"}"#, denied),
        (&txn, denied),
        (
            r#"{"method":"DELETE","path":"/v2/keys/a","type":"v2"}"#,
            "ok",
        ),
        (put, left),
    ];
    let text = std::fs::read_to_string(&path).unwrap();
    assert_eq!(text.lines().count(), expected.len());
    for (line, (request, result)) in text.lines().zip(expected) {
        let (time, rest) = line.split_once(',').unwrap();
        assert_eq!(time.len(), r#"{"time":"2026-12-24T18:00:00.000000Z""#.len());
        let origin = r#""user":"bob","certificate":"c\"n","address":"[::1]:5""#;
        let whole = format!(r#"{origin},"request":{request},"result":"{result}"}}"#);
        assert_eq!(rest, whole);
    }
}

#[test]
fn a_full_audit_file_is_rotated() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("audit");
    let options = AuditOptions {
        file_bytes: 1000,
        ..options(&path)
    };
    // The log continues in the same files after a restart.
    for start in [0, 30] {
        let log = AuditLog::start(&options).unwrap();
        (start..start + 30).for_each(|number| record(&log, &number.to_string()));
        log.flush();
        assert_eq!(log.dropped(), 0);
    }
    let mut numbers = Vec::new();
    for end in ["audit.2", "audit.1", "audit"] {
        let path = directory.path().join(end);
        assert!(path.metadata().unwrap().len() <= 1000);
        numbers.extend(field(&path, "request"));
    }
    let count = numbers.len() as u64;
    assert!(count > 15, "{count} lines in three files");
    let newest: Vec<_> = (60 - count..60).map(Value::from).collect();
    assert_eq!(numbers, newest);
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 3);
}

#[test]
fn a_blocked_audit_file_delays_no_request_and_dropped_lines_are_reported() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("pipe");
    let made = std::process::Command::new("mkfifo").arg(&path).status();
    assert!(made.unwrap().success());
    // Nobody reads the pipe for now.
    let reader = std::fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open(&path);
    let log = AuditLog::start(&options(&path)).unwrap();
    let long = format!("\"{}\"", "x".repeat(1 << 20));
    let started = Instant::now();
    (0..40).for_each(|_| record(&log, &long));
    assert!(started.elapsed() < LOG_OPEN_TIMEOUT);
    let dropped = log.dropped();
    // 16 MiB may be queued, and the thread may have taken as much before it blocked.
    assert!((7..30).contains(&dropped), "{dropped} of 40 lines dropped");
    // The flush at shutdown must not wait for the reader either.
    log.flush();
    record(&log, "1");
    drop(log);
    let mut text = Vec::new();
    let mut buffer = vec![0; 1 << 16];
    let mut reader = reader.unwrap();
    while !text.ends_with(b"\"request\":1,\"result\":\"ok\"}\n") {
        let count = reader.read(&mut buffer).unwrap();
        text.extend_from_slice(&buffer[..count]);
    }
    let text = String::from_utf8(text).unwrap();
    let lines = text.lines().map(|line| serde_json::from_str(line).unwrap());
    let lines: Vec<Value> = lines.collect();
    // The thread may take a batch between two dropped lines, and then notes them in two parts.
    let notes = Vec::from_iter(lines.iter().filter_map(|line| line["dropped"].as_u64()));
    assert_eq!(notes.iter().sum::<u64>(), dropped);
    assert_eq!((lines.len() - notes.len()) as u64, 41 - dropped);
}

#[test]
fn an_audit_log_that_cannot_be_opened_fails_startup() {
    let missing = Path::new("/no/such/directory/audit");
    let error = AuditLog::start(&options(missing)).err().unwrap();
    assert_eq!(error.kind(), ErrorKind::NotFound);
}
