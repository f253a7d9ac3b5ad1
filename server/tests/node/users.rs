//! Users and roles: each request is checked, and nothing outside the grants is read or changed.

use varve_engine::conformance::Random;
use varve_protocol::{
    AuthenticateRequest, AuthenticateResponse, Empty, Flags, LeaseListResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, MemberListRequest, MemberListResponse, Reply,
    Request, SpaceRequest, SpaceResponse, WatchRequest, WatchResponse, WireError, decode_reply,
};
use varve_types::{
    Access, AlarmAction, AlarmRequest, AlarmResponse, ApiError, AuthChange, Compare, CompareResult,
    CompareTarget, DeleteRangeRequest, DeleteRangeResponse, KeyValue, LeaseGrantRequest,
    LeaseGrantResponse, Permission, PutRequest, PutResponse, RangeRequest, RangeResponse, Reader,
    RequestOp, ResponseOp, TxnRequest, TxnResponse,
};

use crate::common::{Cluster, Member, wait_until};
use crate::node::protocol::Raw;

const FLAGS: [&str; 2] = ["--bcrypt-cost", "4"];
const LEASE: i64 = 7;

/// An authenticated connection.
struct User {
    raw: Raw,
    id: u64,
}

impl User {
    fn nobody(member: &Member) -> Self {
        let raw = Raw::connect(member.client_port);
        Self { raw, id: 0 }
    }

    fn log_in(member: &Member, name: &str) -> Self {
        let mut user = Self::nobody(member);
        user.authenticate(name, &password_of(name)).unwrap();
        user
    }

    /// Returns a token.
    fn authenticate(&mut self, name: &str, password: &str) -> Result<String, WireError> {
        let login = AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
            token: String::new(),
        };
        let reply = self.ask::<AuthenticateResponse>(&Request::Authenticate(login));
        reply.map(|reply| reply.token)
    }

    fn ask<R: Reply>(&mut self, request: &Request<'_>) -> Result<R, WireError> {
        self.id += 1;
        self.raw.request(self.id, request);
        self.answer()
    }

    fn answer<R: Reply>(&mut self) -> Result<R, WireError> {
        let frame = self.raw.next().unwrap();
        if frame.header.flags.has(Flags::ERROR) {
            Err(WireError::decode(&mut Reader::new(&frame.body)).unwrap())
        } else {
            Ok(decode_reply(&frame.body).unwrap().1)
        }
    }

    #[track_caller]
    fn change(&mut self, change: AuthChange) {
        let changed = self.ask::<Empty>(&Request::AuthChange(change.clone()));
        assert_eq!(changed, Ok(Empty), "{change:?}");
    }

    #[track_caller]
    fn is_denied(&mut self, request: Request<'_>) {
        let denied = self.ask::<Empty>(&request).unwrap_err();
        assert_eq!(
            denied.api(),
            Some(ApiError::PermissionDenied),
            "{request:?}"
        );
    }

    fn put(&mut self, key: &[u8], lease: i64) -> Result<PutResponse, WireError> {
        let put = PutRequest {
            key,
            value: key,
            lease,
            ..PutRequest::default()
        };
        self.ask(&Request::Put(put))
    }

    fn everything(&mut self) -> Vec<KeyValue> {
        let range = RangeRequest::new(&[0], &[0]);
        let reply = self.ask::<RangeResponse>(&Request::Range(range));
        reply.unwrap().kvs
    }
}

fn password_of(name: &str) -> String {
    format!("{name}'s password")
}

fn add_user(name: &str) -> AuthChange {
    AuthChange::AddUser {
        name: name.to_owned(),
        password: password_of(name),
    }
}

fn grant(access: Access, key: &[u8], range_end: &[u8]) -> AuthChange {
    let permission = Permission {
        access,
        key: key.to_vec(),
        range_end: range_end.to_vec(),
    };
    let role = "r".to_owned();
    AuthChange::GrantPermission { role, permission }
}

/// Adds the users root and joe, gives joe the role `r`, and enables authentication. Returns the
/// connection of root.
fn enable(member: &Member) -> User {
    let mut root = User::nobody(member);
    for change in [
        add_user("root"),
        add_user("joe"),
        AuthChange::AddRole {
            name: "r".to_owned(),
        },
        AuthChange::GrantRole {
            user: "root".to_owned(),
            role: "root".to_owned(),
        },
        AuthChange::GrantRole {
            user: "joe".to_owned(),
            role: "r".to_owned(),
        },
        AuthChange::Enable { secret: Vec::new() },
    ] {
        root.change(change);
    }
    root.authenticate("root", &password_of("root")).unwrap();
    root
}

