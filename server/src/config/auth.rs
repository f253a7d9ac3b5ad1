//! The flag `--auth-token`, which selects simple tokens or JSON Web Tokens.

use std::path::PathBuf;
use std::time::Duration;

use super::values::{ValueError, duration, lacks_unit};

/// Maximum length in bytes of a user or role name. Every Raft proposal of a user carries the user's name.
pub(crate) const MAX_USER_BYTES: usize = 1024;

/// The tokens that a node issues.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum AuthToken {
    /// Tokens that expire when they are not used.
    #[default]
    Simple,
    /// JSON Web Tokens.
    Jwt(JwtOptions),
}

/// The options of `--auth-token jwt`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JwtOptions {
    /// The file with the public key that verifies tokens. With `None`, that key is derived from the private
    /// key.
    pub public_key: Option<PathBuf>,
    /// The file with the private key that signs tokens. With `None`, this node can verify tokens but not
    /// issue them.
    pub private_key: Option<PathBuf>,
    /// The algorithm, such as `RS256`.
    pub method: String,
    /// How long a token is valid.
    pub ttl: Duration,
}

/// Why a value of `--auth-token` is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum AuthTokenError {
    #[error("expected simple or jwt,OPTION=VALUE,...")]
    UnknownKind,
    #[error("unknown option {name:?}, expected pub-key, priv-key, sign-method or ttl")]
    UnknownOption { name: String },
    #[error("pub-key and priv-key take the path of a file, not the key itself")]
    InlineKey,
    #[error("jwt needs sign-method")]
    NoMethod,
    #[error("jwt needs pub-key or priv-key")]
    NoKey,
    #[error(transparent)]
    Ttl(#[from] ValueError),
}

impl AuthToken {
    /// Parses `simple` or `jwt,pub-key=FILE,priv-key=FILE,sign-method=RS256,ttl=10m`.
    pub(super) fn parse(text: &str) -> Result<Self, AuthTokenError> {
        let mut parts = text.split(',').map(str::trim);
        match parts.next() {
            Some("simple") if parts.next().is_none() => return Ok(Self::Simple),
            Some("jwt") => {}
            _ => return Err(AuthTokenError::UnknownKind),
        }
        let mut options = JwtOptions {
            public_key: None,
            private_key: None,
            method: String::new(),
            ttl: Duration::from_secs(300),
        };
        for part in parts {
            match part.split_once('=') {
                // As in etcd, an option without a value is not set.
                Some(("pub-key" | "priv-key" | "sign-method" | "ttl", "")) => {}
                Some((_, text)) if text.contains("-----BEGIN") => {
                    return Err(AuthTokenError::InlineKey);
                }
                Some(("pub-key", file)) => options.public_key = Some(file.into()),
                Some(("priv-key", file)) => options.private_key = Some(file.into()),
                Some(("sign-method", method)) => options.method = method.to_owned(),
                Some(("ttl", ttl)) => options.ttl = time_to_live(ttl)?,
                Some((name, _)) => {
                    let name = name.to_owned();
                    return Err(AuthTokenError::UnknownOption { name });
                }
                None => return Err(AuthTokenError::UnknownKind),
            }
        }
        if options.method.is_empty() {
            return Err(AuthTokenError::NoMethod);
        }
        if options.public_key.is_none() && options.private_key.is_none() {
            return Err(AuthTokenError::NoKey);
        }
        Ok(Self::Jwt(options))
    }
}

/// Parses the option `ttl`. A number without a unit normally means nanoseconds. If that gives less
/// than a second, the number is read as seconds, because tokens are valid for whole seconds.
fn time_to_live(text: &str) -> Result<Duration, ValueError> {
    let ttl = duration(text)?;
    Ok(if lacks_unit(text) && ttl.as_secs() == 0 {
        Duration::from_secs(ttl.subsec_nanos().into())
    } else {
        ttl
    })
}

/// Returns a warning if the `ttl` in a value of `--auth-token` has no unit.
pub(super) fn unit_warning(text: &str) -> Option<String> {
    let mut given = text
        .split(',')
        .filter_map(|it| it.trim().strip_prefix("ttl="));
    let text = given.next_back().filter(|it| lacks_unit(it))?;
    let ttl = time_to_live(text).ok()?;
    Some(format!(
        "ttl={text} in --auth-token has no unit, and counts as {ttl:?}: add one, as in ttl=5m"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jwt_options_are_parsed_and_incomplete_ones_are_rejected() {
        let parsed = AuthToken::parse("jwt,pub-key=a.pub,priv-key=a,sign-method=RS512,ttl=10m");
        let expected = JwtOptions {
            public_key: Some("a.pub".into()),
            private_key: Some("a".into()),
            method: "RS512".to_owned(),
            ttl: Duration::from_secs(600),
        };
        assert_eq!(parsed, Ok(AuthToken::Jwt(expected)));
        assert_eq!(AuthToken::parse("simple"), Ok(AuthToken::Simple));
        for text in [
            "",
            "simple,x",
            "jwt",
            "jwt,sign-method=RS256",
            "jwt,key=a",
            "jwt,sign-method=HS256,pub-key=,priv-key=",
        ] {
            assert!(AuthToken::parse(text).is_err(), "{text}");
        }
    }
}
