//! [`Loss`]: names the data that a rescue could not read.

use std::fmt::{self, Display};

use crate::backend::KeySpan;

/// Data that a rescue could not read.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Loss {
    /// A key whose value is damaged.
    Key(Vec<u8>),
    /// The keys of a damaged page. They lie within this span.
    Keys(KeySpan),
    /// Keys that are too long for a page, and whose names are unknown.
    LongKeys,
    /// The time to live of this lease. Its keys are rescued, and expire only when it is revoked.
    Lease(i64),
    /// The writes from the first damaged or missing record of the log on, if the store's last
    /// checkpoint lacks any. The rescued keys are those of the moment before them.
    LastWrites,
    /// A loss in the named tables of a `Kv`. Each key there begins with the length of its table's
    /// name, and that name.
    InTables(Box<Self>),
}

impl Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(key) => write!(f, "key \"{}\"", key.escape_ascii()),
            Self::Keys(KeySpan { start, end }) => {
                write!(f, "the keys from \"{}\" ", start.escape_ascii())?;
                match end {
                    Some(end) => write!(f, "to before \"{}\"", end.escape_ascii()),
                    None => f.write_str("on"),
                }
            }
            Self::LongKeys => f.write_str("some keys of over 1928 bytes"),
            Self::Lease(id) => write!(f, "the time to live of lease {id:x}, so revoke it yourself"),
            Self::LastWrites => f.write_str("the last writes, if only the damaged log had them"),
            Self::InTables(loss) => write!(f, "{loss}, in the named tables"),
        }
    }
}
