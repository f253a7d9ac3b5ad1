//! Users, roles and their permissions. They are replicated like the membership, and each change is
//! a command in the log.
//!
//! A node checks a request before it proposes it, and every member checks it again when it applies
//! the entry, because permissions may have changed in between ([`Auth::check`]). As in etcd, users
//! with the role `root` may do everything.

mod encoding;
mod key_set;

use std::collections::{BTreeMap, BTreeSet};

use sha1::{Digest, Sha1};
use varve_engine::mvcc::MvccError;
use varve_types::{
    ApiError, AuthChange, Caller, Check, ClusterVersion, KeyRange, Need, Permission, Rule,
};

use self::key_set::AllowedKeys;

/// The name of the user that must exist, and of the role that allows everything.
pub const ROOT: &str = "root";

/// The name of the user as whom anonymous requests to the v2 API run, and of that user's role.
pub const GUEST: &str = "guest";

/// The result of a key lookup: the key, if one was found.
type FoundKey = Result<Option<Vec<u8>>, MvccError>;

/// Users and roles.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Auth {
    is_enabled: bool,
    revision: u64,
    secret: Vec<u8>,
    /// Whether the v2 API has enabled authentication. Not recorded below cluster version 8.
    is_open_to_guests: Option<bool>,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
    /// The hash of the encoded users and roles. Members compare it to detect divergence.
    hash: u128,
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct User {
    /// The hash of the password, or empty if the user has none.
    pub password: String,
    /// The auth revision at which the user's password was set. Logins from before it are invalid. Root's
    /// value is also raised to invalidate the tokens of all users.
    pub since: u64,
    /// The names of the user's roles.
    pub roles: BTreeSet<String>,
    /// The keys that the user's roles together allow. Users with the same roles share them.
    keys: AllowedKeys,
}

/// A role's permissions, by first key.
pub type Role = Vec<Permission>;

impl Default for Auth {
    /// Returns the state in which authentication is disabled.
    fn default() -> Self {
        let mut auth = Self {
            is_enabled: false,
            revision: 1,
            secret: Vec::new(),
            is_open_to_guests: None,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            hash: 0,
        };
        // The hash must equal the one computed after the state is stored and read back.
        auth.hash = auth.hash_of_encoding();
        auth
    }
}

impl User {
    fn is_root(&self) -> bool {
        self.roles.contains(ROOT)
    }

    /// Checks one required permission. `lease_key` returns a lease's first key at or after a given
    /// key.
    fn check(
        &self,
        need: Need<'_>,
        roles: &BTreeMap<String, Role>,
        lease_key: &dyn Fn(i64, &[u8]) -> FoundKey,
    ) -> Result<(), MvccError> {
        let own = self.roles.iter().filter_map(|role| roles.get(role));
        let keys = || self.keys.get(own.clone().flatten());
        let is_allowed = match need {
            _ if self.is_root() => true,
            Need::User => true,
            Need::Root | Need::UserNamed(_) => false,
            Need::Role(role) => self.roles.contains(role),
            Need::Read(range) => keys().reads.contains(range),
            Need::Write(range) => keys().writes.contains(range),
            Need::ReadLease(id) => keys().reads.contains_all(&|from| lease_key(id, from))?,
            Need::WriteLease(id) => keys().writes.contains_all(&|from| lease_key(id, from))?,
        };
        if is_allowed {
            Ok(())
        } else {
            Err(ApiError::PermissionDenied.into())
        }
    }
}

impl Auth {
    /// The length of a random key that signs tokens.
    pub const KEY_BYTES: usize = 32;

    /// Returns whether permissions are checked.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns the auth revision: the number of changes to users and roles so far, plus one.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the key that signs tokens.
    pub fn secret(&self) -> &[u8] {
        &self.secret
    }

    /// Returns whether others may know the token signing key, because it is in a backup or is derived
    /// from password hashes. [`opcode::TOKEN_KEY`](varve_types::opcode::TOKEN_KEY) replaces such a key.
    pub fn has_weak_key(&self) -> bool {
        self.is_enabled && self.secret.len() != Self::KEY_BYTES
    }

