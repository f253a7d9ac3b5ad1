//! Users and roles. etcd and Varve both store the bcrypt hashes of passwords, so these stay valid.

use prost::Message;
use ring::digest::{Context, SHA512};
use ring::rand::{SecureRandom, SystemRandom};
use varve_raft::Auth;
use varve_types::{ApiError, AuthChange};

use crate::bbolt::Database;
use crate::error::{MigrateError, Result};
use crate::etcd::bucket;
use crate::etcd::messages::{Role, User};

/// Returns users and roles, or `None` if there are none. `is_single` says that the new cluster
/// begins with one member.
pub(super) fn read(
    database: &Database,
    is_single: bool,
    notes: &mut Vec<String>,
) -> Result<Option<Auth>> {
    let users: Vec<User> = decode(database, bucket::USERS)?;
    let roles: Vec<Role> = decode(database, bucket::ROLES)?;
    if users.is_empty() && roles.is_empty() {
        return Ok(None);
    }
    let mut auth = Auth::default();
    let mut change = |change: AuthChange, what: &str| {
        if let Err(error) = auth.change(&change) {
            notes.push(format!("{what} is left out: {error}"));
        }
    };
    for role in &roles {
        let name = String::from_utf8_lossy(&role.name).into_owned();
        change(AuthChange::AddRole { name: name.clone() }, &name);
        for permission in &role.permissions {
            let permission = permission.request();
            let permission = permission.ok_or_else(|| database.damaged("an unknown permission"))?;
            let what = format!("role {name}: a permission");
            let role = name.clone();
            change(AuthChange::GrantPermission { role, permission }, &what);
        }
    }
    for user in &users {
        let name = String::from_utf8_lossy(&user.name).into_owned();
        let password = String::from_utf8_lossy(&user.password).into_owned();
        let add = AuthChange::AddUser {
            name: name.clone(),
            password,
        };
        change(add, &name);
        for role in &user.roles {
            let what = format!("user {name}: role {role}");
            let user = name.clone();
            let role = role.clone();
            change(AuthChange::GrantRole { user, role }, &what);
        }
    }
    if enabled_at(database)?.is_some() {
        let secret = token_key(&users, is_single)?;
        auth.change(&AuthChange::Enable { secret })
            .map_err(|error: ApiError| database.damaged(format!("users: {error}")))?;
    }
    Ok(Some(auth))
}

/// Returns the revision of users and roles if they are checked.
pub(super) fn enabled_at(database: &Database) -> Result<Option<u64>> {
    let flags = database.entries(bucket::AUTH)?;
    let flag = |name: &[u8]| {
        let mut flags = flags.iter();
        flags.find_map(|(key, value)| (key == name).then_some(&value[..]))
    };
    let revision = flag(bucket::AUTH_REVISION).and_then(|value| value.try_into().ok());
    let is_enabled = flag(bucket::IS_AUTH_ENABLED) == Some(&[1]);
    Ok(is_enabled.then(|| revision.map_or(0, u64::from_be_bytes)))
}

fn decode<T: Message + Default>(database: &Database, name: &[u8]) -> Result<Vec<T>> {
    let entries = database.entries(name)?;
    let decoded = entries.iter().map(|(_, value)| T::decode(&value[..]));
    let decoded = decoded.collect::<Result<_, _>>();
    decoded.map_err(|error| database.damaged(format!("a user or role: {error}")))
}

/// Returns the key that signs tokens. All members of the new cluster need the same one, but each is imported on
/// its own. So for several the key comes from the password hashes. Its length makes it [weak](Auth::has_weak_key),
/// and the first leader replaces it.
fn token_key(users: &[User], is_single: bool) -> Result<Vec<u8>> {
    let mut key = vec![0; Auth::KEY_BYTES];
    if is_single && SystemRandom::new().fill(&mut key).is_ok() {
        return Ok(key);
    }
    if users.iter().all(|user| user.password.is_empty()) {
        return Err(MigrateError::Refused(
            "no user has a password, so the members could not agree on a key for tokens: import a \
             single member, and add the others to it with `varvectl member add`"
                .to_owned(),
        ));
    }
    let mut context = Context::new(&SHA512);
    for user in users {
        context.update(&user.name);
        context.update(&user.password);
    }
    Ok(context.finish().as_ref().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_random_or_due_to_be_replaced() {
        let users = [User {
            password: "hash".into(),
            ..User::default()
        }];
        let key = |is_single| token_key(&users, is_single).unwrap();
        assert_ne!(key(true), key(true));
        assert_eq!(key(false), key(false));
        assert_ne!(key(false).len(), Auth::KEY_BYTES);
    }
}
