//! Users and roles. etcd and Varve both store the bcrypt hashes of passwords, so these stay valid.

use prost::Message;
use ring::digest::{Context, SHA512};
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use varve_raft::{Auth, ROOT};
use varve_types::{ApiError, AuthChange};

use crate::bbolt::Database;
use crate::error::{MigrateError, Result};
use crate::etcd::bucket;
use crate::etcd::messages::{Role, User};

/// Users and roles as etcd stores them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EtcdAuth {
    pub(crate) is_enabled: bool,
    pub(crate) revision: u64,
    /// Each [`User`] in protobuf.
    users: Vec<Vec<u8>>,
    /// Each [`Role`] in protobuf.
    roles: Vec<Vec<u8>>,
}

impl EtcdAuth {
    pub(crate) fn read(database: &Database) -> Result<Self> {
        let values = |name| -> Result<_> {
            let entries = database.entries(name)?.into_iter();
            Ok(entries.map(|(_, value)| value).collect())
        };
        let revision = database.value(bucket::AUTH, bucket::AUTH_REVISION)?;
        let revision = revision.and_then(|value| value.try_into().ok());
        let revision = revision.map_or(0, u64::from_be_bytes);
        // Reject an auth revision so high that further changes could overflow it.
        if revision >= 1 << 62 {
            return Err(database.damaged("invalid revision of the users"));
        }
        Ok(Self {
            is_enabled: database.value(bucket::AUTH, bucket::IS_AUTH_ENABLED)? == Some(vec![1]),
            revision,
            users: values(bucket::USERS)?,
            roles: values(bucket::ROLES)?,
        })
    }

    /// Returns the revision of users and roles if authentication is enabled.
    pub(super) fn enabled_at(&self) -> Option<u64> {
        self.is_enabled.then_some(self.revision)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.users.is_empty() && self.roles.is_empty()
    }

    /// Returns whether a request of `sender` changes users or roles. A request without the required
    /// permission does not count, although etcd before 3.6 accepts it while the alarm CORRUPT is
    /// active.
    pub(crate) fn is_changed_by(&self, sender: &str, change: &AuthChange) -> Result<bool> {
        let mut auth = self.convert(false, &mut Vec::new())?;
        let is_root = auth.user(sender).is_some_and(|it| it.roles.contains(ROOT));
        let is_own = matches!(change, AuthChange::ChangePassword { name, .. } if name == sender);
        if self.is_enabled && !is_root && !is_own {
            return Ok(false);
        }
        let state = |auth: &Auth| (auth.is_enabled(), auth.revision());
        let before = state(&auth);
        Ok(auth.change(change).is_ok() && state(&auth) != before)
    }

    /// Converts users and roles to Varve's form. `is_single` means that the new cluster begins with
    /// one member.
    pub(crate) fn convert(&self, is_single: bool, notes: &mut Vec<String>) -> Result<Auth> {
        let users = decode(&self.users)?;
        let mut auth = add_all(&users, &decode(&self.roles)?, notes)?;
        if self.is_enabled {
            let secret = token_key(&users, is_single);
            let enabled = auth.change(&AuthChange::Enable { secret });
            enabled.map_err(|error: ApiError| invalid(&error.to_string()))?;
        }
        auth.continue_at(self.revision);
        Ok(auth)
    }
}

fn add_all(users: &[User], roles: &[Role], notes: &mut Vec<String>) -> Result<Auth> {
    let mut auth = Auth::default();
    let mut change = |change: AuthChange, what: &str| {
        if let Err(error) = auth.change(&change) {
            notes.push(format!("{what} is left out: {error}"));
        }
    };
    for role in roles {
        let name = String::from_utf8_lossy(&role.name).into_owned();
        change(AuthChange::AddRole { name: name.clone() }, &name);
        for permission in &role.permissions {
            let permission = permission.request();
            let permission = permission.ok_or_else(|| invalid("an unknown permission"))?;
            let what = format!("role {name}: a permission");
            let role = name.clone();
            change(AuthChange::GrantPermission { role, permission }, &what);
        }
    }
    for user in users {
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
    Ok(auth)
}

fn decode<T: Message + Default>(values: &[Vec<u8>]) -> Result<Vec<T>> {
    let decoded = values.iter().map(|value| T::decode(&value[..]));
    let decoded = decoded.collect::<Result<_, _>>();
    decoded.map_err(|error| invalid(&error.to_string()))
}

fn invalid(what: &str) -> MigrateError {
    MigrateError::Refused(format!(
        "the users and roles in etcd's database are damaged: {what}. Take another snapshot"
    ))
}

/// Returns the key that signs tokens. All members of the new cluster need the same key, but each is
/// imported separately. So with several members, the key is derived from the password hashes. A
/// derived key has a different length, which marks it as [weak](Auth::has_weak_key), and the first
/// leader replaces it.
fn token_key(users: &[User], is_single: bool) -> Vec<u8> {
    let mut key = vec![0; Auth::KEY_BYTES];
    if is_single && SystemRandom::new().fill(&mut key).is_ok() {
        return key;
    }
    let mut context = Context::new(&SHA512);
    for user in users {
        context.update(&user.name);
        context.update(&user.password);
    }
    context.finish().as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_keeps_etcds_auth_revision_with_or_without_users() {
        let user = User {
            name: "app".into(),
            ..User::default()
        };
        for users in [Vec::new(), vec![user.encode_to_vec()]] {
            let etcd = EtcdAuth {
                revision: 70,
                users,
                ..EtcdAuth::default()
            };
            let auth = etcd.convert(false, &mut Vec::new()).unwrap();
            assert_eq!(auth.revision(), 70);
            assert!(auth.user("app").is_none_or(|user| user.since == 70));
        }
    }

    #[test]
    fn the_token_signing_key_is_random_for_one_imported_member_and_deterministic_for_several() {
        let users = [User {
            password: "hash".into(),
            ..User::default()
        }];
        let key = |is_single| token_key(&users, is_single);
        assert_ne!(key(true), key(true));
        assert_eq!(key(false), key(false));
        assert_ne!(key(false).len(), Auth::KEY_BYTES);
    }
}
