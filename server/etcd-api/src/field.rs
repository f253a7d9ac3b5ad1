//! The types that a message field can have, with their protobuf and JSON encodings.
//!
//! A field with its default value is left out in both. Lists of numbers may be packed in protobuf.

use std::cell::Cell;

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Message};
use serde::de::{Error, MapAccess, SeqAccess, Unexpected};

use crate::json::{self, Object, Read, Style};

/// The type of a field.
pub enum Kind {
    /// A signed number, in JSON a string.
    Int64,
    /// A number without a sign, in JSON a string.
    Uint64,
    /// A number with 32 bits.
    Uint32,
    /// True or false.
    Bool,
    /// Text.
    Text,
    /// Bytes, in JSON base64.
    Bytes,
    /// An enum: one of these names in JSON, and the name's index in protobuf.
    Word(fn() -> Vec<&'static str>),
    /// A message.
    Message(fn() -> Shape),
}

impl Kind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Int64 | Self::Uint64 | Self::Uint32 => "an integer, or one in a string",
            Self::Bool => "true or false",
            Self::Text => "a string",
            Self::Bytes => "base64",
            Self::Word(_) => "a known name or number",
            Self::Message(_) => "an object",
        }
    }
}

/// Describes a message: its name, and the names and types of its fields.
pub struct Shape {
    /// The name of the message.
    pub name: &'static str,
    /// Name and type of each field, and whether it is a list.
    pub fields: Vec<(&'static str, Kind, bool)>,
}

/// A value of a field.
///
/// The functions that begin with `of_` read JSON. `left` is the remaining budget of list elements
/// for the whole message.
pub trait Field: Default + Send + Sync {
    /// The field's type, or that of its elements if it is a list.
    const KIND: Kind;
    /// Whether the field is a list.
    const IS_LIST: bool = false;

    /// Returns whether this is the default value, which both encodings omit.
    fn is_default(&self) -> bool;

    /// Appends tag and value in protobuf.
    fn encode_field(&self, tag: u32, out: &mut impl BufMut);

    /// Returns how many bytes [`Field::encode_field`] appends.
    fn field_len(&self, tag: u32) -> usize;

    /// Decodes a protobuf value into this field. For a list, appends the decoded elements.
    fn merge_value(
        &mut self,
        wire_type: WireType,
        from: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError>;

    /// Appends the value in JSON.
    fn write(&self, style: Style, out: &mut Vec<u8>);

    /// Converts a JSON string to this type. Returns `None` if the string is not a valid value.
    fn of_text(_text: &str) -> Option<Self> {
        None
    }

    /// Converts a JSON number to this type. Returns `None` if the number is not a valid value.
    fn of_number(_number: i128) -> Option<Self> {
        None
    }

    /// Converts a JSON boolean to this type. Returns `None` if the type is not a boolean.
    fn of_bool(_value: bool) -> Option<Self> {
        None
    }

    /// Reads a value of this type from a JSON array.
    fn of_list<'de, A: SeqAccess<'de>>(_list: A, _left: &Cell<usize>) -> Result<Self, A::Error> {
        Err(A::Error::invalid_type(Unexpected::Seq, &Self::KIND.name()))
    }

    /// Reads a value of this type from a JSON object.
    fn of_object<'de, A: MapAccess<'de>>(_map: A, _left: &Cell<usize>) -> Result<Self, A::Error> {
        Err(A::Error::invalid_type(Unexpected::Map, &Self::KIND.name()))
    }
}

/// A type that can be the element of a repeated field.
pub trait Element: Field {
    /// Whether protobuf may pack a list of this type.
    const IS_PACKED: bool = false;
}

/// Implements the protobuf methods of [`Field`] with `prost`'s functions for a type.
macro_rules! protobuf {
    ($kind:ident) => {
        fn encode_field(&self, tag: u32, out: &mut impl BufMut) {
            encoding::$kind::encode(tag, self, out);
        }

        fn field_len(&self, tag: u32) -> usize {
            encoding::$kind::encoded_len(tag, self)
        }

        fn merge_value(
            &mut self,
            wire_type: WireType,
            from: &mut impl Buf,
            context: DecodeContext,
        ) -> Result<(), DecodeError> {
            encoding::$kind::merge(wire_type, self, from, context)
        }
    };
}

macro_rules! numbers {
    ($($number:ty, $kind:ident, $variant:ident, $is_quoted:literal;)+) => {$(
        impl Field for $number {
            const KIND: Kind = Kind::$variant;

            protobuf!($kind);

            fn is_default(&self) -> bool {
                *self == 0
            }

            fn write(&self, style: Style, out: &mut Vec<u8>) {
                json::number(*self, $is_quoted && style == Style::Gateway, out);
            }

            fn of_text(text: &str) -> Option<Self> {
                text.parse().ok()
            }

            fn of_number(number: i128) -> Option<Self> {
                number.try_into().ok()
            }
        }

        impl Element for $number {
            const IS_PACKED: bool = true;
        }
    )+};
}

numbers! {
    i64, int64, Int64, true;
    u64, uint64, Uint64, true;
    u32, uint32, Uint32, false;
}

impl Field for bool {
    const KIND: Kind = Kind::Bool;

