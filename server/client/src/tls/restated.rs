//! Re-encodes certificates and revocation lists that `openssl` creates and etcd accepts, but
//! `webpki` cannot read. `webpki` then verifies the *restated* form like any other.
//!
//! Invariants:
//! - Restating changes no name, key, date, serial number or purpose, and never turns a certificate
//!   into a CA certificate.
//! - A signature is verified over the bytes that were received, never over restated ones.

use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_parser::asn1_rs::{Any, FromDer};

const INTEGER: u8 = 0x02;
const OCTET_STRING: u8 = 0x04;
pub(super) const SEQUENCE: u8 = 0x30;
const LIST_EXTENSIONS: u8 = 0xa0;
const CERTIFICATE_EXTENSIONS: u8 = 0xa3;

/// Number of signed fields in an X.509 v1 certificate: serial number, algorithm, issuer, validity, subject
/// and public key.
const VERSION_1_FIELDS: usize = 6;
const CERTIFICATE_VERSION_3: &[u8] = &[0xa0, 3, INTEGER, 1, 2];
const LIST_VERSION_2: &[u8] = &[INTEGER, 1, 1];
/// The DER extensions of a revocation list whose only extension is the CRL number 0.
const LIST_NUMBER: &[u8] = b"\xa0\x0e\x30\x0c\x30\x0a\x06\x03\x55\x1d\x14\x04\x03\x02\x01\x00";
/// The identifier of the extension that says whether a certificate is an authority's.
const BASIC_CONSTRAINTS: &[u8] = b"\x06\x03\x55\x1d\x13";

/// A certificate or revocation list, re-encoded in another form than the signed one.
#[derive(Debug)]
pub(super) struct Restated {
    /// The whole re-encoded certificate or revocation list in DER, with the original signature.
    pub(super) der: Vec<u8>,
    /// The to-be-signed bytes of the re-encoded certificate or revocation list. When `webpki` asks to verify
    /// them, the original bytes are verified instead.
    shown: Vec<u8>,
    /// The original bytes that the signature covers.
    signed: Vec<u8>,
}

impl Restated {
    /// Re-encodes an end-entity certificate if it has version 1 (`openssl x509 -req`) or is a CA
    /// certificate (`openssl req -x509`).
    pub(super) fn certificate(der: &[u8]) -> Option<Self> {
        Self::new(der, |signed, fields| match fields.first()?[0] {
            INTEGER => (fields.len() == VERSION_1_FIELDS)
                .then(|| sequence(&[&[CERTIFICATE_VERSION_3], fields].concat())),
            _ => without_authority(signed, fields.last()?),
        })
    }

    /// Adds the version and an extension to a revocation list that lacks them, as those of
    /// `openssl ca -gencrl` do. Returns `None` if the list has both, or cannot be parsed.
    pub(super) fn list(der: &[u8]) -> Option<Self> {
        Self::new(der, |_, fields| {
            let version = (fields.first()?[0] != INTEGER).then_some(LIST_VERSION_2);
            let number = (fields.last()?[0] != LIST_EXTENSIONS).then_some(LIST_NUMBER);
            let fields = [version.as_slice(), fields, number.as_slice()].concat();
            version.or(number).map(|_| sequence(&fields))
        })
    }

    /// Re-encodes `der` with `restate`, which receives the signed part and its fields.
    fn new(der: &[u8], restate: impl FnOnce(&[u8], &[&[u8]]) -> Option<Vec<u8>>) -> Option<Self> {
        let [signed, algorithm, signature] = elements(SEQUENCE, der)?[..] else {
            return None;
        };
        let shown = restate(signed, &elements(SEQUENCE, signed)?)?;
        Some(Self {
            der: sequence(&[&shown, algorithm, signature]),
            shown,
            signed: signed.to_vec(),
        })
    }
}

/// Returns the certificate in a form from which rustls can read the key and the names, even for
/// X.509 version 1. The signature of the result may be invalid.
pub fn readable(certificate: &CertificateDer<'_>) -> CertificateDer<'static> {
    let restated = Restated::certificate(certificate).map(|restated| restated.der);
    restated.unwrap_or_else(|| certificate.to_vec()).into()
}

/// Returns the signed part of a `CA:TRUE` certificate, rewritten to `CA:FALSE`. Returns `None` for
/// other certificates.
fn without_authority(signed: &[u8], extensions: &[u8]) -> Option<Vec<u8>> {
    let list = elements(CERTIFICATE_EXTENSIONS, extensions)?;
    let all = elements(SEQUENCE, list.first()?)?;
    let mut all = all.into_iter().filter_map(|one| elements(SEQUENCE, one));
    let constraints = all.find(|parts| parts.first() == Some(&BASIC_CONSTRAINTS))?;
    let [OCTET_STRING, _, SEQUENCE, _, 1, 1, flag @ 0xff, ..] = *constraints.last()? else {
        return None;
    };
    let mut shown = signed.to_vec();
    shown[std::ptr::from_ref(flag).addr() - signed.as_ptr().addr()] = 0;
    Some(shown)
}

/// Returns the child elements of a DER value with this tag, each including its own tag and length.
fn elements(tag: u8, der: &[u8]) -> Option<Vec<&[u8]>> {
    let (behind, value) = Any::from_der(der).ok()?;
    let mut left = value.data;
    let mut found = Vec::new();
    while !left.is_empty() {
        let (rest, _) = Any::from_der(left).ok()?;
        found.push(&left[..left.len() - rest.len()]);
        left = rest;
    }
    (der[0] == tag && behind.is_empty()).then_some(found)
}

fn sequence(elements: &[&[u8]]) -> Vec<u8> {
    let content = elements.concat();
    let length = content.len().to_be_bytes();
    let digits = &length[content.len().max(1).leading_zeros() as usize / 8..];
    let mut der = vec![SEQUENCE];
    if content.len() >= 0x80 {
        der.push(0x80 | digits.len() as u8);
    }
    [&der[..], digits, &content[..]].concat()
}

/// A verifier that checks the signature against the original signed bytes instead of the re-encoded
/// ones.
#[derive(Debug)]
pub(super) struct AsSigned<'a> {
    pub(super) algorithm: &'a dyn SignatureVerificationAlgorithm,
    pub(super) restated: &'a [&'a Restated],
}

impl SignatureVerificationAlgorithm for AsSigned<'_> {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let restated = self.restated.iter().find(|one| one.shown == message);
        let signed = restated.map_or(message, |one| &one.signed[..]);
        self.algorithm.verify_signature(key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
