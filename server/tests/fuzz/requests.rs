//! Random requests of every kind, with hostile values in their fields.

use std::sync::LazyLock;

use varve_protocol::{
    AuthenticateRequest, CampaignRequest, Empty, HashKvRequest, HelloRequest, HistoryRequest,
    LeaderKey, LeaderRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest, LockRequest,
    MemberAddRequest, MemberIdRequest, MemberListRequest, MemberUpdateRequest, NameRequest,
    ProclaimRequest, Request, ResignRequest, RevisionAtRequest, SnapshotBase,
    SnapshotCreditRequest, SnapshotRequest, SnapshotSinceRequest, SpaceRequest, UnlockRequest,
    WaitCancelRequest, WatchCancelRequest, WatchCreditRequest, WatchRequest,
};
use varve_types::{
    Access, Action, AlarmAction, AlarmKind, AlarmRequest, AuthChange, CompactionRequest, Compare,
    CompareResult, CompareTarget, DEFAULT_MAX_REQUEST_BYTES, DeleteRangeRequest, KeyRange,
    LeaseGrantRequest, LeaseRevokeRequest, MAX_KEY_BYTES, MAX_TXN_DEPTH, NodePut, Permission,
    PutRequest, RangeRequest, RequestOp, SortOrder, SortTarget, TxnRequest,
};

use crate::attacker::{Attacker, Target};
use crate::honest_client::PREFIX;

type Bytes = &'static [u8];

static KEYS: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let mut keys: Vec<_> = (0..50)
        .map(|number| format!("a/{number}").into_bytes())
        .collect();
    keys.extend([
        vec![],
        vec![0],
        b"a".to_vec(),
        b"b".to_vec(),
        b"\xff".to_vec(),
    ]);
    keys.extend([PREFIX.as_bytes().to_vec(), b"z".to_vec(), b"a/\0".to_vec()]);
    keys.extend([MAX_KEY_BYTES, 2 * MAX_KEY_BYTES, 100_000].map(|length| vec![b'k'; length]));
    keys
});

/// Random values, most of them short.
static VALUES: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let longest = DEFAULT_MAX_REQUEST_BYTES;
    let lengths = [
        0,
        1,
        100,
        2000,
        2100,
        5000,
        70_000,
        longest - 100,
        longest,
        longest + 600_000,
    ];
    lengths.map(|length| vec![b'v'; length]).into()
});

fn key(attacker: &mut Attacker) -> Bytes {
    &KEYS[attacker.random.below(KEYS.len())]
}

fn value(attacker: &mut Attacker) -> Bytes {
    let most = if attacker.chance(2) { VALUES.len() } else { 6 };
    &VALUES[attacker.few(most)]
}

fn number(attacker: &mut Attacker) -> i64 {
    attacker.hostile() as i64
}

fn filter(attacker: &mut Attacker) -> i64 {
    if attacker.chance(80) {
        0
    } else {
        number(attacker)
    }
}

/// Returns some peer URLs.
pub(crate) fn urls(attacker: &mut Attacker) -> Vec<String> {
    let long = format!("http://{}:1", "h".repeat(attacker.few(1_500_000)));
    let known = attacker.target().peer_url();
    let near = format!("http://127.0.0.1:{}", 1 + attacker.random.below(9));
    let texts = [
        near.clone(),
        near,
        known,
        long,
        String::new(),
        "http://\u{7f}:1".to_owned(),
    ];
    (0..attacker.few(5))
        .map(|_| attacker.one_of(&texts))
        .collect()
}

fn range(attacker: &mut Attacker) -> RangeRequest<'static> {
    use SortTarget::{Create, Key, Mod, Value, Version};
    let orders = [
        SortOrder::None,
        SortOrder::None,
        SortOrder::Ascend,
        SortOrder::Descend,
    ];
    RangeRequest {
        key: key(attacker),
        range_end: key(attacker),
        limit: number(attacker),
        revision: filter(attacker),
        sort_order: attacker.one_of(&orders),
        sort_target: attacker.one_of(&[Key, Version, Create, Mod, Value]),
        serializable: attacker.chance(50),
        keys_only: attacker.chance(20),
        count_only: attacker.chance(20),
        min_mod_revision: filter(attacker),
        max_mod_revision: filter(attacker),
        min_create_revision: filter(attacker),
        max_create_revision: filter(attacker),
    }
}

