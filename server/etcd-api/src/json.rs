//! Messages in JSON.
//!
//! The parser accepts everything that protobuf's JSON mapping allows: a field has two names
//! (`range_end` and `rangeEnd`), a number may be a string, `null` is the default, and unknown
//! fields are ignored.
//!
//! Writing leaves out fields with default values. [`Style`] selects the output format.

use std::cell::Cell;
use std::fmt::Display;
use std::io::Write;
use std::marker::PhantomData;
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::Simd;
use base64::engine::general_purpose::PAD;
use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Unexpected, Visitor,
};
use serde::ser::Serialize;
use serde_json::Serializer;
use serde_json::ser::Formatter;
use varve_types::KeyValueRef;

use crate::{Body, Field};

/// Maximum number of elements in all lists of a message together. An empty element takes three bytes in the
/// request, but up to a hundred times as much in memory.
pub(crate) const MAX_ELEMENTS: usize = 50_000;
/// Maximum length in bytes of an input text that an error message quotes.
const QUOTED_BYTES: usize = 100;
/// Length in bytes of a base64 value from which the JSON output buffer reserves only about the space needed.
/// The usual doubling could take twice the memory.
const LONG_VALUE: usize = 128 << 10;

/// How JSON is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    /// As etcd's gateway does: numbers with 64 bits are strings, and enums are names.
    Gateway,
    /// As `etcdctl` does, with Go's encoder: all numbers and enums are numbers.
    Go,
}

/// Returns a message as JSON.
pub fn to_vec(message: &impl Field, style: Style) -> Vec<u8> {
    let mut out = Vec::with_capacity(256);
    message.write(style, &mut out);
    out
}

/// A JSON object that is being written.
pub struct Object<'o> {
    style: Style,
    out: &'o mut Vec<u8>,
    is_empty: bool,
}

/// Appends an object with the fields that `fields` writes.
pub fn object(style: Style, out: &mut Vec<u8>, fields: impl FnOnce(&mut Object<'_>)) {
    out.push(b'{');
    fields(&mut Object {
        style,
        out,
        is_empty: true,
    });
    out.push(b'}');
}

impl Object<'_> {
    /// Appends a field name. The caller must append the value next.
    pub fn name(&mut self, name: &str) -> &mut Vec<u8> {
        if !std::mem::take(&mut self.is_empty) {
            self.out.push(b',');
        }
        self.out.push(b'"');
        self.out.extend_from_slice(name.as_bytes());
        self.out.extend_from_slice(b"\":");
        self.out
    }

    /// Writes a field unless it has the default value.
    pub fn field(&mut self, name: &str, value: &impl Field) {
        if !value.is_default() {
            self.value(name, value);
        }
    }

    /// Writes a field, even if it has the default value.
    pub fn value(&mut self, name: &str, value: &impl Field) {
        let style = self.style;
        value.write(style, self.name(name));
    }

    /// Writes an object, even if it has no fields.
    pub fn object(&mut self, name: &str, fields: impl FnOnce(&mut Object<'_>)) {
        let style = self.style;
        object(style, self.name(name), fields);
    }

    fn bytes(&mut self, name: &str, value: &[u8]) {
        if !value.is_empty() {
            base64(value, self.name(name));
        }
    }
}

/// Appends a key-value pair in the JSON form of [`crate::KeyValue`], without copying the value
/// first.
pub fn key_value(kv: KeyValueRef<'_>, out: &mut Vec<u8>) {
    object(Style::Gateway, out, |object| {
        object.bytes("key", kv.key);
        object.field("create_revision", &kv.create_revision);
        object.field("mod_revision", &kv.mod_revision);
        object.field("version", &kv.version);
        object.bytes("value", kv.value);
        object.field("lease", &kv.lease);
    });
}

/// Appends a list, each element with `write`.
pub fn list<T>(
    elements: impl IntoIterator<Item = T>,
    out: &mut Vec<u8>,
    mut write: impl FnMut(T, &mut Vec<u8>),
) {
    out.push(b'[');
    for (number, element) in elements.into_iter().enumerate() {
        if number > 0 {
            out.push(b',');
        }
        write(element, out);
    }
    out.push(b']');
}

/// Appends a string.
pub fn text(text: &str, style: Style, out: &mut Vec<u8>) {
    // Writing a string to memory cannot fail.
    let _ = match style {
        Style::Gateway => serde_json::to_writer(out, text),
        Style::Go => text.serialize(&mut Serializer::with_formatter(out, GoFormatter)),
    };
}

/// A JSON formatter that escapes the same characters as Go's encoder, which makes the output safe
/// inside HTML scripts.
pub struct GoFormatter;

impl Formatter for GoFormatter {
    fn write_string_fragment<W: ?Sized + Write>(
        &mut self,
        writer: &mut W,
        fragment: &str,
    ) -> std::io::Result<()> {
        let mut rest = fragment;
        while let Some(at) = rest.find(['<', '>', '&', '\u{2028}', '\u{2029}']) {
            writer.write_all(&rest.as_bytes()[..at])?;
            let escaped = rest[at..].chars().next().unwrap_or_default();
            write!(writer, "\\u{:04x}", escaped as u32)?;
            rest = &rest[at + escaped.len_utf8()..];
        }
        writer.write_all(rest.as_bytes())
    }
}

static BASE64: LazyLock<Simd> =
    LazyLock::new(|| Simd::standard(PAD.with_decode_allow_trailing_bits(true)));

/// Decodes base64 as Go does, which ignores line breaks and the unused bits of the last character.
pub fn from_base64(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text).ok().or_else(|| {
        let joined = text.replace(['\r', '\n'], "");
        (joined.len() < text.len()).then(|| BASE64.decode(joined).ok())?
    })
}

