//! The kinds of requests that are counted and timed.

/// The kind of a request, as a label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
#[repr(u8)]
pub enum Kind {
    Put,
    Range,
    SerializableRange,
    DeleteRange,
    Txn,
    Compaction,
    Watch,
    Other,
}

impl Kind {
    /// All kinds of requests that the metrics distinguish, in the order of their discriminants.
    pub const ALL: [Self; 8] = [
        Self::Put,
        Self::Range,
        Self::SerializableRange,
        Self::DeleteRange,
        Self::Txn,
        Self::Compaction,
        Self::Watch,
        Self::Other,
    ];

    /// Returns the label's value.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Range => "range",
            Self::SerializableRange => "serializable_range",
            Self::DeleteRange => "delete_range",
            Self::Txn => "txn",
            Self::Compaction => "compaction",
            Self::Watch => "watch",
            Self::Other => "other",
        }
    }
}

/// Number of requests of each kind.
pub type Kinds = [u32; Kind::ALL.len()];