    /// Returns whether anonymous requests to the v2 API run as the user [`GUEST`].
    pub fn allows_guests(&self) -> bool {
        let Some(guest) = self.users.get(GUEST) else {
            return false;
        };
        // Without a record, the role that the v2 API grants to the user shows who has added it.
        let is_open = (self.is_open_to_guests).unwrap_or_else(|| guest.roles.contains(GUEST));
        self.is_enabled && is_open && guest.password.is_empty()
    }

    /// Returns the last auth revision that revoked all of a user's tokens, through a password
    /// change of that user or of root.
    pub fn tokens_since(&self, user: &User) -> u64 {
        let root = self.users.get(ROOT);
        user.since.max(root.map_or(0, |root| root.since))
    }

    /// Returns a user.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// Returns the names of all users, in order.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(String::as_str)
    }

    /// Returns the permissions of a role.
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name)
    }

    /// Returns the names of all roles, in order.
    pub fn roles(&self) -> impl Iterator<Item = &str> {
        self.roles.keys().map(String::as_str)
    }

    /// Returns the hash of all users and roles.
    pub(crate) fn hash(&self) -> u128 {
        self.hash
    }

    /// Returns the user that `caller` authenticated as. Fails if the session is no longer valid.
    pub fn identify(&self, caller: &Caller) -> Result<&User, ApiError> {
        if caller.name.is_empty() {
            return Err(ApiError::UserNameEmpty);
        }
        let user = self.users.get(&caller.name);
        match caller.since {
            // A client certificate may name a user that does not exist.
            0 => user.ok_or(ApiError::PermissionDenied),
            since => {
                let is_current = |user: &&User| {
                    since == user.since || since == Caller::BY_TOKEN | self.tokens_since(user)
                };
                user.filter(is_current).ok_or(ApiError::InvalidAuthToken)
            }
        }
    }

    /// Checks whether `caller` may run a request. `needs` lists the required permissions, and
    /// `lease_key` returns a lease's first key at or after a given key.
    pub fn check(
        &self,
        caller: &Caller,
        needs: impl FnOnce(&mut Check<'_>) -> Result<(), ApiError>,
        lease_key: impl Fn(i64, &[u8]) -> FoundKey,
    ) -> Result<(), MvccError> {
        if !self.is_enabled {
            return Ok(());
        }
        let mut failure = None;
        // A transaction may name a lease in each of its puts, and a check may visit many of its keys.
        let mut leases = BTreeSet::new();
        let checked = needs(&mut |need| {
            let user = self.identify(caller)?;
            if need == Need::UserNamed(&caller.name) {
                return Ok(());
            }
            if matches!(need, Need::WriteLease(id) if !leases.insert(id)) && failure.is_none() {
                return Ok(());
            }
            user.check(need, &self.roles, &lease_key).map_err(|error| {
                let refusal = error.api().unwrap_or(ApiError::PermissionDenied);
                failure = Some(error);
                refusal
            })
        });
        match failure {
            Some(error) => Err(error),
            None => checked.map_err(MvccError::from),
        }
    }

    /// Applies a change. If it is refused, nothing has changed. The rules are etcd's.
    pub fn change(&mut self, change: &AuthChange) -> Result<(), ApiError> {
        let is_changed = match change {
            AuthChange::Enable { .. } if self.is_enabled => false,
            AuthChange::Enable { secret } => {
                let root = self.users.get(ROOT).ok_or(ApiError::RootUserMissing)?;
                if !root.is_root() {
                    return Err(ApiError::RootRoleMissing);
                }
                self.is_enabled = true;
                self.secret.clone_from(secret);
                self.hash = self.hash_of_encoding();
                false
            }
            AuthChange::Disable => std::mem::take(&mut self.is_enabled),
            AuthChange::AddRole { .. }
            | AuthChange::DeleteRole { .. }
            | AuthChange::GrantPermission { .. }
            | AuthChange::RevokePermission { .. } => self.change_role(change)?,
            _ => self.change_user(change)?,
        };
        if is_changed {
            self.revision += 1;
            self.reset_keys(|name, user| affects(change, name, user));
            self.hash = self.hash_of_encoding();
        }
        Ok(())
    }

    /// Continues from the auth revision of the system that these users were imported from. All
    /// tokens issued before `revision` stay revoked, as in etcd.
    pub fn continue_at(&mut self, revision: u64) {
        self.revision = revision.max(1);
        for user in self.users.values_mut() {
            user.since = self.revision;
        }
        self.hash = self.hash_of_encoding();
    }

    /// Applies a change by the rules of a cluster version. From version 5 on, `auth disable`
    /// revokes all tokens, even at a member that has not applied it yet. From version 8 on,
    /// `auth enable` admits no guests.
    pub(crate) fn change_at(
        &mut self,
        version: ClusterVersion,
        change: &AuthChange,
    ) -> Result<(), ApiError> {
        let was_enabled = self.is_enabled;
        self.change(change)?;
        if version.has(Rule::RevocableTokens) && was_enabled && !self.is_enabled {
            self.end_tokens();
        }
        if version.has(Rule::ExplicitGuests) && !was_enabled && self.is_enabled {
            self.open_to_guests(false);
        }
        Ok(())
    }

    /// Makes the changes that a rise of the cluster version requires while authentication is enabled.
    pub(crate) fn rise(&mut self, before: ClusterVersion, after: ClusterVersion) {
        let begins = |rule| after.has(rule) && !before.has(rule);
        if begins(Rule::ExplicitGuests) && self.is_open_to_guests.is_none() {
            self.open_to_guests(self.allows_guests());
        }
        if begins(Rule::PrivateTokenKey) {
            self.retire_key(); // The backups of earlier releases contain it.
        }
    }

    /// Records whether anonymous requests to the v2 API may run as the user [`GUEST`].
    pub fn open_to_guests(&mut self, is_open: bool) {
        self.is_open_to_guests = Some(is_open);
        self.hash = self.hash_of_encoding();
    }

    /// Admits no guests, unless it is [recorded](Auth::open_to_guests) that they are welcome.
    pub(crate) fn close_unless_opened(&mut self) {
        if self.is_open_to_guests.is_none() && self.allows_guests() {
            self.open_to_guests(false);
        }
    }

    /// Replaces a random token signing key by its hash. The hash does not reveal the key, and its
    /// length marks it as [weak](Auth::has_weak_key).
    pub(crate) fn retire_key(&mut self) {
        if self.secret.len() == Self::KEY_BYTES {
            self.set_key(&Sha1::digest(&self.secret));
        }
    }

    /// Sets the token signing key. That revokes simple tokens, but no session and no JSON Web Token.
    pub(crate) fn set_key(&mut self, key: &[u8]) {
        self.secret = key.to_vec();
        self.hash = self.hash_of_encoding();
    }

    /// Replaces the token signing key if it is [weak](Auth::has_weak_key). If the key `was_used`,
    /// the replacement counts as a change and revokes all tokens.
    pub(crate) fn replace_weak_key(&mut self, key: &[u8], was_used: bool) {
        if self.has_weak_key() {
            self.secret = key.to_vec();
            self.revision += u64::from(was_used);
            self.end_tokens();
        }
    }

    /// Revokes all tokens issued before the current revision, as a change of root's password does.
    fn end_tokens(&mut self) {
        if let Some(root) = self.users.get_mut(ROOT) {
            root.since = self.revision;
        }
        self.hash = self.hash_of_encoding();
    }

    /// Applies a change of a user. Returns whether there was something to change.
    fn change_user(&mut self, change: &AuthChange) -> Result<bool, ApiError> {
        match change {
            AuthChange::AddUser { name, .. } if name.is_empty() => {
                return Err(ApiError::UserNameEmpty);
            }
            AuthChange::AddUser { name, .. } if self.users.contains_key(name) => {
                return Err(ApiError::UserExists);
            }
            AuthChange::AddUser { name, password } => {
                let user = User {
                    password: password.clone(),
                    since: self.revision + 1,
                    ..User::default()
                };
                self.users.insert(name.clone(), user);
            }
            AuthChange::DeleteUser { name } if self.is_enabled && name == ROOT => {
                return Err(ApiError::InvalidAuthManagement);
            }
            AuthChange::DeleteUser { name } => {
                self.users.remove(name).ok_or(ApiError::UserNotFound)?;
            }
            AuthChange::ChangePassword { name, password } => {
                let since = self.revision + 1;
                let user = self.user_mut(name)?;
                user.password.clone_from(password);
                user.since = since;
                if name == ROOT && !password.is_empty() {
                    // The previous key may have leaked through a backup. From cluster version 5 on,
                    // the same proposal then sets a random token signing key.
                    self.secret = password.clone().into_bytes();
                }
            }
            AuthChange::GrantRole { user, role } => {
                let exists = role == ROOT || self.roles.contains_key(role);
                let user = self.user_mut(user)?;
                if !exists {
                    return Err(ApiError::RoleNotFound);
                }
                return Ok(user.roles.insert(role.clone()));
            }
            AuthChange::RevokeRole { user, role }
                if self.is_enabled && user == ROOT && role == ROOT =>
            {
                return Err(ApiError::InvalidAuthManagement);
            }
            AuthChange::RevokeRole { user, role } => {
                if !self.user_mut(user)?.roles.remove(role) {
                    return Err(ApiError::RoleNotGranted);
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Applies a change of a role. Returns whether there was something to change.
    fn change_role(&mut self, change: &AuthChange) -> Result<bool, ApiError> {
        match change {
            AuthChange::AddRole { name } if name.is_empty() => return Err(ApiError::RoleNameEmpty),
            AuthChange::AddRole { name } if self.roles.contains_key(name) => {
                return Err(ApiError::RoleExists);
            }
            AuthChange::AddRole { name } => {
                self.roles.insert(name.clone(), Role::new());
            }
            AuthChange::DeleteRole { name } if self.is_enabled && name == ROOT => {
                return Err(ApiError::InvalidAuthManagement);
            }
            AuthChange::DeleteRole { name } => {
                self.roles.remove(name).ok_or(ApiError::RoleNotFound)?;
                for user in self.users.values_mut() {
                    user.roles.remove(name);
                }
            }
            AuthChange::GrantPermission { permission, .. } if !is_valid(permission) => {
                return Err(ApiError::InvalidAuthManagement);
            }
            AuthChange::GrantPermission { role, permission } => {
                let role = self.roles.get_mut(role).ok_or(ApiError::RoleNotFound)?;
                let range = permission.range();
                match role.iter_mut().find(|known| known.range() == range) {
                    Some(known) => known.access = permission.access,
                    None => role.push(permission.clone()),
                }
                role.sort_by(|a, b| (&a.key, &a.range_end).cmp(&(&b.key, &b.range_end)));
            }
            AuthChange::RevokePermission {
                role,
                key,
                range_end,
            } => {
                let role = self.roles.get_mut(role).ok_or(ApiError::RoleNotFound)?;
                let range = KeyRange::new(key, range_end);
                let found = role.iter().position(|known| known.range() == range);
                role.remove(found.ok_or(ApiError::PermissionNotGranted)?);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn user_mut(&mut self, name: &str) -> Result<&mut User, ApiError> {
        self.users.get_mut(name).ok_or(ApiError::UserNotFound)
    }

    /// Discards the allowed keys of the users that are `stale`. Each then shares them with the
    /// other users of the same roles.
    fn reset_keys(&mut self, stale: impl Fn(&str, &User) -> bool) {
        let users = self.users.iter_mut();
        let (stale, current): (Vec<_>, Vec<_>) = users.partition(|(name, user)| stale(name, user));
        let known = current
            .into_iter()
            .map(|(_, user)| (&user.roles, user.keys.clone()));
        let mut by_roles: BTreeMap<_, _> = known.collect();
        for (_, user) in stale {
            user.keys = by_roles.entry(&user.roles).or_default().clone();
        }
    }
}

/// Returns whether `change`, which has been applied, may have changed the allowed keys of a user.
fn affects(change: &AuthChange, name: &str, user: &User) -> bool {
    match change {
        AuthChange::AddUser { name: changed, .. }
        | AuthChange::GrantRole { user: changed, .. }
        | AuthChange::RevokeRole { user: changed, .. } => changed == name,
        AuthChange::GrantPermission { role, .. } | AuthChange::RevokePermission { role, .. } => {
            user.roles.contains(role)
        }
        // The users no longer show whether they had the role.
        AuthChange::DeleteRole { .. } => true,
        AuthChange::Enable { .. }
        | AuthChange::Disable
        | AuthChange::AddRole { .. }
        | AuthChange::DeleteUser { .. }
        | AuthChange::ChangePassword { .. } => false,
    }
}

/// Returns whether the permission has a first key, and its key range is not empty.
fn is_valid(permission: &Permission) -> bool {
    !permission.key.is_empty() && !permission.range().is_empty()
}

#[cfg(test)]
mod tests;
