//! The keys that sign and verify JSON Web Tokens.
//!
//! Anybody with the key that signs tokens can act as any user. So a key that is public or easy to
//! guess is refused.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use p521::ecdsa::signature::Verifier as _;
use p521::ecdsa::{Signature, VerifyingKey};
use ring::hmac;
use ring::signature::{self, UnparsedPublicKey};
use tokio_rustls::rustls::SignatureScheme::{self, *};
use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id,
};
use tokio_rustls::rustls::sign::{SigningKey, public_key_to_spki};
use varve_client::input;
use varve_client::tls::TlsPolicy;
use x509_parser::asn1_rs::Integer;
use x509_parser::parse_x509_certificate;
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey;

use super::error::{KeyError, SECRET_ADVICE, SecretError};
use crate::config::JwtOptions;

/// Minimum length of an HMAC secret in bytes. A shorter one can be brute-forced within days, from one token
/// and without a request to a node.
const MIN_SECRET: usize = 8;
/// The sizes of RSA keys that verify tokens.
const RSA_BITS: RangeInclusive<usize> = 2048..=8192;

/// Returns whether a signature of a text is valid for a public key.
type Verify = fn(&[u8], &[u8], &[u8]) -> bool;

/// Returns the [`Verify`] of one of ring's algorithms.
macro_rules! by_ring {
    ($algorithm:ident) => {
        |key, text, signature| {
            let key = UnparsedPublicKey::new(&signature::$algorithm, key);
            key.verify(text, signature).is_ok()
        }
    };
}

fn verify_p521(key: &[u8], text: &[u8], signature: &[u8]) -> bool {
    let key = VerifyingKey::from_sec1_bytes(key);
    key.and_then(|key| key.verify(text, &Signature::from_slice(signature)?))
        .is_ok()
}

/// The keys with which a node signs and verifies JSON Web Tokens.
pub(super) enum TokenKeys {
    /// An HMAC secret that verifies tokens, and whether it also signs them.
    Secret(hmac::Key, bool),
    /// The private key, the verification function, and the public key. Without the private key,
    /// this node cannot issue tokens.
    Pair(Option<Private>, Verify, Vec<u8>),
}

impl TokenKeys {
    /// Reads the keys. Fails if they do not suit the signing method, or if the signing key may be
    /// known to others.
    pub(super) fn read(options: &JwtOptions) -> Result<Self, KeyError> {
        let private = options.private_key.as_deref();
        let public = options.public_key.as_deref();
        let hash = match &*options.method {
            "HS256" => hmac::HMAC_SHA256,
            "HS384" => hmac::HMAC_SHA384,
            "HS512" => hmac::HMAC_SHA512,
            name => {
                let method =
                    Method::named(name).ok_or_else(|| KeyError::UnknownMethod(name.to_owned()))?;
                return method.keys(private, public)?.ok_or(KeyError::Missing);
            }
        };
        let file = private.or(public).ok_or(KeyError::Missing)?;
        let secret = read(file)?;
        let checked = check_secret(&secret, hash.digest_algorithm().output_len());
        let weak = |error| KeyError::WeakSecret {
            file: file.into(),
            error,
        };
        if let Some(weakness) = checked.map_err(weak)? {
            tracing::warn!("--auth-token: {}: {weakness}", file.display());
        }
        Ok(Self::Secret(
            hmac::Key::new(hash, &secret),
            private.is_some(),
        ))
    }

    /// Returns the signature of a text, or `None` without a private key.
    pub(super) fn sign(&self, text: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Secret(key, signs) => signs.then(|| hmac::sign(key, text).as_ref().to_vec()),
            Self::Pair(private, ..) => private.as_ref()?.sign(text),
        }
    }

    /// Returns whether a text has this signature.
    pub(super) fn verify(&self, text: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::Secret(key, _) => hmac::verify(key, text, signature).is_ok(),
            Self::Pair(_, verify, public) => verify(public, text, signature),
        }
    }
}

