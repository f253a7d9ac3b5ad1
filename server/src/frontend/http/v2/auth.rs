//! `/v2/auth`: the users and roles of the v3 API, presented in the form of the v2 API.
//!
//! | in `/v2` | in the other API |
//! |---|---|
//! | the pattern `/a*` | the keys that start with `PREFIX/a` |
//! | the pattern `/a` | the key `PREFIX/a`, and those that start with `PREFIX/a/` |
//! | the role `guest` | the roles of the user `guest`, if `/v2` has enabled authentication |

use std::collections::BTreeMap;

use hyper::{Method, Request, StatusCode};
use serde::{Deserialize, Serialize};
use varve_protocol::{Empty, WireError};
use varve_raft::{Auth, GUEST, ROOT};
use varve_types::{Access, ApiError, AuthChange, KeyRange, Permission};

use super::node::below;
use super::prefix::Prefix;
use super::request::or_default;
use super::response::{json_reply, message, refused};
use crate::frontend::http::body::Incoming;
use crate::frontend::http::request;
use crate::frontend::http::response::{JSON, Reply, not_found, ok, wrong_method};
use crate::service::{Gate, Guarded, Service};

/// Largest body of a request.
const MAX_BODY_BYTES: usize = 1 << 20;
/// Estimated memory in bytes of a role or a pattern in a reply, in addition to its text.
const PATTERN_BYTES: usize = 64;

/// The HTTP status and message of a rejected request.
type Refusal = (StatusCode, String);
type AuthResult<T = Reply> = Result<T, Refusal>;

/// The users and roles, and the prefix of the keys that the patterns of `/v2` name.
#[derive(Clone, Copy)]
struct Accounts<'a> {
    auth: &'a Auth,
    prefix: &'a Prefix,
}

/// Key patterns. A trailing `*` matches any suffix.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Patterns {
    read: Option<Vec<String>>,
    write: Option<Vec<String>>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Permissions {
    #[serde(deserialize_with = "or_default")]
    kv: Patterns,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct RoleText {
    #[serde(deserialize_with = "or_default")]
    role: String,
    #[serde(deserialize_with = "or_default")]
    permissions: Permissions,
    #[serde(skip_serializing, deserialize_with = "or_default")]
    grant: Permissions,
    #[serde(skip_serializing, deserialize_with = "or_default")]
    revoke: Permissions,
}

#[derive(Debug, Default, Deserialize)]
struct UserText {
    user: Option<String>,
    password: Option<String>,
    roles: Option<Vec<String>>,
    grant: Option<Vec<String>>,
    revoke: Option<Vec<String>>,
}

/// A user with its roles, as a reply shows it.
#[derive(Serialize)]
struct Shown<'a> {
    user: &'a str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    roles: Vec<RoleText>,
}

/// The reply to a request that adds or changes a user: its name and the names of its roles.
#[derive(Serialize)]
struct WrittenUser<'a> {
    user: &'a str,
    roles: Option<Vec<&'a String>>,
}

/// Returns the user for a request without credentials, if guests have access.
pub(crate) fn guest(service: &Service) -> Option<&'static str> {
    let auth = service.node.enabled_auth()?;
    auth.allows_guests().then_some(GUEST)
}

