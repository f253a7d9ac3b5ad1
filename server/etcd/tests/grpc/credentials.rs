//! Tests each combination of a kind of credential, a way to revoke it, a frontend, and a member
//! that leads, lags, is partitioned or has just started.

use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::time::{sleep, timeout};
use varve_client::Client;
use varve_etcd_api::MemberListRequest;
use varve_types::{Access, AuthChange, Permission};

use crate::client::Grpc;
use crate::common::certificates::{Authority, flags};
use crate::common::http::send;
use crate::common::{Cluster, PATIENCE, free_port, put, wait_until};
use crate::frontends::{Credential, FRONTENDS, Frontend, KEY, LATER, Operation, Visitor};
use crate::network::Network;

/// Flags with which all frontends have the same keys, and a briefly partitioned member keeps its leader.
const FLAGS: [&str; 4] = [
    "--bcrypt-cost=4",
    "--experimental-enable-v2v3=/",
    "--election-timeout=10000",
    "--heartbeat-interval=500",
];
const CUT_TIME: Duration = Duration::from_millis(300);
const OPERATIONS: [Operation; 3] = [Operation::Write, Operation::Read, Operation::LocalRead];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Ending {
    NewPassword,
    NewPasswordOfRoot,
    DisabledAndEnabled,
    /// The user is replaced by a new user with the same name, another password and no role.
    UserReplaced,
    RoleRevoked,
}

/// The state of a member that has missed the revocation of a credential. It is cut off for a
/// moment, and then catches up.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Behind {
    Lagging,
    JustStarted,
}

impl Ending {
    const ALL: [Self; 5] = [
        Self::NewPassword,
        Self::NewPasswordOfRoot,
        Self::DisabledAndEnabled,
        Self::UserReplaced,
        Self::RoleRevoked,
    ];

    fn keeps_rights(self) -> bool {
        !matches!(self, Self::UserReplaced | Self::RoleRevoked)
    }

    fn spares(self, credential: &Credential) -> bool {
        match credential {
            Credential::Token(_) => false,
            Credential::Password(..) => self.keeps_rights() && self != Self::NewPassword,
            Credential::Certificate(_) => self.keeps_rights(),
        }
    }

    /// Returns the changes, and the user's password after them.
    fn changes(self, user: &str) -> (Vec<AuthChange>, &'static str) {
        let name = user.to_owned();
        let password = "second".to_owned();
        match self {
            Self::NewPassword => (
                vec![AuthChange::ChangePassword { name, password }],
                "second",
            ),
            Self::NewPasswordOfRoot => {
                let name = "root".to_owned();
                let password = "first".to_owned();
                (vec![AuthChange::ChangePassword { name, password }], "first")
            }
            Self::DisabledAndEnabled => (vec![AuthChange::Disable, enable()], "first"),
            Self::UserReplaced => {
                let removal = AuthChange::DeleteUser { name: name.clone() };
                (
                    vec![removal, AuthChange::AddUser { name, password }],
                    "second",
                )
            }
            Self::RoleRevoked => {
                let role = "shop".to_owned();
                (vec![AuthChange::RevokeRole { user: name, role }], "first")
            }
        }
    }
}

/// Returns whether a lagging member authorizes this request with its local permissions, even if
/// they are stale.
fn goes_by_old_rights(visitor: &Visitor, operation: Operation) -> bool {
    let is_password = matches!(visitor.credential, Credential::Password(..));
    operation == Operation::LocalRead && (!is_password || visitor.frontend == Frontend::V2)
}

fn enable() -> AuthChange {
    AuthChange::Enable { secret: Vec::new() }
}

fn new_user(name: &str, role: &str) -> Vec<AuthChange> {
    let user = name.to_owned();
    let role = role.to_owned();
    let name = user.clone();
    let password = "first".to_owned();
    vec![
        AuthChange::AddUser { name, password },
        AuthChange::GrantRole { user, role },
    ]
}

async fn change(client: &Client, changes: Vec<AuthChange>) {
    for change in changes {
        client.change_auth(change).await.unwrap();
    }
}

async fn token(client: &Client, name: &str, password: &str) -> String {
    let login = client.authenticate(name, password).await;
    login.unwrap().body.token
}

fn as_root(address: String) -> Client {
    let visitor = Visitor {
        frontend: Frontend::Binary,
        credential: Credential::Password("root".to_owned(), "first".to_owned()),
        address,
    };
    visitor.client()
}

/// Three members with authentication enabled, each with a TLS port.
struct Table {
    network: Network,
    authority: Authority,
    tls_ports: [u16; 3],
}

