//! Tokens that prove who a client is.
//!
//! Each token names a user and a revision of users and roles. A simple one is base64 of
//! `[32 bytes HMAC-SHA256][u64 revision][u64 issued][user]`. Its key is part of the users and roles, so all
//! members accept it. It expires if it is not used for a while.
//!
//! | cluster version | the revision of a simple token | its HMAC covers |
//! |---|---|---|
//! | from 5 on | that of the login, plus [`Caller::BY_TOKEN`] | the rest and the cluster id |
//! | before | that of the user's password | the rest |
//!
//! A token that is too old by this member's clock is valid if the members' [`Uses`] say so. Those
//! records measure the time since the token was issued, and never compare the clocks of members.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use varve_client::boot_clock;
use varve_protocol::WireError;
use varve_raft::{Auth, wall_clock};
use varve_types::{ApiError, Caller};

use super::error::KeyError;
use super::jwt::Jwt;
use super::uses::Uses;
use crate::config::{AuthToken, Config};
use crate::telemetry::log_limit::LogLimit;
use crate::tuning::ENDED_TOKEN_LOG_INTERVAL;

const MAC_BYTES: usize = 32;

/// The cluster state against which a member issues or checks a token.
#[derive(Clone, Copy)]
pub(crate) struct TokenScope<'a> {
    pub(crate) auth: &'a Auth,
    pub(crate) cluster_id: u64,
    /// Whether the token is checked against up-to-date users and roles. They are up to date if they include
    /// every change acknowledged before the token arrived.
    pub(crate) is_confirmed: bool,
    /// Whether the key that signs tokens is weak, and the leader is about to replace it.
    pub(crate) awaits_key: bool,
}

/// The content of a simple token.
#[derive(Debug, PartialEq)]
struct SimpleToken {
    name: String,
    revision: u64,
    issued: i64,
}

/// Issues tokens and verifies them.
pub(crate) struct Tokens {
    /// The configuration of JSON Web Tokens. With `None`, the node uses simple tokens.
    jwt: Option<Jwt>,
    /// The table of each auth token's last use, which extends its lifetime. For a JSON Web Token, only the
    /// time of issue is recorded.
    pub(crate) uses: Uses,
    /// Returns the wall-clock time in seconds since the Unix epoch.
    clock: fn() -> i64,
    log_limit: LogLimit,
}

impl Tokens {
    pub(super) fn new(config: &Config) -> Result<Self, KeyError> {
        let jwt = match &config.auth_token {
            AuthToken::Simple => None,
            AuthToken::Jwt(options) => Some(Jwt::new(options)?),
        };
        // A JSON Web Token's expiry is in whole seconds, so the token may expire up to a second
        // before its TTL has passed.
        let certain = |jwt: &Jwt| jwt.ttl.saturating_sub(Duration::from_secs(1));
        let ttl = jwt.as_ref().map_or(config.auth_token_ttl, certain);
        Ok(Self {
            jwt,
            uses: Uses::open(ttl, &config.member_dir()),
            clock: wall_clock,
            log_limit: LogLimit::new(ENDED_TOKEN_LOG_INTERVAL),
        })
    }

    /// Returns a token and its session for a user whose password was verified. Fails if the
    /// password has changed since.
    pub(crate) fn issue(
        &self,
        scope: TokenScope<'_>,
        caller: &Caller,
    ) -> Result<(Caller, String), WireError> {
        let auth = scope.auth;
        let user = auth.identify(caller).map_err(|_| ApiError::AuthFailed)?;
        let name = caller.name.clone();
        let session = Caller {
            name: name.clone(),
            since: Caller::BY_TOKEN | auth.tokens_since(user),
        };
        let issued = (self.clock)();
        if let Some(jwt) = &self.jwt {
            let token = jwt.issue(&name, auth.revision(), issued)?;
            self.uses.note_issue(token.as_bytes(), boot_clock());
            return Ok((session, token));
        }
        let content = SimpleToken {
            name,
            revision: Caller::BY_TOKEN | auth.revision(),
            issued,
        };
        let (token, mac) = content.seal(auth.secret(), scope.cluster_id);
        self.uses.note_issue(&mac, boot_clock());
        Ok((session, token))
    }

    /// Returns the session of a token, if the token is valid and the users and roles are at least
    /// at the token's revision.
    pub(crate) fn open(&self, scope: TokenScope<'_>, token: &str) -> Result<Caller, TokenRefusal> {
        let auth = scope.auth;
        let invalid = || TokenRefusal::Invalid(ApiError::InvalidAuthToken);
        let (name, revision) = match &self.jwt {
            Some(jwt) => self.open_jwt(jwt, token)?,
            None => self.open_simple(scope, token)?,
        };
        // As in etcd, an external issuer may create JSON Web Tokens for a future revision.
        if revision > auth.revision() && !(scope.is_confirmed && self.jwt.is_some()) {
            return Err(invalid());
        }
        let user = auth.user(&name).ok_or_else(invalid)?;
        let since = auth.tokens_since(user);
        if revision >= since {
            let since = Caller::BY_TOKEN | since;
            return Ok(Caller { name, since });
        }
        Err(match self.jwt {
            Some(_) => TokenRefusal::Invalid(ApiError::AuthRevisionOld),
            None => invalid(),
        })
    }

