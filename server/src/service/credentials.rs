//! Resolves a request's credentials to a user.
//!
//! Invariant: a credential is checked against users and roles at least as new as the state that it
//! refers to.
//!
//! | credential | refers to | so a member |
//! |---|---|---|
//! | a token | the revision of its login | catches up if it is behind that revision |
//! | a password | the present | catches up first, unless the check is [local](PasswordCheck::Local) |
//! | a certificate | no state | uses its local state |
//!
//! The result is a [`Caller`]. [`Auth::identify`] revalidates the caller in each later state: for
//! each entry of the log, for each view that a read gets, and in each stream after users or roles
//! change.

use std::sync::Arc;

use tokio::time::timeout;
use varve_etcd_api::json::from_base64;
use varve_protocol::{AuthenticateRequest, Request, WireError};
use varve_raft::Auth;
use varve_types::{ApiError, Caller, ClusterVersion};

use super::peer::Peer;
use super::{Gate, Guarded, Patience, Service};
use crate::login::{TokenRefusal, TokenScope, caller_without_password, is_sealed_by};
use crate::telemetry::audit::Origin;
use crate::tuning::TOKEN_KEY_TIMEOUT;

/// The credentials that a client has sent.
#[derive(Debug, PartialEq, Eq)]
pub enum Credentials {
    /// The client sent no credentials.
    None,
    /// A token from a login.
    Token(String),
    /// Name and password.
    Password(String, String),
    /// The credentials are neither a token nor a name with a password.
    Malformed,
}

/// The state of users and roles against which a password is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PasswordCheck {
    /// Checks against users and roles that include each acknowledged change.
    Confirmed,
    /// Checks against this member's local users and roles, which needs no leader. Used for `/v2`,
    /// as in etcd, and for the status and the member list. None of these requests issues a token.
    Local,
}

impl Credentials {
    /// Parses a token, with or without the prefix `Bearer`, or a name and password in the `Basic`
    /// scheme.
    pub fn parse(value: &[u8]) -> Self {
        let Ok(value) = str::from_utf8(value) else {
            return Self::Malformed;
        };
        match value.split_once(' ') {
            Some((kind, token)) if kind.eq_ignore_ascii_case("bearer") => {
                Self::Token(token.trim().to_owned())
            }
            Some((kind, login)) if kind.eq_ignore_ascii_case("basic") => {
                let login = from_base64(login.trim());
                let login = login.and_then(|login| String::from_utf8(login).ok());
                match login.as_deref().and_then(|login| login.split_once(':')) {
                    Some((name, password)) => Self::Password(name.to_owned(), password.to_owned()),
                    None => Self::Malformed,
                }
            }
            _ => Self::Token(value.to_owned()),
        }
    }

    /// Waits until this member has applied every acknowledged `auth enable`, if authentication is
    /// disabled here. The credentials may come from a member that is ahead. Without a leader, the
    /// local state is used.
    pub(super) async fn await_enabling(&self, service: &Service) {
        let auth = service.node.auth();
        let may_be_ahead = match self {
            _ if auth.is_enabled() => false,
            // Each `auth enable` creates a new key, so a token signed with the known key dates from
            // an earlier period of enabled authentication.
            Self::Token(token) => {
                !token.is_empty() && !is_sealed_by(&auth, service.identity.cluster_id, token)
            }
            Self::Password(..) => true,
            Self::None | Self::Malformed => false,
        };
        if may_be_ahead {
            service.confirm_rights_if_led().await;
        }
    }

    /// Returns the user that the credentials name, or `None` if they are ignored. Fails if they are
    /// invalid, and records that as a failed login.
    pub(super) async fn caller(
        &self,
        service: &Guarded,
        check: PasswordCheck,
    ) -> Result<Option<Caller>, WireError> {
        if *self == Self::None {
            return Ok(None);
        }
        if !service.is_ready() {
            // Without a leader, the error is ignored here, and the gate decides whether to admit
            // the request.
            let _ = service.confirm_rights().await;
        }
        let (name, caller) = match self {
            // While authentication is disabled, tokens are ignored, as in etcd.
            _ if !service.node.auth().is_enabled() => return Ok(None),
            Self::Token(token) => ("", service.user_of(token).await),
            Self::Password(name, password) => {
                if check == PasswordCheck::Local
                    && let Some(caller) = service.known_user_with(name, password)
                {
                    return Ok(Some(caller));
                }
                (
                    &**name,
                    service
                        .patiently(|| service.user_with(name, password))
                        .await,
                )
            }
            _ => ("", Err(ApiError::InvalidAuthToken.into())),
        };
        if caller.is_err() && !service.node.auth().is_enabled() {
            return Ok(None); // This member has applied an `auth disable` meanwhile.
        }
        if let (Err(error), Some(log)) = (&caller, &service.audit) {
            let login = Request::Authenticate(AuthenticateRequest {
                name: name.to_owned(),
                ..AuthenticateRequest::default()
            });
            let mut origin = Origin::clone(service.origin());
            origin.user.clear();
            if let Some(failed) = log.begin(&Arc::new(origin), &login) {
                failed.end(Some(error));
            }
        }
        caller.map(Some)
    }

