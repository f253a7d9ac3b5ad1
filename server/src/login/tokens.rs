//! Tokens that prove who a client is.
//!
//! A simple token is base64 of `[32 bytes HMAC-SHA256 of the rest][u64 since][u64 issued][user]`. Its key
//! is part of the users and roles, so all members accept it. It ends when it was not used for a while.
//!
//! A token that is too old by this member's clock is valid if the members' [`Uses`] say so. They count
//! from its issue and compare no clocks.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use varve_client::boot_clock;
use varve_protocol::WireError;
use varve_raft::{Auth, wall_clock};
use varve_types::{ApiError, Caller};

use super::jwt::Jwt;
use super::uses::Uses;
use crate::config::{AuthToken, Config};
use crate::log_limit::LogLimit;
use crate::tuning::ENDED_TOKEN_LOG_INTERVAL;

const MAC_BYTES: usize = 32;

/// Issues tokens and verifies them.
pub(crate) struct Tokens {
    /// Without it, tokens are simple.
    jwt: Option<Jwt>,
    /// The only use of a JSON Web Token that counts is its issue.
    pub(crate) uses: Uses,
    /// The time of day in seconds.
    clock: fn() -> i64,
    log_limit: LogLimit,
}

impl Tokens {
    pub(super) fn new(config: &Config) -> Result<Self, String> {
        let jwt = match &config.auth_token {
            AuthToken::Simple => None,
            AuthToken::Jwt(options) => Some(Jwt::new(options)?),
        };
        // Its end is in whole seconds, so a JSON Web Token may lose one.
        let certain = |jwt: &Jwt| jwt.ttl.saturating_sub(Duration::from_secs(1));
        let ttl = jwt.as_ref().map_or(config.auth_token_ttl, certain);
        Ok(Self {
            jwt,
            uses: Uses::open(ttl, &config.member_dir()),
            clock: wall_clock,
            log_limit: LogLimit::new(ENDED_TOKEN_LOG_INTERVAL),
        })
    }

    /// Returns a token for a user.
    pub(crate) fn issue(&self, auth: &Auth, caller: &Caller) -> Result<String, WireError> {
        let Some(jwt) = &self.jwt else {
            let (token, mac) = seal(auth.secret(), caller, (self.clock)());
            self.uses.note_issue(&mac, boot_clock());
            return Ok(token);
        };
        // The password may have changed since it was checked, so not the newest revision.
        let token = jwt.issue(&caller.name, caller.since, (self.clock)())?;
        self.uses.note_issue(token.as_bytes(), boot_clock());
        Ok(token)
    }

    /// Returns the user that a token names.
    pub(crate) fn open(&self, auth: &Auth, token: &str) -> Result<Caller, TokenRefusal> {
        let invalid = || TokenRefusal::Invalid(ApiError::InvalidAuthToken);
        let Some(jwt) = &self.jwt else {
            let (mac, caller, issued) = open(auth.secret(), token).ok_or_else(invalid)?;
            let age = (self.clock)().saturating_sub(issued);
            return if self.uses.note(&mac, age, boot_clock()) {
                Ok(caller)
            } else {
                Err(TokenRefusal::Ended(caller.name))
            };
        };
        let (name, revision, end) = jwt.open(token).ok_or_else(invalid)?;
        if end <= (self.clock)() && !self.uses.has(token.as_bytes(), boot_clock()) {
            return Err(TokenRefusal::Ended(name));
        }
        let since = auth.user(&name).ok_or_else(invalid)?.since;
        if since <= revision {
            Ok(Caller { name, since })
        } else {
            // The password has changed since.
            Err(TokenRefusal::Invalid(ApiError::AuthRevisionOld))
        }
    }

    /// Lets a valid token live on, unless it is of a kind that has a fixed end.
    pub(crate) fn note_use(&self, auth: &Auth, token: &str) {
        if self.jwt.is_none() {
            let _ = self.open(auth, token);
        }
    }

    /// Returns the error for the client, and logs the reason that it does not tell.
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
    /// It is a genuine one of this user, but has ended as far as this member knows.
    Ended(String),
}

/// Returns whether this is a simple token under the newest key, also if it has ended.
pub(crate) fn is_sealed_by(auth: &Auth, token: &str) -> bool {
    open(auth.secret(), token).is_some()
}

/// Returns a token and its code.
fn seal(secret: &[u8], caller: &Caller, issued: i64) -> (String, [u8; MAC_BYTES]) {
    let mut token = vec![0; MAC_BYTES];
    token.extend_from_slice(&caller.since.to_le_bytes());
    token.extend_from_slice(&issued.to_le_bytes());
    token.extend_from_slice(caller.name.as_bytes());
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    let mut mac = [0; MAC_BYTES];
    mac.copy_from_slice(hmac::sign(&key, &token[MAC_BYTES..]).as_ref());
    token[..MAC_BYTES].copy_from_slice(&mac);
    (URL_SAFE_NO_PAD.encode(token), mac)
}

/// Returns the code of a genuine token, its user, and the time of issue.
fn open(secret: &[u8], token: &str) -> Option<([u8; MAC_BYTES], Caller, i64)> {
    let token = URL_SAFE_NO_PAD.decode(token).ok()?;
    let (mac, rest) = token.split_first_chunk::<MAC_BYTES>()?;
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    hmac::verify(&key, rest, mac).ok()?;
    let (since, rest) = rest.split_first_chunk()?;
    let (issued, name) = rest.split_first_chunk()?;
    let caller = Caller {
        name: String::from_utf8(name.to_vec()).ok()?,
        since: u64::from_le_bytes(*since),
    };
    Some((*mac, caller, i64::from_le_bytes(*issued)))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::JwtOptions;

    #[test]
    fn a_member_whose_clock_is_ahead_believes_the_issuer() {
        let jwt = AuthToken::Jwt(JwtOptions {
            public_key: None,
            private_key: Some(Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/keys/secret")),
            method: "HS256".to_owned(),
            ttl: Duration::from_secs(300),
        });
        for kind in [AuthToken::Simple, jwt] {
            let mut config = Config::default();
            config.auth_token = kind;
            config.auth_token_ttl = Duration::from_secs(300);
            let auth = Auth::default();
            let name = "joe".to_owned();
            let caller = Caller { name, since: 7 };
            let issuer = Tokens::new(&config).unwrap();
            let token = issuer.issue(&auth, &caller).unwrap();
            let mut ahead = Tokens::new(&config).unwrap();
            ahead.clock = || wall_clock() + 600;
            let has_ended =
                |at: &Tokens| matches!(at.open(&auth, &token), Err(TokenRefusal::Ended(_)));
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
    fn only_genuine_tokens_are_opened() {
        let caller = Caller {
            name: "joe".to_owned(),
            since: 7,
        };
        let (token, _) = seal(b"secret", &caller, 9);
        let (_, found, issued) = open(b"secret", &token).unwrap();
        assert_eq!((found, issued), (caller, 9));
        assert_eq!(open(b"other", &token), None);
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