/// Fails if a secret may be known to others. Otherwise returns a warning if it is weak. RFC 7518
/// requires as many bytes as the hash has, but existing clusters use shorter secrets that are hard
/// to guess.
fn check_secret(secret: &[u8], hash_bytes: usize) -> Result<Option<String>, SecretError> {
    let text = String::from_utf8_lossy(secret);
    let is_private = text.contains("PRIVATE KEY-----");
    // Only the start is trimmed, because the last byte of a DER file may look like white space.
    let der = secret.trim_ascii_start();
    let is_public =
        SubjectPublicKeyInfo::from_der(der).is_ok() || parse_x509_certificate(der).is_ok();
    // Most files end with a newline. It belongs to the secret, but does not make it harder to guess.
    let secret = secret.trim_ascii();
    let length = secret.len();
    if text.contains("-----BEGIN ") && !is_private || text.starts_with("ssh-") || is_public {
        return Err(SecretError::Public);
    }
    if length < MIN_SECRET {
        return Err(SecretError::Short { length });
    }
    if secret.iter().all(|byte| *byte == secret[0]) {
        return Err(SecretError::Uniform);
    }
    Ok(if is_private {
        let why = "sign-method=HS uses this private key as a secret that all verifiers need";
        Some(format!("{why}; do you mean RS256?"))
    } else if length < hash_bytes {
        let why = "users may be able to guess this secret and act as others";
        Some(format!(
            "{why}: it has {length} of {hash_bytes} bytes; {SECRET_ADVICE}"
        ))
    } else {
        None
    })
}

/// A JWT signing method that uses a private key.
struct Method {
    scheme: SignatureScheme,
    verifies: Verify,
    kind: AlgorithmIdentifier,
    /// The kind of key that the method needs, for error messages.
    needs: &'static str,
}

impl Method {
    fn named(name: &str) -> Option<Self> {
        let (scheme, verifies): (_, Verify) = match name {
            "RS256" => (RSA_PKCS1_SHA256, by_ring!(RSA_PKCS1_2048_8192_SHA256)),
            "RS384" => (RSA_PKCS1_SHA384, by_ring!(RSA_PKCS1_2048_8192_SHA384)),
            "RS512" => (RSA_PKCS1_SHA512, by_ring!(RSA_PKCS1_2048_8192_SHA512)),
            "PS256" => (RSA_PSS_SHA256, by_ring!(RSA_PSS_2048_8192_SHA256)),
            "PS384" => (RSA_PSS_SHA384, by_ring!(RSA_PSS_2048_8192_SHA384)),
            "PS512" => (RSA_PSS_SHA512, by_ring!(RSA_PSS_2048_8192_SHA512)),
            "ES256" => (ECDSA_NISTP256_SHA256, by_ring!(ECDSA_P256_SHA256_FIXED)),
            "ES384" => (ECDSA_NISTP384_SHA384, by_ring!(ECDSA_P384_SHA384_FIXED)),
            "ES512" => (ECDSA_NISTP521_SHA512, verify_p521),
            "EdDSA" => (ED25519, by_ring!(ED25519)),
            _ => return None,
        };
        let (kind, needs) = match name {
            "ES256" => (alg_id::ECDSA_P256, "an EC key on the curve P-256"),
            "ES384" => (alg_id::ECDSA_P384, "an EC key on the curve P-384"),
            "ES512" => (alg_id::ECDSA_P521, "an EC key on the curve P-521"),
            "EdDSA" => (alg_id::ED25519, "an Ed25519 key"),
            _ => (alg_id::RSA_ENCRYPTION, "an RSA key with 2048 to 4096 bits"),
        };
        Some(Self {
            scheme,
            verifies,
            kind,
            needs,
        })
    }

    /// Reads the keys. Returns `None` if there is neither file.
    fn keys(
        &self,
        private: Option<&Path>,
        public: Option<&Path>,
    ) -> Result<Option<TokenKeys>, KeyError> {
        let private = private.map(|file| self.private_key(file)).transpose()?;
        let own = private.as_ref().and_then(|private| {
            let info = private.key.public_key()?;
            self.public_key_of(&info)
        });
        let Some(file) = public else {
            return Ok(own.map(|own| TokenKeys::Pair(private, self.verifies, own)));
        };
        let given = self.public_key(file)?;
        if own.is_some_and(|own| own != given) {
            return Err(KeyError::OtherPair { file: file.into() });
        }
        Ok(Some(TokenKeys::Pair(private, self.verifies, given)))
    }