    protobuf!(bool);

    fn is_default(&self) -> bool {
        !self
    }

    fn write(&self, _style: Style, out: &mut Vec<u8>) {
        out.extend_from_slice(if *self { b"true" } else { b"false" });
    }

    fn of_bool(value: bool) -> Option<Self> {
        Some(value)
    }
}

impl Field for String {
    const KIND: Kind = Kind::Text;

    protobuf!(string);

    fn is_default(&self) -> bool {
        self.is_empty()
    }

    fn write(&self, style: Style, out: &mut Vec<u8>) {
        json::text(self, style, out);
    }

    fn of_text(text: &str) -> Option<Self> {
        Some(text.to_owned())
    }
}

impl Element for String {}

impl Field for Bytes {
    const KIND: Kind = Kind::Bytes;

    protobuf!(bytes);

    fn is_default(&self) -> bool {
        self.is_empty()
    }

    fn write(&self, _style: Style, out: &mut Vec<u8>) {
        json::base64(self, out);
    }

    fn of_text(text: &str) -> Option<Self> {
        json::from_base64(text).map(Self::from)
    }

    /// Reads a list of numbers, which etcd also accepts for bytes.
    fn of_list<'de, A: SeqAccess<'de>>(mut list: A, _left: &Cell<usize>) -> Result<Self, A::Error> {
        let mut bytes = Vec::new();
        while let Some(byte) = list.next_element()? {
            bytes.push(byte);
        }
        Ok(bytes.into())
    }
}

impl Element for Bytes {}

impl<T: Element> Field for Vec<T> {
    const KIND: Kind = T::KIND;
    const IS_LIST: bool = true;

    fn is_default(&self) -> bool {
        self.is_empty()
    }

    fn encode_field(&self, tag: u32, out: &mut impl BufMut) {
        for element in self {
            element.encode_field(tag, out);
        }
    }

    fn field_len(&self, tag: u32) -> usize {
        self.iter().map(|element| element.field_len(tag)).sum()
    }

    fn merge_value(
        &mut self,
        wire_type: WireType,
        from: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        if T::IS_PACKED && wire_type == WireType::LengthDelimited {
            return encoding::merge_loop(self, from, context, |list, from, context| {
                merge_one(list, WireType::Varint, from, context)
            });
        }
        merge_one(self, wire_type, from, context)
    }

    fn write(&self, style: Style, out: &mut Vec<u8>) {
        json::list(self, out, |element, out| element.write(style, out));
    }

    fn of_list<'de, A: SeqAccess<'de>>(mut list: A, left: &Cell<usize>) -> Result<Self, A::Error> {
        let mut elements = Self::new();
        while let Some(element) = list.next_element_seed(Read::new(left))? {
            let Some(fewer) = left.get().checked_sub(1) else {
                let most = json::MAX_ELEMENTS;
                let text = format!("the lists have more than {most} elements together");
                return Err(A::Error::custom(text));
            };
            left.set(fewer);
            elements.push(element);
        }
        Ok(elements)
    }

    fn of_object<'de, A: MapAccess<'de>>(_map: A, _left: &Cell<usize>) -> Result<Self, A::Error> {
        Err(A::Error::invalid_type(Unexpected::Map, &"a list"))
    }
}

/// Decodes one protobuf list element, and appends it to the list.
fn merge_one<T: Element>(
    list: &mut Vec<T>,
    wire_type: WireType,
    from: &mut impl Buf,
    context: DecodeContext,
) -> Result<(), DecodeError> {
    let mut element = T::default();
    element.merge_value(wire_type, from, context)?;
    if crate::protobuf::take_element() {
        list.push(element);
    }
    Ok(())
}

/// A message of etcd's API, with a protobuf and a JSON encoding.
pub trait Body: Message + Default {
    /// Name of the extra object that Go's JSON encoding puts around this message's fields, if they form a
    /// protobuf `oneof`.
    const GO_WRAPPER: Option<&'static str> = None;

    /// Returns the description of the message type.
    fn shape() -> Shape;

    /// Writes the fields to a JSON object.
    fn write_fields(&self, object: &mut Object<'_>);

    /// Reads the fields of a JSON object.
    fn read_fields<'de, A: MapAccess<'de>>(map: A, left: &Cell<usize>) -> Result<Self, A::Error>;
}

impl<T: Body> Body for Box<T> {
    const GO_WRAPPER: Option<&'static str> = T::GO_WRAPPER;

    fn shape() -> Shape {
        T::shape()
    }

    fn write_fields(&self, object: &mut Object<'_>) {
        T::write_fields(self, object);
    }

    fn read_fields<'de, A: MapAccess<'de>>(map: A, left: &Cell<usize>) -> Result<Self, A::Error> {
        T::read_fields(map, left).map(Self::new)
    }
}

impl<T: Body> Field for T {
    const KIND: Kind = Kind::Message(T::shape);