    /// Returns the user and revision of an authentic, unexpired simple token.
    fn open_simple(
        &self,
        scope: TokenScope<'_>,
        token: &str,
    ) -> Result<(String, u64), TokenRefusal> {
        let opened = SimpleToken::open(scope.auth.secret(), scope.cluster_id, token);
        let (content, mac) = opened.ok_or(TokenRefusal::Invalid(ApiError::InvalidAuthToken))?;
        // Others may know a weak key. A token with it is forged if logins wait for the next key, or if
        // its user has no password, and so cannot log in.
        let user = scope.auth.user(&content.name);
        let has_no_password = user.is_some_and(|user| user.password.is_empty());
        if scope.awaits_key || has_no_password && scope.auth.has_weak_key() {
            return Err(TokenRefusal::Invalid(ApiError::InvalidAuthToken));
        }
        let age = (self.clock)().saturating_sub(content.issued);
        if !self.uses.note(&mac, age, boot_clock()) {
            return Err(TokenRefusal::Ended(content.name));
        }
        Ok((content.name, content.revision & !Caller::BY_TOKEN))
    }

    /// Returns the user and revision of an authentic, unexpired JSON Web Token.
    fn open_jwt(&self, jwt: &Jwt, token: &str) -> Result<(String, u64), TokenRefusal> {
        let opened = jwt.open(token);
        let (name, revision, end) =
            opened.ok_or(TokenRefusal::Invalid(ApiError::InvalidAuthToken))?;
        if end <= (self.clock)() && !self.uses.has(token.as_bytes(), boot_clock()) {
            return Err(TokenRefusal::Ended(name));
        }
        Ok((name, revision))
    }

    /// Extends the lifetime of a valid token, unless its kind has a fixed expiry.
    pub(crate) fn note_use(&self, scope: TokenScope<'_>, token: &str) {
        if self.jwt.is_none() {
            let _ = self.open_simple(scope, token);
        }
    }

    /// Returns the error for the client, and logs the detailed reason, which the client is not
    /// told.
    pub(crate) fn refuse(&self, refusal: TokenRefusal) -> ApiError {
        match refusal {
            TokenRefusal::Invalid(error) => error,
            TokenRefusal::Ended(user) => {
                if let Some(suppressed) = self.log_limit.pass() {
                    tracing::info!(
                        suppressed,
                        "refused a token of {user:?}: it is too old by this member's clock, and no \
                         member that answers knows it as valid"
                    );
                }
                ApiError::InvalidAuthToken
            }
        }
    }
}

/// Why a token is refused.
pub(crate) enum TokenRefusal {
    Invalid(ApiError),
    /// The token is authentic and belongs to this user, but has expired as far as this member
    /// knows.
    Ended(String),
}

/// Returns whether this is a simple token signed with the newest key, even if it has expired.
pub(crate) fn is_sealed_by(auth: &Auth, cluster_id: u64, token: &str) -> bool {
    SimpleToken::open(auth.secret(), cluster_id, token).is_some()
}

impl SimpleToken {
    /// Returns the token and its MAC.
    fn seal(&self, secret: &[u8], cluster_id: u64) -> (String, [u8; MAC_BYTES]) {
        let mut token = vec![0; MAC_BYTES];
        token.extend_from_slice(&self.revision.to_le_bytes());
        token.extend_from_slice(&self.issued.to_le_bytes());
        token.extend_from_slice(self.name.as_bytes());
        let length = token.len();
        self.append_cluster(cluster_id, &mut token);
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        let mut mac = [0; MAC_BYTES];
        mac.copy_from_slice(hmac::sign(&key, &token[MAC_BYTES..]).as_ref());
        token[..MAC_BYTES].copy_from_slice(&mac);
        (URL_SAFE_NO_PAD.encode(&token[..length]), mac)
    }

    /// Returns the content of an authentic token, and its MAC.
    fn open(secret: &[u8], cluster_id: u64, token: &str) -> Option<(Self, [u8; MAC_BYTES])> {
        let mut bytes = Vec::with_capacity(token.len() + size_of::<u64>());
        URL_SAFE_NO_PAD.decode_vec(token, &mut bytes).ok()?;
        let (&mac, rest) = bytes.split_first_chunk::<MAC_BYTES>()?;
        let (revision, rest) = rest.split_first_chunk()?;
        let (issued, name) = rest.split_first_chunk()?;
        let content = Self {
            name: String::from_utf8(name.to_vec()).ok()?,
            revision: u64::from_le_bytes(*revision),
            issued: i64::from_le_bytes(*issued),
        };
        content.append_cluster(cluster_id, &mut bytes);
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        hmac::verify(&key, &bytes[MAC_BYTES..], &mac).ok()?;
        Some((content, mac))
    }

