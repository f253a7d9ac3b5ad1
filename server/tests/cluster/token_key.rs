//! A backup is no credential, neither of the running cluster nor of a restored one.

use std::fs::File;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use serde_json::Value;
use varve_engine::engines::memory::Memory;
use varve_engine::mvcc::{SnapshotFileReader, SnapshotSink, Store};

use super::versions::snapshot_with_auth;
use crate::common::Member;
use crate::common::http::{Answer, begin_as};

const MAC_BYTES: usize = 32;

/// Returns the key for tokens in a snapshot file.
fn key_in(path: &str) -> Vec<u8> {
    let file = File::open(path).unwrap();
    let length = file.metadata().unwrap().len();
    let backend = Arc::new(Memory::new());
    let mut sink = SnapshotSink::new(backend.clone().into()).unwrap();
    let mut reader = SnapshotFileReader::new(file, length).unwrap();
    reader.chunks(|chunk| sink.push(chunk)).unwrap();
    sink.finish().unwrap();
    let view = Store::open(backend).unwrap().view();
    varve_raft::stored_auth(&view).unwrap().secret().to_vec()
}

/// Returns whether `key` has signed the token of a login at `member`.
fn signs_tokens(key: &[u8], member: &Member) -> bool {
    let body = r#"{"name":"root","password":"pw"}"#;
    let login = ("POST", "/v3/auth/authenticate");
    let reply = Answer::after(begin_as(member.client_port, "", login, body)).body();
    let reply: Value = serde_json::from_str(&reply).unwrap();
    let token = URL_SAFE_NO_PAD
        .decode(reply["token"].as_str().unwrap())
        .unwrap();
    let cluster_id: u64 = reply["header"]["cluster_id"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();
    let (mac, content) = token.split_at(MAC_BYTES);
    let signed = [content, &cluster_id.to_le_bytes()].concat();
    hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, key), &signed, mac).is_ok()
}

#[test]
fn the_key_in_a_snapshot_signs_no_token_of_its_source_or_of_its_restore() {
    let (source, file) = snapshot_with_auth();
    let key = key_in(&file);
    assert!(!signs_tokens(&key, &source.members[0]));
    let cluster = source.restore_another(&file);
    assert!(!signs_tokens(&key, &cluster.members[0]));
}
