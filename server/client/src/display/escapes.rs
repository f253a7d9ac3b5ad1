//! Escapes the characters that control a terminal.

/// Returns `bytes` as one line of text. Control characters and invalid UTF-8 become escapes such as
/// `\n`, `\x1b` or `\u009b`.
///
/// A line of JSON keeps its meaning, because JSON's own escapes cover all characters below a space.
pub fn printable(bytes: impl AsRef<[u8]>) -> String {
    let bytes = bytes.as_ref();
    let is_plain = |block: &[u8]| {
        block
            .iter()
            .fold(true, |all, byte| all & matches!(byte, b' '..=b'~'))
    };
    // Whole blocks are checked with vector instructions.
    if bytes.chunks(256).all(is_plain)
        && let Ok(text) = str::from_utf8(bytes)
    {
        return text.to_owned();
    }
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            let code = u32::from(character);
            match character {
                '\n' | '\r' | '\t' => text.extend(character.escape_default()),
                ..' ' => text += &format!("\\x{code:02x}"),
                _ if character.is_control() || rearranges_text(character) => {
                    text += &format!("\\u{code:04x}");
                }
                _ => text.push(character),
            }
        }
        for byte in chunk.invalid() {
            text += &format!("\\x{byte:02x}");
        }
    }
    text
}

/// Returns whether a character breaks the line, or overrides the direction of the text after it.
fn rearranges_text(character: char) -> bool {
    matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_and_invalid_bytes_are_escaped_and_other_text_is_kept() {
        assert_eq!(printable("a/größe \\ \"語\""), "a/größe \\ \"語\"");
        assert_eq!(printable("\x1b]0;a\x07\n"), "\\x1b]0;a\\x07\\n");
        assert_eq!(printable("\x7f\u{9b}\u{202e}"), "\\u007f\\u009b\\u202e");
        assert_eq!(printable(b"\x9b2J"), "\\x9b2J");
    }

    #[test]
    fn no_two_bytes_give_a_control_character() {
        for bytes in (0..=u16::MAX).map(u16::to_be_bytes) {
            assert!(!printable(bytes).contains(char::is_control), "{bytes:?}");
        }
    }
}