    protobuf!(message);

    /// Returns false, because a message in a list is encoded even if it is empty.
    fn is_default(&self) -> bool {
        false
    }

    fn write(&self, style: Style, out: &mut Vec<u8>) {
        json::object(style, out, |object| match T::GO_WRAPPER {
            Some(name) if style == Style::Go => {
                object.object(name, |object| self.write_fields(object));
            }
            _ => self.write_fields(object),
        });
    }

    fn of_object<'de, A: MapAccess<'de>>(map: A, left: &Cell<usize>) -> Result<Self, A::Error> {
        T::read_fields(map, left)
    }
}

impl<T: Body> Element for T {}

/// A message that may be absent.
impl<T: Body> Field for Option<T> {
    const KIND: Kind = T::KIND;

    fn is_default(&self) -> bool {
        self.is_none()
    }

    fn encode_field(&self, tag: u32, out: &mut impl BufMut) {
        if let Some(message) = self {
            message.encode_field(tag, out);
        }
    }

    fn field_len(&self, tag: u32) -> usize {
        self.as_ref().map_or(0, |message| message.field_len(tag))
    }

    fn merge_value(
        &mut self,
        wire_type: WireType,
        from: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        self.get_or_insert_default()
            .merge_value(wire_type, from, context)
    }

    fn write(&self, style: Style, out: &mut Vec<u8>) {
        if let Some(message) = self {
            message.write(style, out);
        }
    }

    fn of_object<'de, A: MapAccess<'de>>(map: A, left: &Cell<usize>) -> Result<Self, A::Error> {
        T::read_fields(map, left).map(Some)
    }
}

/// Declares messages of etcd's API. Each field has a protobuf number, a type, and a JSON name if
/// that differs from its Rust name.
macro_rules! messages {
    ($(
        $(#[$doc:meta])*
        $message:ident $(in $wrapper:literal)? {
            $($tag:literal $field:ident $(= $json:literal)?: $kind:ty,)*
        }
    )*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Default)]
        pub struct $message {$(
            #[doc = concat!(
                "Field ", $tag, ", `", $crate::field::name!($field $($json)?), "` in JSON."
            )]
            pub $field: $kind,
        )*}

        impl prost::Message for $message {
            #[allow(unused_variables)]
            fn encode_raw(&self, out: &mut impl bytes::BufMut) {
                $(if !$crate::Field::is_default(&self.$field) {
                    $crate::Field::encode_field(&self.$field, $tag, out);
                })*
            }

            fn merge_field(
                &mut self,
                tag: u32,
                wire_type: prost::encoding::WireType,
                from: &mut impl bytes::Buf,
                context: prost::encoding::DecodeContext,
            ) -> Result<(), prost::DecodeError> {
                match tag {
                    $($tag => $crate::Field::merge_value(&mut self.$field, wire_type, from, context)
                        .map_err(|mut error| {
                            error.push(stringify!($message), stringify!($field));
                            error
                        }),)*
                    _ => prost::encoding::skip_field(wire_type, tag, from, context),
                }
            }

            fn encoded_len(&self) -> usize {
                let lengths: &[usize] = &[$(if $crate::Field::is_default(&self.$field) {
                    0
                } else {
                    $crate::Field::field_len(&self.$field, $tag)
                },)*];
                lengths.iter().sum()
            }

            fn clear(&mut self) {
                *self = Self::default();
            }
        }

        impl $crate::Body for $message {
            $(const GO_WRAPPER: Option<&'static str> = Some($wrapper);)?

            fn shape() -> $crate::Shape {
                $crate::Shape {
                    name: stringify!($message),
                    fields: vec![$((
                        $crate::field::name!($field $($json)?),
                        <$kind as $crate::Field>::KIND,
                        <$kind as $crate::Field>::IS_LIST,
                    ),)*],
                }
            }

            #[allow(unused_variables)]
            fn write_fields(&self, object: &mut $crate::json::Object<'_>) {
                $(object.field($crate::field::name!($field $($json)?), &self.$field);)*
            }

            #[allow(unused_variables, unused_mut)]
            fn read_fields<'de, A: serde::de::MapAccess<'de>>(
                mut map: A,
                left: &std::cell::Cell<usize>,
            ) -> Result<Self, A::Error> {
                const NAMES: &[&str] = &[$($crate::field::name!($field $($json)?),)*];
                let mut message = Self::default();
                while let Some(name) = map.next_key_seed($crate::json::Name(NAMES))? {
                    $(if name == Some($crate::field::name!($field $($json)?)) {
                        message.$field = map.next_value_seed($crate::json::Read::new(left))?;
                        continue;
                    })*
                    map.next_value::<serde::de::IgnoredAny>()?;
                }
                Ok(message)
            }
        }
    )*};
}
pub(crate) use messages;

/// Returns the name of a field in JSON.
macro_rules! name {
    ($field:ident) => {
        stringify!($field)
    };
    ($field:ident $json:literal) => {
        $json
    };
}
pub(crate) use name;