/// Appends bytes in base64.
pub fn base64(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    let start = out.len();
    let length = bytes.len().div_ceil(3) * 4;
    if length >= LONG_VALUE {
        // Reserve only the space needed. The usual doubling of the buffer could take twice the
        // memory.
        out.reserve_exact(length + 1024);
    }
    out.resize(start + length, 0);
    // Encoding cannot fail, because the buffer has exactly the required length.
    let _ = BASE64.encode_slice(bytes, &mut out[start..]);
    out.push(b'"');
}

pub(crate) fn number(number: impl Display, is_quoted: bool, out: &mut Vec<u8>) {
    // Writing to memory cannot fail.
    let _ = if is_quoted {
        write!(out, "\"{number}\"")
    } else {
        write!(out, "{number}")
    };
}

/// Parses the consecutive JSON messages in a request body.
pub fn read_all<T: Body>(body: &[u8]) -> impl Iterator<Item = Result<T, serde_json::Error>> {
    let messages = serde_json::Deserializer::from_slice(body).into_iter();
    messages.map(|message| message.map(|Whole(message)| message))
}

/// Wraps a top-level message, so that serde can deserialize it.
struct Whole<T>(T);

impl<'de, T: Field> Deserialize<'de> for Whole<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let left = Cell::new(MAX_ELEMENTS);
        Read::new(&left).deserialize(deserializer).map(Self)
    }
}

/// Deserializes one JSON value as a `T`, within the remaining budget of list elements.
pub(crate) struct Read<'a, T> {
    left: &'a Cell<usize>,
    value: PhantomData<T>,
}

impl<'a, T> Read<'a, T> {
    pub(crate) fn new(left: &'a Cell<usize>) -> Self {
        Self {
            left,
            value: PhantomData,
        }
    }
}

impl<'de, T: Field> DeserializeSeed<'de> for Read<'_, T> {
    type Value = T;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<T, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de, T: Field> Visitor<'de> for Read<'_, T> {
    type Value = T;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(if T::IS_LIST { "a list" } else { T::KIND.name() })
    }

    fn visit_unit<E: Error>(self) -> Result<T, E> {
        Ok(T::default())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        T::of_text(text).ok_or_else(|| {
            let found = match text.len() {
                ..=QUOTED_BYTES => Unexpected::Str(text),
                _ => Unexpected::Other("long string"),
            };
            E::invalid_value(found, &self)
        })
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
        let value = T::of_number(number.into());
        value.ok_or_else(|| E::invalid_value(Unexpected::Signed(number), &self))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<T, E> {
        let value = T::of_number(number.into());
        value.ok_or_else(|| E::invalid_value(Unexpected::Unsigned(number), &self))
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<T, E> {
        T::of_bool(value).ok_or_else(|| E::invalid_value(Unexpected::Bool(value), &self))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<T, A::Error> {
        T::of_list(list, self.left)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
        T::of_object(map, self.left)
    }
}

/// Deserializes a JSON field name to the matching entry of the wrapped list, or to `None` if the
/// name is unknown.
pub(crate) struct Name(pub(crate) &'static [&'static str]);

impl<'de> DeserializeSeed<'de> for Name {
    type Value = Option<&'static str>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for Name {
    type Value = Option<&'static str>;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("the name of a field")
    }

    fn visit_str<E>(self, given: &str) -> Result<Self::Value, E> {
        let known = self.0.iter().copied();
        Ok(known.into_iter().find(|name| is_name(name, given)))
    }
}

/// Returns whether `given` is `name` or its form in camel case.
fn is_name(name: &str, given: &str) -> bool {
    if name == given {
        return true;
    }
    let mut upper = false;
    let camel = name.bytes().filter_map(|byte| {
        let after_line = std::mem::replace(&mut upper, byte == b'_');
        match byte {
            b'_' => None,
            _ if after_line => Some(byte.to_ascii_uppercase()),
            _ => Some(byte),
        }
    });
    name.contains('_') && camel.eq(given.bytes())
}
