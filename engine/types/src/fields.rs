//! Encodes and decodes messages field by field.

use crate::{DecodeError, Reader, put_bytes, put_count};

/// The type of a message's field.
pub trait Field<'a>: Sized {
    /// Size of the shortest encoding. It limits the length of a list before its elements
    /// are decoded.
    const LEAST_SIZE: usize;

    /// Appends the encoding.
    fn encode_field(&self, out: &mut Vec<u8>);

    /// Decodes a value from the front of `reader`. Errors contain `name`.
    fn decode_field(reader: &mut Reader<'a>, name: &'static str) -> Result<Self, DecodeError>;
}

macro_rules! integers {
    ($($type:ty),+) => {
        $(impl Field<'_> for $type {
            const LEAST_SIZE: usize = size_of::<Self>();

            #[inline]
            fn encode_field(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            #[inline]
            fn decode_field(
                reader: &mut Reader<'_>,
                name: &'static str,
            ) -> Result<Self, DecodeError> {
                reader.array(name).map(Self::from_le_bytes)
            }
        })+
    };
}

integers!(u32, u64, i64, u128);

/// Implements [`Field`] for strings, which have their length in front.
macro_rules! strings {
    ($($type:ty => $read:ident),+) => {
        $(impl<'a> Field<'a> for $type {
            const LEAST_SIZE: usize = 4;

            #[inline]
            fn encode_field(&self, out: &mut Vec<u8>) {
                put_bytes(out, self.as_ref());
            }

            #[inline]
            fn decode_field(from: &mut Reader<'a>, name: &'static str) -> Result<Self, DecodeError> {
                from.$read(name).map(Self::from)
            }
        })+
    };
}

strings!(&'a [u8] => bytes, Vec<u8> => bytes, &'a str => string, String => string);

impl<'a, T: Field<'a>> Field<'a> for Vec<T> {
    const LEAST_SIZE: usize = 4;

    fn encode_field(&self, out: &mut Vec<u8>) {
        put_count(out, self.len());
        for element in self {
            element.encode_field(out);
        }
    }

    fn decode_field(reader: &mut Reader<'a>, name: &'static str) -> Result<Self, DecodeError> {
        let count = reader.count(T::LEAST_SIZE, name)?;
        (0..count).map(|_| T::decode_field(reader, name)).collect()
    }
}

impl<'a, T: Field<'a>> Field<'a> for Option<T> {
    const LEAST_SIZE: usize = 1;

    fn encode_field(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.is_some()));
        self.iter().for_each(|value| value.encode_field(out));
    }

    fn decode_field(reader: &mut Reader<'a>, name: &'static str) -> Result<Self, DecodeError> {
        match reader.u8("presence")? {
            0 => Ok(None),
            1 => T::decode_field(reader, name).map(Some),
            _ => Err(reader.error("presence")),
        }
    }
}

