//! Verifies a page from the file, so that all other code may trust its offsets.

use super::branch::CHILD_BYTES;
use super::fault::{LayoutFault, PageDamage};
use super::header::{
    KIND, Kind, MAX_KEY_BYTES, PAGE_BYTES, TreePage, checked_bytes, checksum, stored_checksum,
};
use super::leaf::{Count, LongValue, POSITION_BYTES};
use super::numbers::PageNumber;
use super::position::ValuePlace;
use super::search::head_of;

/// Verifies a page as read from the file: its checksum, its number, and that all its fields and
/// cells lie inside it. If the page starts an overflow run, `bytes` must include the pages
/// after it.
///
/// # Errors
///
/// Returns a text that says what is wrong.
pub fn decode(bytes: &[u8], number: u64) -> Result<(), String> {
    verify(bytes, PageNumber(number)).map_err(|damage| damage.to_string())
}

/// Verifies a page like [`decode`], with a typed error.
pub(crate) fn verify(bytes: &[u8], number: PageNumber) -> Result<(), PageDamage> {
    if bytes.len() < PAGE_BYTES {
        return Err(PageDamage::Short {
            length: bytes.len(),
        });
    }
    let page = TreePage::parse(bytes);
    let length = checked_bytes(bytes);
    let Some(checked) = bytes.get(..length) else {
        return Err(PageDamage::ShortRun {
            length,
            found: bytes.len(),
        });
    };
    let stored = stored_checksum(checked);
    let actual = checksum(checked);
    if stored != actual {
        return Err(PageDamage::Checksum { actual, stored });
    }
    if page.number() != number {
        return Err(PageDamage::WrongNumber {
            found: page.number(),
        });
    }
    Ok(validate(&page)?)
}

/// Verifies that all fields and cells lie inside the page and that its keys are in order.
pub(crate) fn validate(page: &TreePage) -> Result<(), LayoutFault> {
    match page.kind() {
        Some(Kind::Leaf) if page.level() == 0 => validate_slotted(page),
        Some(Kind::Branch) if page.level() > 0 => validate_slotted(page),
        Some(Kind::Leaf | Kind::Branch) => Err(LayoutFault::Level {
            level: page.level(),
        }),
        Some(Kind::Overflow | Kind::Bitmap | Kind::Directory) => Ok(()),
        None => Err(LayoutFault::UnknownKind {
            kind: page.byte(KIND),
        }),
    }
}

fn is_reference(payload: &[u8], has_checksum: bool) -> bool {
    match <[u8; POSITION_BYTES]>::try_from(payload) {
        Ok(position) => ValuePlace(u64::from_le_bytes(position)).is_valid(),
        Err(_) => {
            let (count, rest) = Count::split(payload);
            count.is_some_and(|it| it.is_inline) || LongValue::decode(rest, has_checksum).is_some()
        }
    }
}

fn validate_slotted(page: &TreePage) -> Result<(), LayoutFault> {
    let count = page.count();
    let heap = page.heap();
    let prefix_len = page.prefix_len();
    let slots_end = page.slot_offset(count);
    if prefix_len > MAX_KEY_BYTES || heap > PAGE_BYTES || slots_end > heap {
        return Err(LayoutFault::Header {
            count,
            heap,
            prefix_len,
        });
    }
    if count == 0 && page.is_branch() {
        return Err(LayoutFault::Empty);
    }
    let mut used = 0;
    for index in 0..count {
        let offset = page.cell_offset(index);
        let key_len = page.suffix_len(index);
        if offset < heap || offset + 2 + key_len > PAGE_BYTES {
            return Err(LayoutFault::SlotOutside { index, offset });
        }
        let cell = page.cell_len(index);
        if offset + cell > PAGE_BYTES {
            return Err(LayoutFault::CellOutside {
                index,
                cell,
                offset,
            });
        }
        if prefix_len + key_len > MAX_KEY_BYTES {
            return Err(LayoutFault::LongKey {
                length: prefix_len + key_len,
            });
        }
        if page.head(index) != head_of(page.suffix(index)) {
            return Err(LayoutFault::KeyHead { index });
        }
        used += cell;
        let has_checksum = page.has_checksum(index);
        if page.is_branch() {
            if page.payload(index).len() != CHILD_BYTES || (index == 0 && key_len != 0) {
                return Err(LayoutFault::Child { index });
            }
        } else if page.shape(index).is_none() || page.is_current() && !has_checksum {
            return Err(LayoutFault::NoChecksum { index });
        } else if page.payload_is_overflow(index)
            && !is_reference(page.content(index), has_checksum)
        {
            return Err(LayoutFault::Reference { index });
        }
        // A branch's first child has no key.
        let first_key = usize::from(page.is_branch());
        if index > first_key && page.suffix(index - 1) >= page.suffix(index) {
            return Err(LayoutFault::KeyOrder { index });
        }
    }
    if heap + used + page.garbage() != PAGE_BYTES {
        return Err(LayoutFault::HeapSize {
            used,
            garbage: page.garbage(),
        });
    }
    Ok(())
}
