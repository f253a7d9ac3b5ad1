//! Declares boolean flags with the syntax of Go programs.

pub(crate) use varve_migrate::flags::GoFlag;

/// Declares arguments: first the switches that are off by default, then the others.
macro_rules! switches {
    ($(#[$outer:meta])* $name:ident { $($(#[doc = $doc:literal])+ $switch:ident),+ $(,)? }
     $({ $($fields:tt)* })?) => {
        $(#[$outer])*
        #[derive(Debug, Default, clap::Args)]
        pub(crate) struct $name {
            $($(#[doc = $doc])+
            #[arg(long, switch = false)]
            pub(crate) $switch: bool,)+
            $($($fields)*)?
        }
    };
}

pub(crate) use switches;