const LETTERS: [&[u8]; 7] = [b"a", b"b", b"c", b"d", b"e", b"f", b"g"];
/// The number of single-letter keys in the test.
const KEYS: usize = 6;

/// A key range over single-letter keys, given by their indexes: one key, a half-open interval, or
/// all keys from one letter on.
#[derive(Debug, Clone, Copy)]
enum Range {
    One(usize),
    Between(usize, usize),
    From(usize),
}

impl Range {
    fn random(random: &mut Random) -> Self {
        let first = random.below(KEYS);
        match random.below(10) {
            0 => Self::From(first),
            1..6 => Self::One(first),
            _ => Self::Between(first, first + 1 + random.below(KEYS - first)),
        }
    }

    fn bytes(self) -> (&'static [u8], &'static [u8]) {
        match self {
            Self::One(first) => (LETTERS[first], b""),
            Self::Between(first, end) => (LETTERS[first], LETTERS[end]),
            Self::From(first) => (LETTERS[first], b"\0"),
        }
    }

    /// Returns the range as a bit set, with one bit for each letter and one for the keys between
    /// that letter and the next.
    fn bits(self) -> u32 {
        let before = |letter: usize| (1 << (2 * letter)) - 1;
        match self {
            Self::One(first) => 1 << (2 * first),
            Self::Between(first, end) => before(end) & !before(first),
            Self::From(first) => before(LETTERS.len()) & !before(first),
        }
    }
}

fn is_in(bits: u32, key: &[u8]) -> bool {
    let letter = LETTERS.iter().position(|letter| *letter == key).unwrap();
    bits >> (2 * letter) & 1 == 1
}

/// The ranges that a request may read and write, whichever branches it takes.
#[derive(Default)]
struct Touched {
    reads: u32,
    writes: u32,
    leases: bool,
}

impl Touched {
    fn operation(&mut self, random: &mut Random, depth: usize) -> RequestOp<'static> {
        let range = Range::random(random);
        let prev_kv = random.below(3) == 0;
        let (key, range_end) = range.bytes();
        match random.below(if depth < 3 { 4 } else { 3 }) {
            0 => {
                let letter = random.below(KEYS);
                let lease = if random.below(4) == 0 { LEASE } else { 0 };
                self.write(Range::One(letter), prev_kv);
                self.leases |= lease != 0;
                RequestOp::Put(PutRequest {
                    key: LETTERS[letter],
                    value: b"new",
                    lease,
                    prev_kv,
                    ..PutRequest::default()
                })
            }
            1 => {
                self.write(range, prev_kv);
                RequestOp::DeleteRange(DeleteRangeRequest {
                    key,
                    range_end,
                    prev_kv,
                    ..DeleteRangeRequest::default()
                })
            }
            2 => {
                self.reads |= range.bits();
                RequestOp::Range(RangeRequest::new(key, range_end))
            }
            _ => RequestOp::Txn(self.txn(random, depth + 1)),
        }
    }

    fn write(&mut self, range: Range, prev_kv: bool) {
        self.writes |= range.bits();
        self.reads |= if prev_kv { range.bits() } else { 0 };
    }

    fn txn(&mut self, random: &mut Random, depth: usize) -> TxnRequest<'static> {
        let mut compare = Vec::new();
        for _ in 0..random.below(2) {
            let range = Range::random(random);
            self.reads |= range.bits();
            let (key, range_end) = range.bytes();
            compare.push(Compare {
                result: CompareResult::Greater,
                target: CompareTarget::Version(random.below(2) as i64),
                key,
                range_end,
            });
        }
        let mut branch = || {
            let count = random.below(3);
            (0..count).map(|_| self.operation(random, depth)).collect()
        };
        TxnRequest {
            compare,
            success: branch(),
            failure: branch(),
        }
    }
}

/// Returns all keys and values in a reply.
fn shown(response: TxnResponse) -> Vec<KeyValue> {
    let shown = response.responses.into_iter().flat_map(|one| match one {
        ResponseOp::Range(range) => range.kvs,
        ResponseOp::Put(put) => put.prev_kv.into_iter().collect(),
        ResponseOp::DeleteRange(delete) => delete.prev_kvs,
        ResponseOp::Txn(txn) => shown(txn),
    });
    shown.collect()
}

