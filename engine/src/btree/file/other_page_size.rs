//! Recognizes the store of a build with another page size.

use crate::backend::{BackendError, Result};
use crate::btree::page::{Meta, PAGE_BYTES, SECTOR_BYTES};
use crate::disk::File;
use crate::page_size::PAGE_SIZES;

/// Fails with `PageSize` if `file` is a store whose pages differ from those of this build. Passes
/// any other file, also one that is damaged or cannot be read.
pub(crate) fn check_page_size(file: &dyn File) -> Result<()> {
    let recorded_at = |offset: usize| {
        let mut sector = [0; SECTOR_BYTES];
        file.read_at(&mut sector, offset as u64).ok()?;
        Meta::recorded_page_bytes(&sector)
    };
    // If the first meta page is damaged, the second one lies at the offset that it records.
    let is_second_page = |bytes: &usize| recorded_at(*bytes) == Some(*bytes);
    match recorded_at(0).or_else(|| PAGE_SIZES.into_iter().find(is_second_page)) {
        Some(page_bytes) if page_bytes != PAGE_BYTES && PAGE_SIZES.contains(&page_bytes) => {
            Err(BackendError::PageSize {
                path: file.path().to_owned(),
                page_bytes,
            })
        }
        _ => Ok(()),
    }
}
