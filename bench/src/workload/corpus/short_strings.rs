//! Shortens the strings in a stream of JSON. The parser holds each string in memory as a whole, even
//! one that its caller then skips.

use std::io::{Read, Result};

/// A reader that drops the bytes of each JSON string beyond a limit.
pub(super) struct ShortStrings<R> {
    input: R,
    max_bytes: usize,
    /// The number of characters so far, if the input is inside a string. An escape counts as one.
    length: Option<usize>,
    /// Whether the last byte was a backslash that begins an escape.
    is_escaped: bool,
}

impl<R> ShortStrings<R> {
    pub(super) fn new(input: R, max_bytes: usize) -> Self {
        Self {
            input,
            max_bytes,
            length: None,
            is_escaped: false,
        }
    }

    /// Returns whether the next byte of the input is kept.
    fn keeps(&mut self, byte: u8) -> bool {
        let Some(length) = &mut self.length else {
            self.length = (byte == b'"').then_some(0);
            return true;
        };
        if !std::mem::take(&mut self.is_escaped) {
            if byte == b'"' {
                self.length = None;
                return true;
            }
            self.is_escaped = byte == b'\\';
            *length += 1;
        }
        *length <= self.max_bytes
    }
}

impl<R: Read> Read for ShortStrings<R> {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        loop {
            let count = self.input.read(buffer)?;
            let mut kept = 0;
            for at in 0..count {
                buffer[kept] = buffer[at];
                kept += usize::from(self.keeps(buffer[at]));
            }
            if kept > 0 || count == 0 {
                return Ok(kept);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_strings_are_shortened_and_stay_valid() {
        let text = format!(
            r#"{{"abc": ["{}", "ab\"c\"", "abc\\"], "": 12345}}"#,
            "x".repeat(99_999)
        );
        let short = std::io::read_to_string(ShortStrings::new(text.as_bytes(), 3));
        assert_eq!(
            short.unwrap(),
            r#"{"abc": ["xxx", "ab\"", "abc"], "": 12345}"#
        );
    }
}