fn put(attacker: &mut Attacker) -> PutRequest<'static> {
    PutRequest {
        key: key(attacker),
        value: value(attacker),
        lease: filter(attacker),
        prev_kv: attacker.chance(30),
        ignore_value: attacker.chance(10),
        ignore_lease: attacker.chance(10),
        node: if attacker.chance(20) {
            node(attacker)
        } else {
            NodePut::default()
        },
    }
}

fn node(attacker: &mut Attacker) -> NodePut {
    NodePut {
        action: Action::Update,
        is_new: attacker.chance(50),
        in_order: attacker.chance(10),
        ttl: filter(attacker),
    }
}

fn delete(attacker: &mut Attacker) -> DeleteRangeRequest<'static> {
    DeleteRangeRequest {
        key: key(attacker),
        range_end: key(attacker),
        prev_kv: attacker.chance(50),
        action: Action::Compare,
    }
}

fn compare(attacker: &mut Attacker) -> Compare<'static> {
    use CompareResult::{Equal, Greater, Less, NotEqual};
    let field = number(attacker);
    let targets = [
        CompareTarget::Version(field),
        CompareTarget::Create(field),
        CompareTarget::Mod(field),
        CompareTarget::Lease(field),
        CompareTarget::Value(value(attacker)),
    ];
    Compare {
        result: attacker.one_of(&[Equal, Greater, Less, NotEqual]),
        target: attacker.one_of(&targets),
        key: key(attacker),
        range_end: key(attacker),
    }
}

fn txn(attacker: &mut Attacker, depth: usize) -> TxnRequest<'static> {
    let compare = (0..attacker.few(400)).map(|_| compare(attacker)).collect();
    let mut operations = || -> Vec<_> {
        let count = attacker.few(if depth == 0 { 150 } else { 4 });
        let kinds = 3 + usize::from(depth <= MAX_TXN_DEPTH);
        let one = |_| match attacker.random.below(kinds) {
            0 => RequestOp::Range(range(attacker)),
            1 => RequestOp::Put(put(attacker)),
            2 => RequestOp::DeleteRange(delete(attacker)),
            _ => RequestOp::Txn(txn(attacker, depth + 1)),
        };
        (0..count).map(one).collect()
    };
    TxnRequest {
        compare,
        success: operations(),
        failure: operations(),
    }
}

/// Returns a random write request of a kind that is replicated through the Raft log.
pub(crate) fn write(attacker: &mut Attacker) -> Request<'static> {
    let actions = [
        AlarmAction::Get,
        AlarmAction::Activate,
        AlarmAction::Deactivate,
    ];
    let kinds = [None, Some(AlarmKind::NoSpace), Some(AlarmKind::Corrupt)];
    match attacker.random.below(10) {
        0..5 => Request::Put(put(attacker)),
        5 | 6 => Request::Txn(txn(attacker, 0)),
        7 => Request::DeleteRange(delete(attacker)),
        8 => Request::Compaction(CompactionRequest {
            revision: number(attacker),
            physical: attacker.chance(50),
        }),
        _ => Request::Alarm(AlarmRequest {
            action: attacker.one_of(&actions),
            member_id: attacker.member_id(),
            kind: attacker.one_of(&kinds),
        }),
    }
}

fn of_cluster(attacker: &mut Attacker) -> Request<'static> {
    let id = attacker.member_id();
    match attacker.random.below(6) {
        0 => Request::MemberAdd(MemberAddRequest {
            peer_urls: urls(attacker),
            is_learner: attacker.chance(50),
        }),
        1 => {
            let mut peer_urls = urls(attacker);
            // Keep the member's real peer URL in the list, so that it stays reachable.
            let members = attacker.targets.iter();
            peer_urls.extend(members.filter(|it| it.id == id).map(Target::peer_url));
            Request::MemberUpdate(MemberUpdateRequest { id, peer_urls })
        }
        2 => {
            // Pick among the current members, which include those that attackers have added.
            let members = attacker.targets[0].handle.members();
            let ids: Vec<_> = members.members().map(|member| member.id).collect();
            let id = attacker.one_of(&ids);
            Request::MemberRemove(MemberIdRequest { id })
        }
        3 => Request::MemberPromote(MemberIdRequest { id }),
        4 => Request::MoveLeader(MemberIdRequest { id }),
        _ => Request::Defragment(Empty),
    }
}