    fn append_cluster(&self, cluster_id: u64, signed: &mut Vec<u8>) {
        if self.revision & Caller::BY_TOKEN != 0 {
            signed.extend_from_slice(&cluster_id.to_le_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use varve_types::AuthChange;

    use super::*;
    use crate::config::JwtOptions;

    fn kinds() -> [Config; 2] {
        let jwt = AuthToken::Jwt(JwtOptions {
            public_key: None,
            private_key: Some(Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/keys/secret")),
            method: "HS256".to_owned(),
            ttl: Duration::from_secs(300),
        });
        [AuthToken::Simple, jwt].map(|auth_token| {
            let mut config = Config::default();
            config.auth_token = auth_token;
            config.auth_token_ttl = Duration::from_secs(300);
            config
        })
    }

    /// Returns the users joe and root, added in this order, and joe with his password.
    fn users() -> (Auth, Caller) {
        let mut auth = Auth::default();
        for name in ["joe", "root"].map(str::to_owned) {
            let password = String::new();
            auth.change(&AuthChange::AddUser { name, password })
                .unwrap();
        }
        let name = "joe".to_owned();
        (auth, Caller { name, since: 2 })
    }

    fn scope(auth: &Auth) -> TokenScope<'_> {
        TokenScope {
            auth,
            cluster_id: 1,
            is_confirmed: false,
            awaits_key: false,
        }
    }

    #[test]
    fn a_token_is_valid_from_its_login_until_roots_password_changes() {
        let (before, joe) = users();
        let mut at_login = before.clone();
        let name = "role".to_owned();
        at_login.change(&AuthChange::AddRole { name }).unwrap();
        let mut after = at_login.clone();
        let name = "root".to_owned();
        let password = String::new();
        after
            .change(&AuthChange::ChangePassword { name, password })
            .unwrap();
        for config in kinds() {
            let tokens = Tokens::new(&config).unwrap();
            let (session, token) = tokens.issue(scope(&at_login), &joe).unwrap();
            let opened = [&before, &at_login, &after].map(|it| tokens.open(scope(it), &token).ok());
            assert_eq!(opened, [None, Some(session.clone()), None]);
            assert!(at_login.identify(&session).is_ok() && after.identify(&session).is_err());
            assert!(after.identify(&joe).is_ok(), "his password still counts");
        }
    }

    #[test]
    fn an_imported_signing_key_cannot_forge_a_token_for_a_passwordless_user() {
        let (mut auth, joe) = users();
        let [user, role] = ["root"; 2].map(str::to_owned);
        auth.change(&AuthChange::GrantRole { user, role }).unwrap();
        let secret = b"made of no hashes".to_vec();
        auth.change(&AuthChange::Enable { secret }).unwrap();
        let forger = Tokens::new(&kinds()[0]).unwrap();
        let (_, token) = forger.issue(scope(&auth), &joe).unwrap();
        assert!(forger.open(scope(&auth), &token).is_err());
    }

    #[test]
    fn a_key_that_awaits_its_replacement_signs_no_valid_token() {
        let (auth, joe) = users();
        let tokens = Tokens::new(&kinds()[0]).unwrap();
        let (_, token) = tokens.issue(scope(&auth), &joe).unwrap();
        let restored = TokenScope {
            awaits_key: true,
            ..scope(&auth)
        };
        assert!(tokens.open(restored, &token).is_err());
    }

    #[test]
    fn a_member_whose_clock_is_ahead_accepts_a_token_that_the_issuer_reports_in_use() {
        let (auth, joe) = users();
        for config in kinds() {
            let issuer = Tokens::new(&config).unwrap();
            let (_, token) = issuer.issue(scope(&auth), &joe).unwrap();
            let mut ahead = Tokens::new(&config).unwrap();
            ahead.clock = || wall_clock() + 600;
            let has_ended =
                |at: &Tokens| matches!(at.open(scope(&auth), &token), Err(TokenRefusal::Ended(_)));
            assert!(has_ended(&ahead) && !has_ended(&issuer));
            let list = issuer.uses.list(boot_clock());
            for (age, expected) in [(300, true), (0, false)] {
                ahead
                    .uses
                    .learn(&list, Duration::from_secs(age), boot_clock());
                assert_eq!(has_ended(&ahead), expected);
            }
        }
    }

    #[test]
    fn only_authentic_tokens_are_accepted() {
        let content = SimpleToken {
            name: "joe".to_owned(),
            revision: Caller::BY_TOKEN | 7,
            issued: 9,
        };
        let (token, mac) = content.seal(b"secret", 1);
        let open = |secret: &[u8], token: &str| SimpleToken::open(secret, 1, token);
        assert_eq!(open(b"secret", &token), Some((content, mac)));
        assert_eq!(open(b"other", &token), None);
        assert_eq!(SimpleToken::open(b"secret", 2, &token), None);
        for place in 0..token.len() {
            let other = if &token[place..=place] == "A" {
                "B"
            } else {
                "A"
            };
            let forged = [&token[..place], other, &token[place + 1..]].concat();
            assert_eq!(open(b"secret", &forged), None, "{place}");
            assert_eq!(open(b"secret", &token[..place]), None, "{place}");
        }
    }
}
