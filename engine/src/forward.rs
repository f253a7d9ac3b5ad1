//! Methods that a wrapper passes on unchanged.
//!
//! A wrapper that implements a trait denies `clippy::missing_trait_methods`, so that it never gets
//! a default in place of the method that it wraps.

/// Implements each method by calling the method of the same name on a field.
macro_rules! forward {
    ($field:tt: $(fn $name:ident $parameters:tt $(-> $result:ty)?;)+) => {
        $($crate::forward::forward!(@one $field $name $parameters $($result)?);)+
    };
    (@one $field:tt $name:ident (&self $(, $value:ident: $type:ty)*) $($result:ty)?) => {
        fn $name(&self $(, $value: $type)*) $(-> $result)? {
            self.$field.$name($($value),*)
        }
    };
    (@one $field:tt $name:ident (&mut self $(, $value:ident: $type:ty)*) $($result:ty)?) => {
        fn $name(&mut self $(, $value: $type)*) $(-> $result)? {
            self.$field.$name($($value),*)
        }
    };
}

pub(crate) use forward;
