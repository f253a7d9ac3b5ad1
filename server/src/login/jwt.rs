//! JSON Web Tokens with etcd's claims: `username`, `revision` of users and roles, and `exp`.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use varve_protocol::WireError;

use super::error::KeyError;
use super::keys::TokenKeys;
use crate::config::JwtOptions;

#[derive(Serialize, Deserialize)]
struct Claims {
    username: String,
    revision: u64,
    exp: i64,
}

/// Issues tokens and verifies them.
pub(crate) struct Jwt {
    method: String,
    pub(super) ttl: Duration,
    keys: TokenKeys,
}

impl Jwt {
    /// Reads the keys. Fails if the signing key may be known to others.
    pub(super) fn new(options: &JwtOptions) -> Result<Self, KeyError> {
        Ok(Self {
            method: options.method.clone(),
            ttl: options.ttl,
            keys: TokenKeys::read(options)?,
        })
    }

    /// Returns a token for a user.
    pub(super) fn issue(&self, user: &str, revision: u64, now: i64) -> Result<String, WireError> {
        let failed = |text: &str| WireError::internal(format!("cannot issue a token: {text}"));
        let header = serde_json::json!({ "alg": self.method, "typ": "JWT" }).to_string();
        let claims = Claims {
            username: user.to_owned(),
            revision,
            exp: now.saturating_add_unsigned(self.ttl.as_secs()),
        };
        let claims = serde_json::to_vec(&claims).map_err(|error| failed(&error.to_string()))?;
        let token = URL_SAFE_NO_PAD.encode(header) + "." + &URL_SAFE_NO_PAD.encode(claims);
        let signature = self.keys.sign(token.as_bytes());
        let signature = signature.ok_or_else(|| failed("--auth-token has no priv-key"))?;
        Ok(token + "." + &URL_SAFE_NO_PAD.encode(signature))
    }

    /// Returns the user, the revision and the expiry of a token with a valid signature.
    pub(super) fn open(&self, token: &str) -> Option<(String, u64, i64)> {
        let (signed, signature) = token.rsplit_once('.')?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        let (header, claims) = signed.split_once('.')?;
        let header = URL_SAFE_NO_PAD.decode(header).ok()?;
        let header: serde_json::Value = serde_json::from_slice(&header).ok()?;
        if header["alg"] != self.method.as_str() {
            return None;
        }
        if !self.keys.verify(signed.as_bytes(), &signature) {
            return None;
        }
        let claims = URL_SAFE_NO_PAD.decode(claims).ok()?;
        let claims: Claims = serde_json::from_slice(&claims).ok()?;
        Some((claims.username, claims.revision, claims.exp))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn jwt(method: &str, private: Option<&str>, public: Option<&str>) -> Jwt {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/keys");
        Jwt::new(&JwtOptions {
            public_key: public.map(|name| directory.join(name)),
            private_key: private.map(|name| directory.join(name)),
            method: method.to_owned(),
            ttl: Duration::from_secs(10),
        })
        .unwrap()
    }

    /// The tokens of the user joe were signed by another library.
    #[test]
    fn every_signing_method_verifies_tokens_from_another_jwt_library() {
        let tokens = include_str!("../../testdata/keys/tokens.txt").lines();
        let methods = [
            ("HS256", "secret", "secret"),
            ("HS384", "secret", "secret"),
            ("HS512", "secret", "secret"),
            ("RS256", "rsa.pem", "rsa.pub"),
            ("RS384", "rsa.pem", "rsa-pkcs1.pub"),
            ("RS512", "rsa.pem", "rsa.crt"),
            ("PS256", "rsa.pem", "rsa.pub"),
            ("PS384", "rsa.pem", "rsa.pub"),
            ("PS512", "rsa.pem", "rsa.pub"),
            ("ES256", "p256.pem", "p256.pub"),
            ("ES384", "p384.pem", "p384.pub"),
            ("EdDSA", "ed25519.pem", "ed25519.pub"),
            ("ES512", "p521.pem", "p521.pub"),
        ];
        assert_eq!(tokens.clone().count(), methods.len());
        for (token, (method, private, public)) in tokens.zip(methods) {
            let issuer = jwt(method, Some(private), None);
            let own = issuer.issue("ann", 8, 100).unwrap();
            for jwt in [
                issuer,
                jwt(method, None, Some(public)),
                jwt(method, Some(private), Some(public)),
            ] {
                let joe = ("joe".to_owned(), 7, 4_102_444_800);
                assert_eq!(jwt.open(token), Some(joe), "{method}");
                assert_eq!(jwt.open(&own), Some(("ann".to_owned(), 8, 110)), "{method}");
                assert_eq!(jwt.open(&own[1..]), None);
                let (_, foreign) = token.rsplit_once('.').unwrap();
                let (signed, _) = own.rsplit_once('.').unwrap();
                assert_eq!(jwt.open(&format!("{signed}.")), None);
                assert_eq!(jwt.open(&format!("{signed}.{foreign}")), None);
            }
        }
    }

    #[test]
    fn a_jwt_signed_with_another_method_than_the_configured_one_is_rejected() {
        let verifier = jwt("ES256", None, Some("p256.pub"));
        assert!(verifier.issue("joe", 7, 100).is_err());
        let token = jwt("HS256", Some("secret"), None).issue("joe", 7, 100);
        assert_eq!(verifier.open(&token.unwrap()), None);
    }

    /// The two integers of an ECDSA signature sometimes have leading zeros.
    #[test]
    fn ecdsa_signatures_with_leading_zeros_still_verify() {
        let jwt = jwt("ES256", Some("p256.pem"), None);
        for revision in 0..2000 {
            let token = jwt.issue("joe", revision, 100).unwrap();
            assert_eq!(jwt.open(&token), Some(("joe".to_owned(), revision, 110)));
        }
    }
}
