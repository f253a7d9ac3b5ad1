//! Authenticates clients, by password or by the token from an earlier login.
//!
//! A token names the user, and every member accepts it. Tokens are not written to the Raft log.

mod error;
mod jwt;
mod keys;
mod passwords;
mod tokens;
mod uses;

use varve_client::boot_clock;
use varve_types::Caller;

pub(crate) use self::error::LoginError;
use self::passwords::Passwords;
pub(crate) use self::passwords::is_hash;
use self::tokens::Tokens;
pub(crate) use self::tokens::{TokenRefusal, TokenScope, is_sealed_by};
use crate::config::{Config, MAX_USER_BYTES};

/// The passwords and tokens of a node.
pub struct Login {
    pub(crate) passwords: Passwords,
    pub(crate) tokens: Tokens,
}

impl Login {
    /// Reads the keys for tokens, and starts the threads for passwords.
    pub(crate) fn new(config: &Config) -> Result<Self, LoginError> {
        Ok(Self {
            passwords: Passwords::new(config.bcrypt_cost)?,
            tokens: Tokens::new(config)?,
        })
    }

    /// Returns the list of tokens in use, for other members.
    pub(crate) fn uses(&self) -> String {
        self.tokens.uses.list(boot_clock())
    }

    /// Saves which tokens are in use, for the next start.
    pub(crate) fn save(&self) {
        self.tokens.uses.write_file();
    }
}

/// Returns `length` random bytes.
pub(crate) fn random_bytes(length: usize) -> Result<Vec<u8>, LoginError> {
    let mut bytes = vec![0; length];
    let filled = ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes);
    filled.map_err(|_| LoginError::NoRandomness)?;
    Ok(bytes)
}

/// Returns the identity of a client without a password: the user in its certificate, or anonymous.
pub(crate) fn caller_without_password(certificate_user: Option<&str>) -> Caller {
    // A name longer than `MAX_USER_BYTES` belongs to no user, so its client is anonymous.
    let name = certificate_user.filter(|name| name.len() <= MAX_USER_BYTES);
    Caller {
        name: name.unwrap_or_default().to_owned(),
        since: 0,
    }
}