/// Sends a random request. Returns what it touches, and the reply.
fn random_request(
    random: &mut Random,
    user: &mut User,
) -> (Touched, Result<TxnResponse, WireError>) {
    let mut touched = Touched::default();
    let as_txn = |response| TxnResponse {
        responses: vec![response],
        ..TxnResponse::default()
    };
    let reply = match touched.operation(random, 0) {
        RequestOp::Range(range) => {
            let reply = user.ask::<RangeResponse>(&Request::Range(range));
            reply.map(|reply| as_txn(ResponseOp::Range(reply)))
        }
        RequestOp::Put(put) => {
            let reply = user.ask::<PutResponse>(&Request::Put(put));
            reply.map(|reply| as_txn(ResponseOp::Put(reply)))
        }
        RequestOp::DeleteRange(delete) => {
            let reply = user.ask::<DeleteRangeResponse>(&Request::DeleteRange(delete));
            reply.map(|reply| as_txn(ResponseOp::DeleteRange(reply)))
        }
        RequestOp::Txn(txn) => user.ask(&Request::Txn(txn)),
    };
    (touched, reply)
}

#[test]
fn random_requests_read_and_change_only_the_keys_that_the_users_permissions_cover() {
    let cluster = Cluster::start(1, &FLAGS);
    let member = &cluster.members[0];
    let mut root = enable(member);
    let mut joe = User::log_in(member, "joe");
    let lease = LeaseGrantRequest {
        id: LEASE,
        ttl: 1000,
    };
    let granted = root.ask::<LeaseGrantResponse>(&Request::LeaseGrant(lease));
    granted.unwrap();
    let seed = 1;
    println!("seed {seed}");
    let mut random = Random::new(seed);
    let mut allowed = 0;
    let mut denied = 0;
    for _ in 0..40 {
        for key in &LETTERS[..KEYS] {
            let lease = if random.below(4) == 0 { LEASE } else { 0 };
            root.put(key, lease).unwrap();
        }
        let mut reads = 0;
        let mut writes = 0;
        let mut grants = Vec::new();
        for _ in 0..1 + random.below(4) {
            let range = Range::random(&mut random);
            let access = [Access::Read, Access::Write, Access::ReadWrite][random.below(3)];
            let (key, range_end) = range.bytes();
            if grants.contains(&(key, range_end)) {
                continue;
            }
            root.change(grant(access, key, range_end));
            grants.push((key, range_end));
            reads |= if access == Access::Write {
                0
            } else {
                range.bits()
            };
            writes |= if access == Access::Read {
                0
            } else {
                range.bits()
            };
        }
        for _ in 0..20 {
            let before = root.everything();
            let (touched, reply) = random_request(&mut random, &mut joe);
            let after = root.everything();
            let mut with_lease = before.iter().filter(|kv| kv.lease == LEASE);
            let may = touched.reads & !reads == 0
                && touched.writes & !writes == 0
                && (!touched.leases || with_lease.all(|kv| is_in(writes, &kv.key)));
            let error = reply.as_ref().err().and_then(WireError::api);
            assert_eq!(error == Some(ApiError::PermissionDenied), !may, "{reply:?}");
            *(if may { &mut allowed } else { &mut denied }) += 1;
            for kv in reply.map(shown).unwrap_or_default() {
                assert!(is_in(reads, &kv.key), "{kv:?} was shown");
            }
            let lost = before.iter().filter(|kv| !after.contains(kv));
            for kv in lost.chain(after.iter().filter(|kv| !before.contains(kv))) {
                assert!(is_in(writes, &kv.key), "{kv:?} was changed");
            }
        }
        for (key, range_end) in grants {
            root.change(AuthChange::RevokePermission {
                role: "r".to_owned(),
                key: key.to_vec(),
                range_end: range_end.to_vec(),
            });
        }
    }
    assert!(allowed > 50 && denied > 50, "{allowed} {denied}");
}