    /// Returns the gate for a `/v2` client. Without credentials, the client is `user`. Fails if the
    /// credentials are invalid.
    pub async fn gate(
        self,
        service: &Arc<Service>,
        peer: &Peer,
        user: Option<&str>,
    ) -> Result<Gate, WireError> {
        self.await_enabling(service).await;
        let connection = Guarded::for_peer(service, peer, Patience::UnlessOthersServe);
        let named = self.caller(&connection, PasswordCheck::Local).await?;
        let caller = named.unwrap_or_else(|| caller_without_password(user));
        Ok(Gate::new(connection.for_user(caller)))
    }
}

impl Service {
    /// Returns the user with this password, checked against users and roles that include every
    /// acknowledged change.
    pub(super) async fn user_with(&self, name: &str, password: &str) -> Result<Caller, WireError> {
        self.confirm_rights().await?;
        if self.node.auth().is_enabled() {
            self.await_first_agreement().await?;
        }
        // Wait for a pending replacement of the token signing key. The new key would invalidate
        // this login at once, and etcd's clients would then abandon their watches.
        let _ = timeout(
            TOKEN_KEY_TIMEOUT,
            self.node.until(|| !self.node.auth().has_weak_key()),
        )
        .await;
        let auth = self.node.auth();
        if !auth.is_enabled() {
            return Err(ApiError::AuthNotEnabled.into());
        }
        let caller = by_password(&auth, name);
        let hash = auth.user(name).map(|user| &*user.password);
        let passwords = &self.login.passwords;
        if passwords.is_known(&caller, password)
            || passwords.verify(&caller, hash, password).await?
        {
            return Ok(caller);
        }
        Err(ApiError::AuthFailed.into())
    }

    /// Waits until a new, restored or moved cluster has negotiated its version, or has shown that it cannot.
    /// Fails after the request timeout.
    pub(super) async fn await_first_agreement(&self) -> Result<(), ApiError> {
        let node = &self.node;
        let agreed = async {
            node.until(|| node.members().cluster_version() >= ClusterVersion::OLDEST)
                .await;
            tokio::select! {
                // A cluster sets its quota last, after its version and the prefix of `/v2`.
                () = node.until(|| node.members().quota().is_some()) => {}
                _ = self.lifecycle.cannot_agree.wait() => {}
            }
        };
        timeout(self.cluster.request_timeout, agreed)
            .await
            .or(Err(ApiError::Timeout))
    }

    /// Returns the user if this member has verified the password before, and knows of no password
    /// change since.
    fn known_user_with(&self, name: &str, password: &str) -> Option<Caller> {
        let caller = by_password(&self.node.auth(), name);
        let is_known = self.login.passwords.is_known(&caller, password);
        is_known.then_some(caller)
    }

    /// Returns the user of a token that is valid in this member's state.
    pub(super) fn known_user_of(&self, token: &str) -> Option<Caller> {
        let auth = self.node.enabled_auth()?;
        self.login
            .tokens
            .open(self.token_scope(&auth, false), token)
            .ok()
    }

    /// Returns the user of a token. Fails if the token is invalid or has expired.
    pub(super) async fn user_of(&self, token: &str) -> Result<Caller, WireError> {
        let tokens = &self.login.tokens;
        if let Some(caller) = self.known_user_of(token) {
            return Ok(caller);
        }
        // Catch up and check again, because this member may lag behind the one that issued the
        // token.
        self.confirm_rights().await?;
        let open = || tokens.open(self.token_scope(&self.node.auth(), true), token);
        let has_ended = || matches!(open(), Err(TokenRefusal::Ended(_)));
        if has_ended() {
            // The token seems expired, so ask the other members. One of them may have seen it in
            // use more recently, or may have issued it with a clock that is behind.
            self.learn_uses(|| !has_ended()).await;
        }
        Ok(open().map_err(|refusal| tokens.refuse(refusal))?)
    }

    /// Extends the lifetime of a valid token.
    pub(crate) fn note_use(&self, token: &str) {
        let auth = self.node.auth();
        self.login
            .tokens
            .note_use(self.token_scope(&auth, false), token);
    }

    pub(super) fn token_scope<'a>(&self, auth: &'a Auth, is_confirmed: bool) -> TokenScope<'a> {
        TokenScope {
            auth,
            cluster_id: self.identity.cluster_id,
            is_confirmed,
            awaits_key: auth.has_weak_key(),
        }
    }
}

/// Returns the identity of a user who has authenticated with the password stored in `auth`.
fn by_password(auth: &Auth, name: &str) -> Caller {
    Caller {
        name: name.to_owned(),
        since: auth.user(name).map_or(0, |user| user.since),
    }
}