    fn private_key(&self, file: &Path) -> Result<Private, KeyError> {
        let bytes = read(file)?;
        let provider = TlsPolicy::default().provider();
        let mut keys = Pem::iter_from_buffer(&bytes).flatten().filter_map(|part| {
            let key = PrivateKeyDer::try_from(part.contents).ok()?;
            provider.key_provider.load_private_key(key).ok()
        });
        let key = keys.find(|key| key.choose_scheme(&[self.scheme]).is_some());
        let key = key.ok_or_else(|| KeyError::NoPrivateKey {
            file: file.into(),
            needs: self.needs,
        })?;
        Ok(Private {
            key,
            scheme: self.scheme,
        })
    }

    fn public_key(&self, file: &Path) -> Result<Vec<u8>, KeyError> {
        let bytes = read(file)?;
        let mut parts = Pem::iter_from_buffer(&bytes).flatten();
        let key = parts.find_map(|part| match &*part.label {
            "CERTIFICATE" => self.public_key_of(part.parse_x509().ok()?.public_key().raw),
            "RSA PUBLIC KEY" => {
                self.public_key_of(&public_key_to_spki(&alg_id::RSA_ENCRYPTION, &part.contents))
            }
            _ => self.public_key_of(&part.contents),
        });
        key.ok_or_else(|| KeyError::NoPublicKey {
            file: file.into(),
            needs: self.needs,
        })
    }

    /// Returns the key in a `SubjectPublicKeyInfo` if it suits the method.
    fn public_key_of(&self, info: &[u8]) -> Option<Vec<u8>> {
        let (_, key) = SubjectPublicKeyInfo::from_der(info).ok()?;
        let bytes = key.subject_public_key.data.to_vec();
        let is_usable = match key.parsed().ok()? {
            PublicKey::RSA(key) => RSA_BITS.contains(&key.key_size()),
            // An uncompressed point begins with 4. Compressed points are not supported.
            PublicKey::EC(point) => point.data().starts_with(&[4]),
            _ => true,
        };
        let of_this_kind = public_key_to_spki(&self.kind, &bytes);
        (is_usable && of_this_kind == SubjectPublicKeyInfoDer::from(info)).then_some(bytes)
    }
}

/// A private key that signs JSON Web Tokens.
pub(super) struct Private {
    key: Arc<dyn SigningKey>,
    scheme: SignatureScheme,
}

impl Private {
    fn sign(&self, text: &[u8]) -> Option<Vec<u8>> {
        let signature = self.key.choose_scheme(&[self.scheme])?.sign(text).ok()?;
        let width = match self.scheme {
            ECDSA_NISTP256_SHA256 => 32,
            ECDSA_NISTP384_SHA384 => 48,
            ECDSA_NISTP521_SHA512 => 66,
            _ => return Some(signature),
        };
        // The TLS library encodes the two integers of an ECDSA signature in DER, but a JWT
        // concatenates them at a fixed width.
        let (_, numbers) = Vec::<Integer<'_>>::from_der(&signature).ok()?;
        let mut fixed = Vec::with_capacity(2 * width);
        for number in &numbers {
            let digits = number.as_ref();
            let digits = &digits[digits.len().saturating_sub(width)..];
            fixed.resize(fixed.len() + width - digits.len(), 0);
            fixed.extend_from_slice(digits);
        }
        Some(fixed)
    }
}