/// Answers a request. `path` is the part after `/v2/auth/`.
pub(super) async fn answer(gate: &Gate, path: &str, request: Request<Incoming>) -> Reply {
    let needed = match (request.method(), path) {
        // Clients query whether authentication is enabled before they log in.
        (&Method::GET, "enable") => varve_protocol::Request::Ping(Empty),
        // All other requests need the same permissions.
        _ => varve_protocol::Request::UserList(Empty),
    };
    let service = match gate.admit_like(&needed).await {
        Ok(service) => service,
        Err(error) => return refused(&error),
    };
    let method = request.method().clone();
    let parts: Vec<_> = path.trim_end_matches('/').split('/').collect();
    let is_list = matches!(parts[..], ["users" | "roles"]);
    match method {
        Method::GET => {}
        Method::PUT | Method::DELETE if !is_list => {}
        _ if is_list => return wrong_method("GET"),
        _ => return wrong_method("GET, PUT, DELETE"),
    }
    let body = match request::read_short(service, request, MAX_BODY_BYTES).await {
        Ok(body) => body,
        Err(error) => return message(StatusCode::BAD_REQUEST, &error.to_string()),
    };
    if let Err(error) = service.confirm_rights().await {
        return refused(&error);
    }
    let prefix = match Prefix::of(service).await {
        Ok(prefix) => prefix,
        Err(error) => return refused(&error),
    };
    let auth = service.node.auth();
    let known = Accounts {
        auth: &auth,
        prefix: &prefix,
    };
    // Check again, because this member's users and roles may have been stale at the first check.
    if let Err(error) = service.check_now(&|check| needed.needs(check)) {
        return refused(&error);
    }
    let answered = match (&method, &parts[..]) {
        (_, ["enable"]) => switch(service, known, &method).await,
        (_, ["users"]) => list_users(known, service.memory.reply_bytes),
        (_, ["roles"]) => Ok(json_reply(&BTreeMap::from([("roles", roles(known))]))),
        (&Method::GET, ["users", name]) => user(known, name).map(|user| json_reply(&user)),
        (&Method::GET, ["roles", name]) => role(known, name).map(|role| json_reply(&role)),
        (&Method::PUT, ["users", name]) => put_user(service, &auth, name, &body).await,
        (&Method::PUT, ["roles", name]) => put_role(service, known, name, &body).await,
        (_, [kind @ ("users" | "roles"), name]) => {
            let name = (*name).to_owned();
            let deletion = match *kind {
                "users" => AuthChange::DeleteUser { name },
                _ => AuthChange::DeleteRole { name },
            };
            change(service, deletion).await.map(|()| ok(JSON, ""))
        }
        _ => Ok(not_found()),
    };
    answered.unwrap_or_else(|(status, text)| message(status, &text))
}

async fn change(service: &Guarded, change: AuthChange) -> AuthResult<()> {
    let name = match &change {
        AuthChange::AddUser { name, .. }
        | AuthChange::DeleteUser { name }
        | AuthChange::AddRole { name }
        | AuthChange::DeleteRole { name }
        | AuthChange::GrantRole { role: name, .. } => name.clone(),
        _ => String::new(),
    };
    let changed = service.change_auth(change).await;
    changed.map(drop).map_err(|error| refusal(&error, &name))
}