fn watch(attacker: &mut Attacker) -> Request<'static> {
    let id = attacker.few(1000) as u64;
    let bytes = attacker.one_of(&[0, 1, 100, 1 << 20, u32::MAX]);
    match attacker.random.below(10) {
        0..6 => Request::Watch(WatchRequest {
            key: key(attacker),
            range_end: key(attacker),
            start_revision: number(attacker),
            prev_kv: attacker.chance(50),
            progress_notify: attacker.chance(50),
            no_put: attacker.chance(10),
            no_delete: attacker.chance(10),
            credit: bytes,
        }),
        6 | 7 => Request::WatchCancel(WatchCancelRequest { watch: id }),
        8 => Request::WatchCredit(WatchCreditRequest { watch: id, bytes }),
        _ => Request::WatchProgress(Empty),
    }
}

fn lease(attacker: &mut Attacker) -> Request<'static> {
    let random = number(attacker);
    let id = attacker.one_of(&[1, 2, 3, random]);
    match attacker.random.below(6) {
        0 | 1 => Request::LeaseGrant(LeaseGrantRequest {
            id,
            ttl: number(attacker),
        }),
        2 => Request::LeaseRevoke(LeaseRevokeRequest { id }),
        3 => Request::LeaseKeepAlive(LeaseKeepAliveRequest { id }),
        4 => Request::LeaseTimeToLive(LeaseTimeToLiveRequest {
            id,
            keys: attacker.chance(50),
        }),
        _ => Request::LeaseList(Empty),
    }
}

fn coordination(attacker: &mut Attacker) -> Request<'static> {
    let random = number(attacker);
    let lease = attacker.one_of(&[0, 1, 2, 3, random]);
    let name = key(attacker).to_vec();
    let leader = LeaderKey {
        name: name.clone(),
        key: [&name, &b"/1"[..]].concat(),
        revision: random,
        lease,
    };
    match attacker.random.below(8) {
        0 | 1 => Request::Lock(LockRequest { name, lease }),
        2 => Request::Campaign(CampaignRequest {
            name,
            lease,
            value: value(attacker).to_vec(),
        }),
        3 => Request::Unlock(UnlockRequest { key: leader.key }),
        4 => Request::Proclaim(ProclaimRequest {
            leader,
            value: value(attacker).to_vec(),
        }),
        5 => Request::Resign(ResignRequest { leader }),
        6 => Request::Observe(LeaderRequest { name }),
        _ => Request::WaitCancel(WaitCancelRequest {
            request: attacker.few(1000) as u64,
        }),
    }
}

fn name(attacker: &mut Attacker) -> String {
    let long = "n".repeat(attacker.few(2000));
    attacker.one_of(&[String::new(), "root".to_owned(), "r".to_owned(), long])
}

fn auth_change(attacker: &mut Attacker) -> AuthChange {
    let (name, role) = (name(attacker), name(attacker));
    let user = name.clone();
    let password = role.clone();
    let (key, range_end) = (key(attacker).to_vec(), key(attacker).to_vec());
    let access = attacker.one_of(&[Access::Read, Access::Write, Access::ReadWrite]);
    match attacker.random.below(11) {
        0 => AuthChange::Enable { secret: key },
        1 => AuthChange::Disable,
        2 => AuthChange::AddUser { name, password },
        3 => AuthChange::DeleteUser { name },
        4 => AuthChange::ChangePassword { name, password },
        5 => AuthChange::GrantRole { user, role },
        6 => AuthChange::RevokeRole { user, role },
        7 => AuthChange::AddRole { name },
        8 => AuthChange::DeleteRole { name },
        9 => AuthChange::GrantPermission {
            role,
            permission: Permission {
                access,
                key,
                range_end,
            },
        },
        _ => AuthChange::RevokePermission {
            role,
            key,
            range_end,
        },
    }
}

fn users(attacker: &mut Attacker) -> Request<'static> {
    match attacker.random.below(8) {
        0..3 => Request::Authenticate(AuthenticateRequest {
            name: name(attacker),
            password: name(attacker),
            token: name(attacker),
        }),
        3 => Request::UserGet(NameRequest {
            name: name(attacker),
        }),
        4 => Request::RoleGet(NameRequest {
            name: name(attacker),
        }),
        5 => attacker.one_of(&[Request::UserList(Empty), Request::RoleList(Empty)]),
        _ => Request::AuthChange(auth_change(attacker)),
    }
}

