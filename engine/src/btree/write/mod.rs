//! Changing a tree, by copy-on-write.

mod batch_pages;
pub(super) mod bulk;
mod delete_range;
mod discard;
mod merge;
mod new_value;
mod pack;
pub(super) mod prefetch;
mod separators;
mod spill;
mod split;
mod tree_writer;
mod upgrade;
mod vacuum;

pub(super) use self::batch_pages::BatchPages;
pub(super) use self::discard::Discarded;
#[cfg(test)]
pub(super) use self::split::try_insert;
pub(super) use self::tree_writer::{TreeWriter, check_length};