fn read(file: &Path) -> Result<Vec<u8>, KeyError> {
    input::read_file(file, input::MAX_PEM_MIB).map_err(|error| KeyError::Unreadable {
        file: file.into(),
        error,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::PublicKeyData;

    use super::*;
    use crate::login::LoginError;

    fn keys(method: &str, private: &str, public: &str) -> Result<TokenKeys, String> {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/keys");
        let file = |name: &str| (!name.is_empty()).then(|| directory.join(name));
        TokenKeys::read(&JwtOptions {
            public_key: file(public),
            private_key: file(private),
            method: method.to_owned(),
            ttl: Duration::ZERO,
        })
        .map_err(|error| LoginError::from(error).to_string())
    }

    /// Tries each method with each pair of key files. Either file may be absent.
    #[test]
    fn only_keys_that_match_the_jwt_signing_method_are_accepted() {
        let files = [
            "",
            "/dev/null",
            "secret",
            "rsa.pem",
            "rsa.pub",
            "rsa.crt",
            "rsa-1024.pem",
            "rsa-1024.pub",
            "p256.pem",
            "p256.pub",
            "p384.pem",
            "p384.pub",
            "p521.pem",
            "p521.pub",
            "k256.pem",
            "k256.pub",
            "ed25519.pem",
            "ed25519.pub",
        ];
        for (method, kind) in [
            ("HS256", ""),
            ("RS256", "rsa."),
            ("PS512", "rsa."),
            ("ES256", "p256."),
            ("ES384", "p384."),
            ("ES512", "p521."),
            ("EdDSA", "ed25519."),
        ] {
            let pairs = files
                .iter()
                .flat_map(|private| files.map(|public| (*private, public)));
            for (private, public) in pairs {
                let is_private = |file: &str| file.ends_with(".pem");
                let expected = match (kind, private, public) {
                    (_, "", "") => false,
                    ("", "", secret) | ("", secret, _) => secret == "secret" || is_private(secret),
                    _ => {
                        (private.is_empty() || private.starts_with(kind) && is_private(private))
                            && (public.is_empty()
                                || public.starts_with(kind) && !is_private(public))
                    }
                };
                let error = keys(method, private, public).err();
                let case = format!("{method} {private:?} {public:?}: {error:?}");
                assert_eq!(error.is_none(), expected, "{case}");
            }
        }
    }

    #[test]
    fn errors_say_what_is_wrong_with_a_jwt_key() {
        for (method, private, public, text) in [
            (
                "RS256",
                "rsa.pub",
                "",
                "rsa.pub: expected an RSA key with 2048 to 4096 bits, private, ",
            ),
            (
                "ES256",
                "",
                "p384.pub",
                "p384.pub: expected an EC key on the curve P-256, public, in PEM",
            ),
            (
                "HS256",
                "rsa.pub",
                "",
                "rsa.pub: sign-method=HS needs a secret, but this is a public key",
            ),
            ("HS256", "/dev/null", "", "anybody could guess this secret"),
            ("HS256", "", "", "--auth-token: jwt needs a key"),
            ("HS256", ".", "", "Is a directory"),
            ("ES256", "", "missing", "No such file"),
            ("none", "secret", "", "sign-method \"none\" is none of"),
        ] {
            let error = keys(method, private, public).err().unwrap();
            assert!(error.contains(text), "{error}");
        }
    }

    #[test]
    fn a_public_key_that_does_not_match_the_private_key_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let other = directory.path().join("other.pub");
        let pair = rcgen::KeyPair::generate().unwrap();
        std::fs::write(&other, pair.public_key_pem()).unwrap();
        let error = keys("ES384", "p384.pem", other.to_str().unwrap())
            .err()
            .unwrap();
        assert!(
            error.ends_with("it does not belong to the key in priv-key"),
            "{error}"
        );
    }

    #[test]
    fn secrets_that_are_easy_to_guess_are_refused() {
        let random = "8f1d3b5a7c9e02468ace13579bdf0f1e";
        let ssh = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ5f joe@example.com";
        for (secret, expected) in [
            ("", Err(())),
            (" \n\t\n ", Err(())),
            ("secret\n\n\n\n\n\n", Err(())),
            ("aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", Err(())),
            (&"\0".repeat(4096), Err(())),
            (ssh, Err(())),
            ("password", Ok(true)),
            (&random[1..], Ok(true)),
            (&format!("{}\n", &random[1..]), Ok(true)),
            (random, Ok(false)),
            (&format!("{random}\n"), Ok(false)),
        ] {
            let checked = check_secret(secret.as_bytes(), 32);
            let found = checked.clone().map(|weakness| weakness.is_some());
            assert_eq!(found.map_err(|_| ()), expected, "{secret:?}: {checked:?}");
        }
        let key = rcgen::KeyPair::generate().unwrap();
        let warning = check_secret(key.serialize_pem().as_bytes(), 32)
            .unwrap()
            .unwrap();
        assert!(warning.contains("do you mean RS256?"), "{warning}");
        assert!(check_secret(key.public_key_pem().as_bytes(), 32).is_err());
        let mut der = key.subject_public_key_info();
        assert!(check_secret(&der, 32).is_err());
        *der.last_mut().unwrap() = b'\n';
        assert!(check_secret(&der, 32).is_err());
    }
}
