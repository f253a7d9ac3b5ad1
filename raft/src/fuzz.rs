//! The bodies of the fuzz targets for a replica's own formats. Reading must not panic, and a valid input is the
//! same after it was written and read again.

use bytes::Bytes;
use varve_engine::wal::Identity;
use varve_types::{Access, AuthChange, Command, Permission, PutRequest, Reader, push_command};

use crate::auth::Auth;
use crate::log::entry;
use crate::log::record::{self, KIND_COMPRESSED_ENTRY, LogRecord};
use crate::log::summary::{self, LogSummary};
use crate::membership::Membership;
use crate::membership::change::Tagged;
use crate::membership::initial_cluster::InitialCluster;

const OWNER: Identity = Identity {
    cluster_id: 1,
    member_id: 2,
};

/// Reads the fields of a log's summary. Returns whether they are valid.
pub fn read_summary(fields: &[u8]) -> bool {
    let mut file = [&summary::head(OWNER), fields].concat();
    file.extend(crc32c::crc32c(&file).to_le_bytes());
    let Some(summary) = LogSummary::decode(&file, OWNER) else {
        return false;
    };
    let again = LogSummary::decode(&summary.encode(OWNER), OWNER);
    assert_eq!(
        again.map(|it| (it.last(), it.resume_at())),
        Some((summary.last(), summary.resume_at()))
    );
    true
}

/// Returns a valid fuzz input: the encoded fields of a log summary with one entry.
pub fn summary() -> Vec<u8> {
    let numbers = [3_u64, 2, 9, 0, 8, 3, 1].map(u64::to_le_bytes);
    let entry = [
        &3_u64.to_le_bytes()[..],
        &4096_u64.to_le_bytes(),
        &[40, 0, 0, 0, 0],
    ]
    .concat();
    [
        numbers.concat(),
        1_u32.to_le_bytes().into(),
        entry,
        members(),
    ]
    .concat()
}

/// Tries to decode `data` as users and roles, a membership, a membership change, and an entry's
/// payload. Returns whether any of them succeeds.
pub fn read_record(data: &[u8]) -> bool {
    let auth = Auth::decode(data).inspect(|auth| {
        let mut bytes = Vec::new();
        auth.encode(&mut bytes);
        assert_eq!(Auth::decode(&bytes).as_ref(), Ok(auth));
    });
    let members = Membership::decode(&mut Reader::new(data)).inspect(|members| {
        let mut bytes = Vec::new();
        members.encode(&mut bytes);
        // Compare two encodings rather than the memberships, because the encoding omits the quota's
        // flags if there is no quota.
        let mut again = Vec::new();
        if let Ok(members) = Membership::decode(&mut Reader::new(&bytes)) {
            members.encode(&mut again);
        }
        assert_eq!(again, bytes);
    });
    let change = data
        .split_first()
        .map(|(format, rest)| Tagged::decode(*format, rest));
    let is_entry = entry::validate(data).is_ok();
    for (opcode, body) in entry::commands_in(data) {
        let _ = Command::decode_body(opcode, body);
    }
    auth.is_ok() || members.is_ok() || change.is_some_and(|it| it.is_ok()) || is_entry
}

/// Returns valid inputs of [`read_record`].
pub fn records() -> Vec<Vec<u8>> {
    let name = || "shop".to_owned();
    let permission = Permission {
        access: Access::ReadWrite,
        key: b"a".to_vec(),
        range_end: b"c".to_vec(),
    };
    let mut auth = Auth::default();
    for change in [
        AuthChange::AddUser {
            name: name(),
            password: name(),
        },
        AuthChange::AddRole { name: name() },
        AuthChange::GrantRole {
            user: name(),
            role: name(),
        },
        AuthChange::GrantPermission {
            role: name(),
            permission,
        },
    ] {
        assert_eq!(auth.change(&change), Ok(()));
    }
    let mut users = Vec::new();
    auth.encode(&mut users);
    let put = Command::Put(PutRequest::new(b"key", b"value"));
    let mut body = Vec::new();
    let mut commands = Vec::new();
    put.encode_body(&mut body);
    push_command(&mut commands, put.opcode(), &body);
    let entry = entry::encode(2, 1, [(&commands[..], 1)].into_iter(), commands.len());
    vec![users, members(), entry.into()]
}

/// Decodes `data` as the record of a compressed entry. Returns whether it is one.
///
/// # Panics
///
/// If the entry is longer than any that is compressed.
pub fn read_compressed_entry(data: &[u8]) -> bool {
    let decoded = record::decode(0, KIND_COMPRESSED_ENTRY, Bytes::copy_from_slice(data));
    if let Ok(LogRecord::Entry(entry)) = &decoded {
        assert!(entry.data.len() <= 4 << 20);
    }
    decoded.is_ok()
}

/// Returns a valid input of [`read_compressed_entry`].
pub fn compressed_entry() -> Vec<u8> {
    let data = "phase: Pending; ".repeat(100);
    let length = (data.len() as u32).to_le_bytes();
    let block = lz4_flex::block::compress(data.as_bytes());
    [&[0; record::ENTRY_HEADER_BYTES][..], &length, &block].concat()
}

fn members() -> Vec<u8> {
    let mut bytes = Vec::new();
    let initial = InitialCluster::parse("a=http://a:1,b=https://b:2");
    if let Ok(members) = initial.and_then(|it| it.membership("fuzz")) {
        members.encode(&mut bytes);
    }
    bytes
}
