//! Makes text from users safe to show in a terminal or a log: without passwords, and without
//! characters that a terminal would execute.

mod escapes;
mod passwords;

pub use self::escapes::printable;
pub use self::passwords::{
    HIDDEN, addresses_without_passwords, without_passwords, without_secrets,
};

/// Returns a message without control characters, and without the passwords of its URLs. The message
/// keeps its line breaks and tabs.
pub fn message(text: &str) -> String {
    let text = without_passwords(text);
    let mut shown = String::with_capacity(text.len());
    for piece in text.split_inclusive(['\n', '\t']) {
        let content = piece.trim_end_matches(['\n', '\t']);
        shown += &printable(content);
        shown += &piece[content.len()..];
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_keeps_its_lines_but_has_no_escape_sequence_and_no_password() {
        let shown = message("\x1b[2J\r\n\thttp://a:b@c:1\n");
        assert_eq!(shown, "\\x1b[2J\\r\n\thttp://a:***@c:1\n");
    }
}