/// Returns any request.
pub(crate) fn random(attacker: &mut Attacker) -> Request<'static> {
    let id = attacker.few(1000) as u64;
    let bytes = attacker.one_of(&[0, 1, 100, 1 << 20, u32::MAX]);
    match attacker.random.below(100) {
        0..30 => write(attacker),
        30..60 => Request::Range(range(attacker)),
        60..74 => watch(attacker),
        74..76 => lease(attacker),
        76..78 => coordination(attacker),
        78..81 => of_cluster(attacker),
        81..83 => Request::Snapshot(SnapshotRequest { credit: bytes }),
        83 => Request::SnapshotSince(SnapshotSinceRequest {
            credit: bytes,
            base: SnapshotBase {
                revision: id as i64,
                ..SnapshotBase::default()
            },
        }),
        84 => Request::SnapshotCredit(SnapshotCreditRequest {
            snapshot: id,
            bytes,
        }),
        85 => Request::History(HistoryRequest {
            key: key(attacker),
            limit: attacker.hostile() as u32,
            before: number(attacker),
            before_change: attacker.hostile() as u32,
        }),
        86 => Request::RevisionAt(RevisionAtRequest {
            time: number(attacker),
        }),
        87 => Request::Space(SpaceRequest {
            prefix: key(attacker),
            separator: key(attacker),
            depth: attacker.hostile() as u32,
            limit: attacker.hostile() as u32,
            after: Some((key(attacker), attacker.chance(50))),
        }),
        88..91 => Request::HashKv(HashKvRequest {
            revision: number(attacker),
        }),
        91..94 => Request::MemberList(MemberListRequest {
            linearizable: attacker.chance(50),
        }),
        94 => Request::Status(Empty),
        95 => users(attacker),
        96..98 => Request::Ping(Empty),
        _ => Request::Hello(HelloRequest {
            client: str::from_utf8(value(attacker)).unwrap(),
        }),
    }
}

/// Returns whether the request could do harm even if it works as designed: change the honest
/// client's data, remove one of the three members, or block writes with an alarm, as in etcd.
pub(crate) fn may_do_harm(attacker: &Attacker, request: &Request<'_>) -> bool {
    let is_member = |id| attacker.targets.iter().any(|target| target.id == id);
    match request {
        Request::Put(put) => is_honest(&KeyRange::One(put.key)),
        Request::DeleteRange(delete) => is_honest(&delete.range()),
        Request::Txn(txn) => changes_honest(txn),
        Request::Lock(LockRequest { name, .. })
        | Request::Campaign(CampaignRequest { name, .. }) => is_honest(&KeyRange::One(name)),
        Request::Unlock(unlock) => is_honest(&KeyRange::One(&unlock.key)),
        Request::Proclaim(ProclaimRequest { leader, .. })
        | Request::Resign(ResignRequest { leader }) => is_honest(&KeyRange::One(&leader.key)),
        Request::MemberRemove(remove) => is_member(remove.id),
        // Enabling authentication would lock out the honest client, which has no password.
        Request::AuthChange(AuthChange::Enable { .. }) => true,
        Request::Alarm(alarm) => alarm.action == AlarmAction::Activate && alarm.kind.is_some(),
        // An update that drops a member's real peer URL makes the member unreachable.
        Request::MemberUpdate(update) => attacker
            .targets
            .iter()
            .any(|target| target.id == update.id && !update.peer_urls.contains(&target.peer_url())),
        _ => false,
    }
}

fn changes_honest(txn: &TxnRequest<'_>) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        RequestOp::Range(_) => false,
        RequestOp::Put(put) => is_honest(&KeyRange::One(put.key)),
        RequestOp::DeleteRange(delete) => is_honest(&delete.range()),
        RequestOp::Txn(txn) => changes_honest(txn),
    })
}

/// Returns whether the range has keys of the honest client.
fn is_honest(range: &KeyRange<'_>) -> bool {
    let end = KeyRange::prefix_end(PREFIX.as_bytes());
    match range {
        KeyRange::One(key) => key.starts_with(PREFIX.as_bytes()),
        KeyRange::From(first) => *first < &end[..],
        KeyRange::Between(first, last) => *first < &end[..] && *last > PREFIX.as_bytes(),
    }
}