/// Adds `encode` and `decode` to a message.
///
/// The first byte holds the booleans in brackets, if there are any. The other fields follow
/// in the given order.
#[doc(hidden)]
#[macro_export]
macro_rules! message {
    ($name:ident<$life:lifetime> { $($fields:tt)* }) => {
        impl<$life> $name<$life> {
            $crate::fields::message!(@methods $life, $($fields)*);
        }
    };
    ($name:ident { $($fields:tt)* }) => {
        impl $name {
            $crate::fields::message!(@methods '_, $($fields)*);
        }
    };
    (@methods $life:lifetime, $([$($flag:ident),+])? $($field:ident),*) => {
        /// Appends the encoding.
        pub fn encode(&self, out: &mut Vec<u8>) {
            $(out.push($crate::flags([$(self.$flag),+]));)?
            $($crate::fields::Field::encode_field(&self.$field, out);)*
        }

        /// Decodes a value from the front of `reader`.
        pub fn decode(
            reader: &mut $crate::Reader<$life>,
        ) -> Result<Self, $crate::DecodeError> {
            $(
                let flags = reader.u8("flags")?;
                let mut bits = (0..8).map(|bit| flags >> bit & 1 != 0);
                $(let $flag = bits.next().unwrap_or_default();)+
            )?
            $(let $field = $crate::fields::Field::decode_field(reader, stringify!($field))?;)*
            Ok(Self { $($($flag,)+)? $($field,)* })
        }
    };
}

/// Allows a message to be a field of another message. `least` is the length of its shortest
/// encoding.
#[doc(hidden)]
#[macro_export]
macro_rules! nested {
    ($name:ty, $least:expr) => {
        impl<'a> $crate::fields::Field<'a> for $name {
            const LEAST_SIZE: usize = $least;

            fn encode_field(&self, out: &mut Vec<u8>) {
                self.encode(out);
            }

            fn decode_field(
                reader: &mut $crate::Reader<'a>,
                _name: &'static str,
            ) -> Result<Self, $crate::DecodeError> {
                Self::decode(reader)
            }
        }
    };
}

/// Declares messages, each with its struct, its `encode` and `decode`, and its [`Field`].
///
/// Further traits to derive follow a colon. Brackets hold the booleans, which share the first
/// byte. **The order of the fields is that of the encoding.** A lifetime must be named `'a`.
#[doc(hidden)]
#[macro_export]
macro_rules! messages {
    ($(
        $(#[$doc:meta])*
        $name:ident $(<$life:lifetime>)? $(: $($derive:ident),+)?
        $([$($(#[$flag_doc:meta])* $flag:ident,)+])?
        { $($(#[$field_doc:meta])* $field:ident: $type:ty,)* }
    )+) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, $($($derive),+)?)]
        pub struct $name $(<$life>)? {
            $($(#[$field_doc])* pub $field: $type,)*
            $($($(#[$flag_doc])* pub $flag: bool,)+)?
        }

        $crate::fields::message!($name $(<$life>)? { $([$($flag),+])? $($field),* });
        $crate::fields::nested!(
            $name $(<$life>)?,
            0 $(+ [$(stringify!($flag)),+].len().div_ceil(8))?
                $(+ <$type as $crate::fields::Field<'a>>::LEAST_SIZE)*
        );
    )+};
}

/// Adds `encode` and `decode` to an enum: a byte with the variant's number, then its fields.
/// Errors call that byte `what`.
#[doc(hidden)]
#[macro_export]
macro_rules! variants {
    (
        $name:ident $(<$life:lifetime>)?, $what:literal;
        $($number:literal => $variant:ident $(($only:ident))? $({ $($field:ident),+ })?,)+
    ) => {
        impl $(<$life>)? $name $(<$life>)? {
            /// Appends the encoding.
            pub fn encode(&self, out: &mut Vec<u8>) {
                use $crate::fields::Field;
                match self {
                    $(Self::$variant $(($only))? $({ $($field),+ })? => {
                        out.push($number);
                        $($only.encode_field(out);)?
                        $($($field.encode_field(out);)+)?
                    })+
                }
            }

            /// Decodes a value from the front of `reader`.
            pub fn decode(reader: &mut $crate::Reader<$($life)?>) -> Result<Self, $crate::DecodeError> {
                use $crate::fields::Field;
                Ok(match reader.u8($what)? {
                    $($number => Self::$variant
                        $((Field::decode_field(reader, stringify!($only))?))?
                        $({ $($field: Field::decode_field(reader, stringify!($field))?),+ })?,)+
                    _ => return Err(reader.error($what)),
                })
            }
        }
    };
}

/// Declares enums that are one byte in a message. `or` names the API error for an unknown number.
#[doc(hidden)]
#[macro_export]
macro_rules! byte_enums {
    ($(
        $(#[$doc:meta])*
        $name:ident $(or $unknown:ident)? { $($(#[$meta:meta])* $variant:ident = $number:literal,)+ }
    )+) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub enum $name { $($(#[$meta])* $variant = $number,)+ }

        impl $name {
            /// Returns the value with this number.
            pub fn from_number(number: u8) -> Option<Self> {
                match number { $($number => Some(Self::$variant),)+ _ => None }
            }
        }

        impl $crate::fields::Field<'_> for $name {
            const LEAST_SIZE: usize = 1;

            fn encode_field(&self, out: &mut Vec<u8>) {
                out.push(*self as u8);
            }

            fn decode_field(
                reader: &mut $crate::Reader<'_>,
                name: &'static str,
            ) -> Result<Self, $crate::DecodeError> {
                let unknown = reader.error(name);
                $(let unknown = $crate::DecodeError { api: Some($crate::ApiError::$unknown), ..unknown };)?
                Self::from_number(reader.u8(name)?).ok_or(unknown)
            }
        }
    )+};
}

pub use {byte_enums, message, messages, nested, variants};