fn refusal(error: &WireError, name: &str) -> Refusal {
    match error.api() {
        Some(ApiError::UserNotFound) => missing("User", name),
        Some(ApiError::RoleNotFound) => missing("Role", name),
        Some(ApiError::UserExists) => exists("User", name),
        Some(ApiError::RoleExists) => exists("Role", name),
        Some(ApiError::InvalidAuthManagement) => {
            let text = format!("auth: Cannot delete {name} while auth is enabled.");
            (StatusCode::FORBIDDEN, text)
        }
        _ => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

fn missing(kind: &str, name: &str) -> Refusal {
    let text = format!("auth: {kind} {name} does not exist.");
    (StatusCode::NOT_FOUND, text)
}

fn exists(kind: &str, name: &str) -> Refusal {
    let text = format!("auth: {kind} {name} already exists.");
    (StatusCode::CONFLICT, text)
}

/// Reports whether authentication is enabled, or enables or disables it.
async fn switch(service: &Guarded, known: Accounts<'_>, method: &Method) -> AuthResult {
    let auth = known.auth;
    let refuse = |text: &str| Err((StatusCode::CONFLICT, format!("auth: {text}")));
    match (method, auth.is_enabled()) {
        (&Method::GET, enabled) => return Ok(json_reply(&BTreeMap::from([("enabled", enabled)]))),
        (&Method::PUT, true) => return refuse("already enabled"),
        (&Method::PUT, false) if auth.user(ROOT).is_none() => {
            return refuse("No root user available, please create one");
        }
        (&Method::PUT, false) => {
            if auth.role(GUEST).is_none() && auth.user(GUEST).is_none() {
                // As in etcd, guests may use all keys until an operator changes the role `guest`.
                add_role(service, known.prefix, GUEST, &everything()).await?;
                add_user(service, GUEST, String::new(), &[GUEST.to_owned()]).await?;
            }
            let user = ROOT.to_owned();
            let role = ROOT.to_owned();
            change(service, AuthChange::GrantRole { user, role }).await?;
            let enabled = service.enable_auth_with_guests().await;
            enabled.map_err(|error| refusal(&error, ""))?;
        }
        (_, false) => return refuse("already disabled"),
        (_, true) => change(service, AuthChange::Disable).await?,
    }
    Ok(ok(JSON, ""))
}

/// Lists all users with the permissions of their roles. Fails if that would take over `max_bytes` of
/// memory, because the reply repeats a role for each of its users.
fn list_users(known: Accounts<'_>, max_bytes: usize) -> AuthResult {
    let auth = known.auth;
    let size = |name| {
        let permissions = auth.role(name).into_iter().flatten();
        let sizes = permissions.map(|permission| PATTERN_BYTES + permission.key.len());
        (name, PATTERN_BYTES + name.len() + sizes.sum::<usize>())
    };
    let sizes: BTreeMap<_, _> = auth.roles().map(size).collect();
    let users = auth.users().filter_map(|name| auth.user(name));
    let granted = users.flat_map(|user| &user.roles);
    if granted
        .filter_map(|role| sizes.get(role.as_str()))
        .sum::<usize>()
        > max_bytes
    {
        let text = "auth: The permissions of all users are too large for one reply. \
                    Use `varvectl user list`, and ask for each user.";
        return Err((StatusCode::BAD_REQUEST, text.to_owned()));
    }
    let users: Vec<_> = auth
        .users()
        .filter_map(|name| user(known, name).ok())
        .collect();
    // As in etcd, an empty list is `null`.
    let users = Some(users).filter(|users| !users.is_empty());
    Ok(json_reply(&BTreeMap::from([("users", users)])))
}

fn roles(known: Accounts<'_>) -> Vec<RoleText> {
    let roles = known
        .auth
        .roles()
        .filter(|name| *name != ROOT)
        .chain([ROOT]);
    let mut roles: Vec<_> = roles.filter_map(|name| role(known, name).ok()).collect();
    roles.sort_by(|a, b| a.role.cmp(&b.role));
    roles
}

fn user<'a>(known: Accounts<'a>, name: &'a str) -> Result<Shown<'a>, Refusal> {
    let user = known.auth.user(name).ok_or_else(|| missing("User", name))?;
    let roles = user.roles.iter().filter_map(|name| role(known, name).ok());
    let roles = roles.collect();
    Ok(Shown { user: name, roles })
}

fn role(known: Accounts<'_>, name: &str) -> Result<RoleText, Refusal> {
    let kv = match known.auth.role(name) {
        _ if name == ROOT => everything(),
        Some(role) => patterns(&accesses(known.prefix, role)),
        None => return Err(missing("Role", name)),
    };
    Ok(RoleText {
        role: name.to_owned(),
        permissions: Permissions { kv },
        ..RoleText::default()
    })
}

fn parse<'b, T: Deserialize<'b>>(body: &'b [u8]) -> Result<T, Refusal> {
    let invalid = |_| {
        let text = "Invalid JSON in request body.".to_owned();
        (StatusCode::BAD_REQUEST, text)
    };
    serde_json::from_slice(body).map_err(invalid)
}

async fn add_user(
    service: &Guarded,
    name: &str,
    password: String,
    roles: &[String],
) -> AuthResult<()> {
    let user = name;
    let name = name.to_owned();
    change(service, AuthChange::AddUser { name, password }).await?;
    for role in roles {
        let user = user.to_owned();
        let role = role.clone();
        change(service, AuthChange::GrantRole { user, role }).await?;
    }
    Ok(())
}

/// Adds a user, or changes its password or roles.
async fn put_user(service: &Guarded, auth: &Auth, name: &str, body: &[u8]) -> AuthResult {
    let text: UserText = parse(body)?;
    let bad = |text: &str| Err((StatusCode::BAD_REQUEST, text.to_owned()));
    if text.user.as_deref() != Some(name) {
        return bad("User JSON name does not match the name in the URL");
    }
    let password = text.password.unwrap_or_default();
    let lacks_roles = text.roles.is_none();
    let [mut roles, grant, revoke] =
        [text.roles, text.grant, text.revoke].map(Option::unwrap_or_default);
    let is_update = !grant.is_empty() || !revoke.is_empty();
    if is_update && !roles.is_empty() {
        return bad("User JSON contains both roles and grant/revoke");
    }
    let is_new = auth.user(name).is_none();
    if is_new && is_update {
        return Err(missing("User", name));
    }
    if is_new {
        if password.is_empty() && name != GUEST {
            return bad(&format!(
                "auth: Cannot create user {name} with an empty password"
            ));
        }
        if name == ROOT && !roles.iter().any(|role| role == ROOT) {
            roles.push(ROOT.to_owned());
        }
        add_user(service, name, password, &roles).await?;
    } else {
        if !roles.is_empty() {
            return Err(exists("User", name));
        } else if password.is_empty() && !is_update {
            return bad("auth: User not updated. Use grant/revoke/password to update the user.");
        }
        let user = name.to_owned();
        if !password.is_empty() {
            let name = user.clone();
            change(service, AuthChange::ChangePassword { name, password }).await?;
        }
        for role in grant {
            let user = user.clone();
            change(service, AuthChange::GrantRole { user, role }).await?;
        }
        for role in revoke {
            let user = user.clone();
            change(service, AuthChange::RevokeRole { user, role }).await?;
        }
    }
    let auth = service.node.auth();
    let user = auth.user(name).ok_or_else(|| missing("User", name))?;
    let is_null = is_new && lacks_roles && user.roles.is_empty();
    let roles = (!is_null).then(|| user.roles.iter().collect());
    let mut answer = json_reply(&WrittenUser { user: name, roles });
    if is_new {
        *answer.status_mut() = StatusCode::CREATED;
    }
    Ok(answer)
}

async fn add_role(service: &Guarded, prefix: &Prefix, name: &str, kv: &Patterns) -> AuthResult<()> {
    change(service, AuthChange::AddRole { name: name.into() }).await?;
    let mut after = Accesses::new();
    apply(&mut after, kv, |access, given| access | given);
    set(service, prefix, name, &Accesses::new(), after).await
}

/// Adds a role, or changes its permissions.
async fn put_role(service: &Guarded, known: Accounts<'_>, name: &str, body: &[u8]) -> AuthResult {
    let Accounts { auth, prefix } = known;
    let text: RoleText = parse(body)?;
    let bad = |text: &str| Err((StatusCode::BAD_REQUEST, text.to_owned()));
    if text.role != name {
        return bad("Role JSON name does not match the name in the URL");
    }
    if name == ROOT {
        let text = "auth: Cannot modify role root: is root role.".to_owned();
        return Err((StatusCode::FORBIDDEN, text));
    }
    let is_empty =
        |Permissions { kv }: &Permissions| kv.read.iter().chain(&kv.write).all(Vec::is_empty);
    let is_new = is_empty(&text.grant) && is_empty(&text.revoke);
    if is_new {
        add_role(service, prefix, name, &text.permissions.kv).await?;
    } else {
        if !is_empty(&text.permissions) {
            return bad("Role JSON contains both permissions and grant/revoke");
        }
        let before = accesses(
            prefix,
            auth.role(name).ok_or_else(|| missing("Role", name))?,
        );
        let mut after = before.clone();
        apply(&mut after, &text.grant.kv, |access, given| access | given);
        apply(&mut after, &text.revoke.kv, |access, given| access & !given);
        set(service, prefix, name, &before, after).await?;
    }
    let auth = &service.node.auth();
    let mut written = role(Accounts { auth, prefix }, name)?;
    if !is_new {
        return Ok(json_reply(&written));
    }
    // As in etcd, a list that the request lacks comes back as `null`.
    let Patterns { read, write } = &mut written.permissions.kv;
    read.take_if(|_| text.permissions.kv.read.is_none());
    write.take_if(|_| text.permissions.kv.write.is_none());
    let mut answer = json_reply(&written);
    *answer.status_mut() = StatusCode::CREATED;
    Ok(answer)
}

const READ: u8 = 1;
const WRITE: u8 = 2;

/// The access of a role to each range of paths: the sum of [`READ`] and [`WRITE`].
type Accesses = BTreeMap<(Vec<u8>, Vec<u8>), u8>;

/// Returns the permissions of a role that lie within `prefix`.
fn accesses(prefix: &Prefix, role: &[Permission]) -> Accesses {
    let one = |permission: &Permission| {
        let access = match permission.access {
            Access::Read => READ,
            Access::Write => WRITE,
            Access::ReadWrite => READ | WRITE,
        };
        Some((
            prefix.paths(&permission.key, &permission.range_end)?,
            access,
        ))
    };
    role.iter().filter_map(one).collect()
}

/// Updates a role's read and write access with `change`, for each key range that the patterns in
/// `kv` name.
fn apply(accesses: &mut Accesses, kv: &Patterns, change: fn(u8, u8) -> u8) {
    for (patterns, given) in [(&kv.read, READ), (&kv.write, WRITE)] {
        for range in patterns
            .iter()
            .flatten()
            .flat_map(|pattern| ranges(pattern))
        {
            let access = accesses.entry(range).or_default();
            *access = change(*access, given);
        }
    }
}

/// Returns the ranges of keys that a pattern stands for.
fn ranges(pattern: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
    match pattern.strip_suffix('*') {
        Some("") => vec![(vec![0], vec![0])],
        Some(prefix) => {
            let prefix = prefix.as_bytes();
            vec![(prefix.to_vec(), KeyRange::prefix_end(prefix))]
        }
        None => vec![(pattern.into(), Vec::new()), below(pattern.as_bytes())],
    }
}

/// Returns the patterns for these ranges. `/v2` cannot show ranges that are not prefixes.
fn patterns(accesses: &Accesses) -> Patterns {
    let with = |wanted: u8| {
        let is_wanted = |access: &u8| access & wanted != 0;
        let shown = accesses.iter().filter(|(_, access)| is_wanted(access));
        let shown = shown.filter_map(|((key, range_end), _)| {
            let text = String::from_utf8_lossy(key);
            if range_end.is_empty() {
                return Some(text.into_owned());
            }
            let file = key
                .strip_suffix(b"/")
                .map(|file| (file.to_vec(), Vec::new()));
            let is_below = file.is_some_and(|file| accesses.get(&file).is_some_and(is_wanted));
            match *range_end == KeyRange::prefix_end(key) {
                true if !is_below => Some(text.into_owned() + "*"),
                _ if (&key[..], &range_end[..]) == (b"\0", b"\0") => Some("*".to_owned()),
                _ => None,
            }
        });
        Some(shown.collect())
    };
    Patterns {
        read: with(READ),
        write: with(WRITE),
    }
}

/// Changes the permissions of a role from `before` to `after`.
async fn set(
    service: &Guarded,
    prefix: &Prefix,
    role: &str,
    before: &Accesses,
    after: Accesses,
) -> AuthResult<()> {
    for (range, access) in after {
        if before.get(&range).copied().unwrap_or_default() == access {
            continue;
        }
        let role = role.to_owned();
        let (key, range_end) = prefix.keys(&range.0, &range.1);
        let access = match access {
            0 => None,
            READ => Some(Access::Read),
            WRITE => Some(Access::Write),
            _ => Some(Access::ReadWrite),
        };
        let changed = match access {
            Some(access) => AuthChange::GrantPermission {
                role,
                permission: Permission {
                    access,
                    key,
                    range_end,
                },
            },
            None => AuthChange::RevokePermission {
                role,
                key,
                range_end,
            },
        };
        change(service, changed).await?;
    }
    Ok(())
}

fn everything() -> Patterns {
    let [read, write] = ["/*"; 2].map(|all| Some(vec![all.to_owned()]));
    Patterns { read, write }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v2_permission_patterns_survive_a_round_trip() {
        let texts = |texts: &[&str]| Some(texts.iter().map(|text| (*text).to_owned()).collect());
        let kv = Patterns {
            read: texts(&["*", "/a", "/b*", "/c/*"]),
            write: texts(&["/a"]),
        };
        let mut found = Accesses::new();
        apply(&mut found, &kv, |access, given| access | given);
        assert_eq!(patterns(&found), kv);
        apply(&mut found, &kv, |access, given| access & !given);
        assert!(found.values().all(|access| *access == 0));
    }
}
