//! The hints that a put carries through the layers above an engine.

use crate::backend::{Batch, Keep, Placement, Result, TreeId};

/// The way in which a value is put.
#[derive(Debug, Clone, Copy)]
pub enum Put<'p> {
    /// As [`Batch::put`].
    Plain,
    /// As [`Batch::put_placed`].
    Placed(Placement),
    /// As [`Batch::put_and_keep`].
    Keeping(Keep<'p>),
    /// Like `Plain` or `Keeping`, but the value may lack the bytes that are encoded. A layer that
    /// cannot use the encoding declines the put, and changes nothing.
    Encoded(Encoding<'p>, Option<Keep<'p>>),
}

impl Put<'_> {
    /// Beside its key.
    pub const NEAR: Self = Self::Placed(Placement::Near);

    /// Makes this put in an engine's `batch`. Returns false if it is declined.
    #[inline]
    pub(crate) fn make(
        self,
        batch: &mut dyn Batch,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
    ) -> Result<bool> {
        match self {
            Self::Plain => batch.put(tree, key, value)?,
            Self::Placed(at) => batch.put_placed(tree, key, value, at)?,
            Self::Keeping(keep) => batch.put_and_keep(tree, key, value, keep)?,
            Self::Encoded(..) => return Ok(false),
        }
        Ok(true)
    }
}

/// A compressed form of a value that its writer already has: see [`Put::Encoded`].
#[derive(Debug, Clone, Copy)]
pub struct Encoding<'e> {
    /// The number of bytes of the value that precede those that it encodes.
    pub(crate) start: usize,
    /// The number of bytes that it encodes.
    pub(crate) length: usize,
    /// For a delta, the number of bytes at the end of the replaced value that are its base.
    pub(crate) former_length: Option<usize>,
    /// The delta, or else a zstd frame.
    pub(crate) bytes: &'e [u8],
    /// Whether the base of the delta is damaged, so that reads of the value must fail.
    pub(crate) is_lost: bool,
}