/// CVE-2026-33413: etcd answered these requests to anybody.
#[test]
fn requests_about_members_alarms_and_leases_are_authorized() {
    let cluster = Cluster::start(1, &FLAGS);
    let member = &cluster.members[0];
    let mut root = enable(member);
    let alarms = AlarmRequest {
        action: AlarmAction::Get,
        member_id: 0,
        kind: None,
    };
    let members = MemberListRequest { linearizable: true };
    let requests = [
        Request::MemberList(members),
        Request::Alarm(alarms),
        Request::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 60 }),
        Request::LeaseTimeToLive(LeaseTimeToLiveRequest { id: 1, keys: false }),
        Request::LeaseList(Empty),
        Request::Compaction(Default::default()),
        Request::Status(Empty),
        Request::Snapshot(Default::default()),
        Request::SnapshotSince(Default::default()),
    ];
    let mut nobody = User::nobody(member);
    for request in &requests {
        let refused = nobody.ask::<Empty>(request).unwrap_err();
        assert_eq!(refused.api(), Some(ApiError::UserNameEmpty), "{request:?}");
    }
    let mut joe = User::log_in(member, "joe");
    let members = joe.ask::<MemberListResponse>(&requests[0]).unwrap();
    assert_eq!(members.members.len(), 1);
    joe.ask::<AlarmResponse>(&requests[1]).unwrap();
    joe.ask::<LeaseListResponse>(&requests[4]).unwrap();
    joe.is_denied(Request::Defragment(Empty));
    joe.is_denied(Request::SnapshotSince(Default::default()));
    joe.is_denied(Request::AuthChange(AuthChange::Disable));
    root.change(AuthChange::Disable);
    nobody.put(b"free", 0).unwrap();
}

/// CVE-2026-33343: etcd did not check transactions inside others.
#[test]
fn permissions_are_checked_inside_nested_transactions() {
    let cluster = Cluster::start(1, &FLAGS);
    let member = &cluster.members[0];
    let mut root = enable(member);
    root.change(grant(Access::ReadWrite, b"a", b""));
    root.put(b"secret", 0).unwrap();
    let mut joe = User::log_in(member, "joe");
    joe.put(b"a", 0).unwrap();
    let secret = RangeRequest::key(b"secret");
    let mut txn = TxnRequest {
        success: vec![RequestOp::Range(secret)],
        ..TxnRequest::default()
    };
    for _ in 0..3 {
        joe.is_denied(Request::Txn(txn.clone()));
        // Nest the transaction one level deeper, in the branch that is not taken. It must still be
        // denied.
        txn = TxnRequest {
            failure: vec![RequestOp::Txn(txn)],
            ..TxnRequest::default()
        };
    }
}

/// CVE-2026-44283: in transactions, etcd did not check previous values and leases of puts.
#[test]
fn a_put_needs_permission_for_prev_kv_and_for_the_keys_of_its_lease() {
    let cluster = Cluster::start(1, &FLAGS);
    let member = &cluster.members[0];
    let mut root = enable(member);
    root.change(grant(Access::Write, b"a", b"b"));
    let lease = LeaseGrantRequest { id: LEASE, ttl: 60 };
    let granted = root.ask::<LeaseGrantResponse>(&Request::LeaseGrant(lease));
    granted.unwrap();
    root.put(b"secret", LEASE).unwrap();
    let mut joe = User::log_in(member, "joe");
    joe.put(b"a", 0).unwrap();
    for (prev_kv, lease) in [(true, 0), (false, LEASE)] {
        let put = PutRequest {
            key: b"a",
            prev_kv,
            lease,
            ..PutRequest::default()
        };
        joe.is_denied(Request::Put(put));
        joe.is_denied(Request::Txn(TxnRequest {
            success: vec![RequestOp::Put(put)],
            ..TxnRequest::default()
        }));
    }
    let keys = Request::LeaseTimeToLive(LeaseTimeToLiveRequest {
        id: LEASE,
        keys: true,
    });
    joe.is_denied(keys.clone());
    let reply = root.ask::<LeaseTimeToLiveResponse>(&keys).unwrap();
    assert_eq!(reply.keys, [b"secret"]);
}

/// GHSA-xg4h-6gfc-h4m8: with a grant for one key, etcd allowed a watch of all keys from there on.
#[test]
fn a_grant_for_one_key_does_not_cover_the_keys_after_it() {
    let cluster = Cluster::start(1, &FLAGS);
    let member = &cluster.members[0];
    let mut root = enable(member);
    root.change(grant(Access::Read, b"a", b""));
    let mut joe = User::log_in(member, "joe");
    let watch = |range_end| {
        Request::Watch(WatchRequest {
            key: b"a",
            range_end,
            ..WatchRequest::default()
        })
    };
    let opened = joe.ask::<WatchResponse>(&watch(b""));
    assert_eq!(opened, Ok(WatchResponse::Created));
    for range_end in [&b"\0"[..], b"b", b"a\0\0"] {
        joe.is_denied(watch(range_end));
        joe.is_denied(Request::Range(RangeRequest::new(b"a", range_end)));
    }
    let all = SpaceRequest::default();
    joe.is_denied(Request::Space(all));
    root.ask::<SpaceResponse>(&Request::Space(all)).unwrap();
}

