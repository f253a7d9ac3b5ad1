//! Marked values, of which a test can recognize any 19 bytes in a file.

use std::collections::BTreeSet;

const MARK_BYTES: usize = 10;

/// Returns a value of `length` bytes that repeats `mark`.
pub(crate) fn marked(mark: u32, length: usize) -> Vec<u8> {
    let mut value = format!("<M{mark:07}>").repeat(length.div_ceil(MARK_BYTES));
    value.truncate(length);
    value.into()
}

/// Returns the marks that occur in `bytes`.
pub(crate) fn marks_in(bytes: &[u8]) -> BTreeSet<u32> {
    let mut marks = BTreeSet::new();
    let mut last: &[u8] = &[];
    for window in bytes.windows(MARK_BYTES) {
        if let [b'<', b'M', digits @ .., b'>'] = window
            && std::mem::replace(&mut last, digits) != digits
        {
            marks.extend(
                str::from_utf8(digits)
                    .ok()
                    .and_then(|it| it.parse::<u32>().ok()),
            );
        }
    }
    marks
}