impl Table {
    async fn start(token_flag: &str) -> Self {
        let mut cluster = Cluster::prepare(3, &[&FLAGS[..], &[token_flag]].concat());
        let authority = Authority::new(cluster.path(), "ca");
        let files = authority.certify("member", &["127.0.0.1"]);
        cluster.flags.extend(flags("", &files));
        let tls_ports = [(); 3].map(|()| free_port());
        for (member, port) in cluster.members.iter_mut().zip(tls_ports) {
            let urls = format!("http://{},https://127.0.0.1:{port}", member.endpoint());
            member.extra.push(format!("--listen-client-urls={urls}"));
        }
        let network = Network::of(cluster).await;
        let name = "shop".to_owned();
        let role = "shop".to_owned();
        let permission = Permission {
            access: Access::ReadWrite,
            key: b"/".to_vec(),
            range_end: b"0".to_vec(),
        };
        let mut changes = new_user("root", "root");
        changes.push(AuthChange::AddRole { name });
        changes.extend([AuthChange::GrantPermission { role, permission }, enable()]);
        change(&network.cluster.client(), changes).await;
        Self {
            network,
            authority,
            tls_ports,
        }
    }

    /// Enables authentication anew through `/v2`, which admits the user `guest`.
    async fn admit_guests(&self) {
        let leader = self.network.member(self.network.leader);
        change(&as_root(leader.endpoint()), vec![AuthChange::Disable]).await;
        let enabled = send(leader.client_port, "PUT", "/v2/auth/enable", "");
        assert_eq!(enabled.status, 200);
    }

    fn visitors(&self, member: usize, credentials: &[Credential]) -> Vec<Visitor> {
        let visitor = |frontend, credential: &Credential| Visitor {
            frontend,
            address: match credential {
                Credential::Certificate(_) => format!("127.0.0.1:{}", self.tls_ports[member]),
                _ => self.network.member(member).endpoint(),
            },
            credential: credential.clone(),
        };
        let of_each = |credential| FRONTENDS.map(|frontend| visitor(frontend, credential));
        credentials.iter().flat_map(of_each).collect()
    }

    /// Revokes the credentials of a new user without a follower noticing, and tries them at that
    /// follower and at the leader.
    async fn check(&mut self, ending: Ending, state: Behind) {
        let leader = self.network.leader;
        let behind = self.network.followers[0];
        let root = as_root(self.network.member(leader).endpoint());
        let user = format!("{ending:?}{state:?}");
        change(&root, new_user(&user, "shop")).await;
        put(&root, KEY, "early").await.unwrap();
        let old = [
            Credential::Password(user.clone(), "first".to_owned()),
            Credential::Token(token(&root, &user, "first").await),
            Credential::Certificate(self.authority.certify(&user, &[])),
        ];
        let mut watching = self.visitors(leader, &old);
        if state == Behind::Lagging {
            watching.extend(self.visitors(behind, &old));
        } else {
            self.network.cluster.members[behind].kill();
        }
        let mut watches = Vec::new();
        for visitor in &watching {
            assert!(visitor.may(Operation::Read).await, "{visitor:?}");
            watches.push(visitor.watch().await);
        }

        self.network.set_isolated(behind, true);
        let (changes, password) = ending.changes(&user);
        change(&root, changes).await;
        put(&root, KEY, LATER).await.unwrap();
        let fresh = [Credential::Token(token(&root, &user, password).await)];
        if state == Behind::JustStarted {
            self.network.spawn(behind);
            let member = self.network.member(behind);
            wait_until("it listens", || member.get("/version").0.contains("200"));
        }
        for member in [leader, behind] {
            let old = self.visitors(member, &old).into_iter();
            let old = old.map(|it| (ending.spares(&it.credential), false, it));
            let fresh = self.visitors(member, &fresh).into_iter();
            let fresh = fresh.map(|it| (ending.keeps_rights(), true, it));
            let state = (member == behind).then_some(state);
            self.visit(state, old.chain(fresh).collect(), &user).await;
        }
        for (visitor, watch) in watching.iter().zip(watches) {
            let has_event = timeout(PATIENCE, watch).await;
            let expected = ending.spares(&visitor.credential);
            assert_eq!(has_event, Ok(expected), "{user}: watch of {visitor:?}");
        }
    }