#[test]
fn a_watch_is_cancelled_when_its_user_loses_access() {
    let cluster = Cluster::start(1, &FLAGS);
    let member = &cluster.members[0];
    let mut root = enable(member);
    root.change(grant(Access::Read, b"a", b"c"));
    let mut joe = User::log_in(member, "joe");
    let watch = Request::Watch(WatchRequest {
        key: b"a",
        range_end: b"c",
        ..WatchRequest::default()
    });
    assert_eq!(joe.ask(&watch), Ok(WatchResponse::Created));
    root.put(b"a", 0).unwrap();
    assert!(matches!(joe.answer(), Ok(WatchResponse::Events(_))));
    // Other permission changes do not affect the watch.
    root.change(grant(Access::Read, b"x", b""));
    root.put(b"b", 0).unwrap();
    assert!(matches!(joe.answer(), Ok(WatchResponse::Events(_))));
    root.change(AuthChange::RevokeRole {
        user: "joe".to_owned(),
        role: "r".to_owned(),
    });
    root.put(b"a", 0).unwrap();
    let Ok(WatchResponse::Canceled(error)) = joe.answer() else {
        panic!("an event followed the revocation");
    };
    assert_eq!(error.api(), Some(ApiError::PermissionDenied));
}

#[test]
fn a_password_change_invalidates_all_sessions() {
    let cluster = Cluster::start(1, &FLAGS);
    let member = &cluster.members[0];
    let mut root = enable(member);
    root.change(grant(Access::ReadWrite, b"a", b""));
    let mut joe = User::nobody(member);
    let token = joe.authenticate("joe", &password_of("joe")).unwrap();
    let by_token = Request::Authenticate(AuthenticateRequest {
        token,
        ..AuthenticateRequest::default()
    });
    let mut second = User::nobody(member);
    second.ask::<AuthenticateResponse>(&by_token).unwrap();
    second.put(b"a", 0).unwrap();
    root.change(AuthChange::ChangePassword {
        name: "joe".to_owned(),
        password: "new".to_owned(),
    });
    for user in [&mut joe, &mut second] {
        let refused = user.put(b"a", 0).unwrap_err();
        assert_eq!(refused.api(), Some(ApiError::InvalidAuthToken));
        let refused = user.ask::<AuthenticateResponse>(&by_token).unwrap_err();
        assert_eq!(refused.api(), Some(ApiError::InvalidAuthToken));
        let refused = user.authenticate("joe", &password_of("joe")).unwrap_err();
        assert_eq!(refused.api(), Some(ApiError::AuthFailed));
        user.authenticate("joe", "new").unwrap();
        user.put(b"a", 0).unwrap();
    }
}

/// The second member gets the store as a snapshot, because the first has removed the beginning of
/// its log.
#[test]
fn users_survive_restarts_and_snapshots() {
    let flags = [
        &FLAGS[..],
        &["--snapshot-count", "10", "--snapshot-catchup-entries", "1"],
    ];
    let mut cluster = Cluster::found(1, 2, &flags.concat());
    let mut root = enable(&cluster.members[0]);
    root.change(grant(Access::ReadWrite, b"a", b""));
    for _ in 0..50 {
        root.put(b"z", 0).unwrap();
    }
    cluster.members[0].kill();
    cluster.spawn(0);
    cluster.wait_healthy();

    let mut root = User::log_in(&cluster.members[0], "root");
    let first = cluster.members[0].peer_url();
    let second = cluster.members[1].peer_url();
    let add = varve_protocol::MemberAddRequest {
        peer_urls: vec![second.clone()],
        is_learner: false,
    };
    let added = root.ask::<varve_protocol::MemberAddResponse>(&Request::MemberAdd(add));
    added.unwrap();
    cluster.members[1].joins = Some(format!("n1={first},n2={second}"));
    cluster.spawn(1);
    cluster.wait_healthy();
    for member in &cluster.members {
        wait_until("the member answers clients", || {
            User::nobody(member)
                .authenticate("joe", &password_of("joe"))
                .is_ok()
        });
        let mut joe = User::log_in(member, "joe");
        joe.put(b"a", 0).unwrap();
        let refused = joe.put(b"b", 0).unwrap_err();
        assert_eq!(refused.api(), Some(ApiError::PermissionDenied));
    }
}