    /// Tries each operation with each client. Each tuple of `visitors` holds the expected result,
    /// whether the token is newer than the revocation, and the client. If `state` is set, the
    /// member starts out partitioned, and is reconnected during the requests.
    async fn visit(&self, state: Option<Behind>, visitors: Vec<(bool, bool, Visitor)>, case: &str) {
        let mut trials = Vec::new();
        for (expected, is_fresh, visitor) in &visitors {
            for operation in OPERATIONS {
                let is_local = !is_fresh && goes_by_old_rights(visitor, operation);
                if is_local && state == Some(Behind::Lagging) {
                    assert!(visitor.may(operation).await, "{case}: {visitor:?}");
                } else {
                    trials.push((visitor, operation, *expected));
                }
            }
        }
        let is_cut = &Cell::new(state.is_some());
        let trials = trials
            .into_iter()
            .map(async |(visitor, operation, expected)| {
                let mut succeeds = visitor.may(operation).await;
                let trial = format!("{case} at {state:?}: {operation:?} of {visitor:?}");
                assert!(!(succeeds && is_cut.get()), "{trial} needs no leader");
                // Retry once the cluster is healthy, because a member that has just started waits
                // for its leader only briefly.
                if expected && !succeeds && state == Some(Behind::JustStarted) {
                    self.network.cluster.wait_healthy();
                    succeeds = visitor.may(operation).await;
                }
                assert_eq!(succeeds, expected, "{trial}");
            });
        let release = async {
            if state.is_some() {
                self.release_soon().await;
                is_cut.set(false);
            }
        };
        join(release, join_all(trials)).await;
    }

    async fn release_soon(&self) {
        sleep(CUT_TIME).await;
        self.network.set_isolated(self.network.followers[0], false);
    }
}

async fn check_all(token_flag: &str) {
    let mut table = Table::start(token_flag).await;
    for ending in Ending::ALL {
        for state in [Behind::Lagging, Behind::JustStarted] {
            table.check(ending, state).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn with_simple_tokens_revoked_credentials_are_rejected_and_valid_ones_work() {
    check_all("--auth-token=simple").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn with_json_web_tokens_revoked_credentials_are_rejected_and_valid_ones_work() {
    let folder = tempfile::tempdir().unwrap();
    let key = folder.path().join("key");
    let random: String = (0..8)
        .map(|_| format!("{:x}", RandomState::new().hash_one(0)))
        .collect();
    std::fs::write(&key, random).unwrap();
    check_all(&format!(
        "--auth-token=jwt,sign-method=HS256,priv-key={}",
        key.display()
    ))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_has_not_yet_enabled_auth_accepts_a_new_token_in_a_member_list_call() {
    let network = Network::start(&FLAGS).await;
    let behind = network.followers[0];
    let client = network.member(network.leader).client();
    network.set_isolated(behind, true);
    change(&client, [new_user("root", "root"), vec![enable()]].concat()).await;
    let grpc = Grpc::to(network.member(behind)).await;
    let grpc = grpc.with("token", &token(&client, "root", "first").await);
    let list = MemberListRequest { linearizable: true };
    let release = async {
        sleep(CUT_TIME).await;
        network.set_isolated(behind, false);
    };
    assert_eq!(
        join(grpc.call("Cluster/MemberList", list), release).await.0,
        Ok(())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_member_accepts_valid_passwords_and_certificates() {
    let table = Table::start("--auth-token=simple").await;
    let network = &table.network;
    let behind = network.followers[0];
    let root = as_root(network.member(network.leader).endpoint());
    let guest = AuthChange::AddUser {
        name: "guest".to_owned(),
        password: String::new(),
    };
    change(&root, [new_user("joe", "shop"), vec![guest]].concat()).await;
    table.admit_guests().await;
    let password = [Credential::Password("joe".to_owned(), "first".to_owned())];
    let certificate = [Credential::Certificate(table.authority.certify("ann", &[]))];
    let same_password = AuthChange::ChangePassword {
        name: "joe".to_owned(),
        password: "first".to_owned(),
    };
    assert!(
        table.visitors(behind, &password)[0]
            .may(Operation::Write)
            .await
    );
    for (changes, credential) in [
        (new_user("ann", "shop"), &certificate),
        (vec![same_password], &password),
        (vec![AuthChange::Disable], &password),
    ] {
        network.set_isolated(behind, true);
        change(&root, changes.clone()).await;
        let visitors = table.visitors(behind, credential);
        let writes = join_all(visitors.iter().map(|it| it.may(Operation::Write)));
        assert_eq!(
            join(writes, table.release_soon()).await.0,
            [true; 5],
            "{changes:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_that_names_an_unknown_user_gets_guest_permissions_only_in_the_v2_api() {
    let table = Table::start("--auth-token=simple").await;
    let leader = table.network.leader;
    let mut guest = new_user("guest", "shop");
    guest[0] = AuthChange::AddUser {
        name: "guest".to_owned(),
        password: String::new(),
    };
    change(&as_root(table.network.member(leader).endpoint()), guest).await;
    table.admit_guests().await;
    let certificate = Credential::Certificate(table.authority.certify("nobody", &[]));
    for visitor in table.visitors(leader, &[certificate]) {
        assert_eq!(
            visitor.may(Operation::Write).await,
            visitor.frontend == Frontend::V2,
            "{visitor:?}"
        );
    }
}
