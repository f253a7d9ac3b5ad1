//! Hides the passwords in URLs and arguments.
//!
//! The text need not be a valid URL, because errors quote invalid ones. So a password may contain
//! any character, also `/`, `,` or `@`.

/// The text that stands for a secret.
pub const HIDDEN: &str = "***";

/// The last words of the names of flags and variables whose value may be secret.
const SECRET_NAMES: [&str; 4] = ["password", "token", "user", "username"];

/// Returns a text in which each `SCHEME://USER:PASSWORD@` has [`HIDDEN`] for its password.
pub fn without_passwords(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for (number, part) in text.split_inclusive("://").enumerate() {
        // The URL ends with the word that has the first `@` of the line.
        let line = part.lines().next().unwrap_or_default();
        let at = line.find('@').filter(|_| number > 0).unwrap_or(0);
        let length = line[at..].find(char::is_whitespace);
        let url = &line[..length.map_or(line.len(), |length| at + length)];
        let colon = url.find(':').filter(|colon| {
            let (user, rest) = url.split_at(*colon);
            at > 0 && !user.contains(['/', '[', ' ', ',', '"']) && !is_port(&rest[1..])
        });
        shown += &hide(url, colon);
        shown += &part[url.len()..];
    }
    shown
}

/// Returns a list of URLs, addresses or pairs `NAME=URL` without passwords. Unlike
/// [`without_passwords`], it needs no scheme before `USER:PASSWORD@`. A valid list is unchanged.
pub fn addresses_without_passwords(list: &str) -> String {
    let mut shown = String::with_capacity(list.len());
    for part in list.split_inclusive("://") {
        let is_socket = shown.ends_with("unix://") || shown.ends_with("unixs://");
        let mut colons = part.match_indices(':').map(|(colon, _)| colon);
        let colon = colons.find(|colon| {
            let (before, rest) = part.split_at(*colon);
            let mut item = before.rsplit(',').next().unwrap_or_default();
            item = item.trim_start_matches([' ', '"', '\'']);
            let is_path = item.contains('/') && !item.contains("//")
                || matches!(item.split(':').next(), Some("unix" | "unixs"));
            let is_ipv6 = item.contains('[') && rest.contains("]:");
            !is_path && !is_ipv6 && !is_port(&rest[1..])
        });
        shown += &hide(part, colon.filter(|_| !is_socket));
    }
    shown
}

/// Returns an argument or a value that an error quotes. Hides the passwords of addresses, and all
/// text after a name such as `--password=` or `token: `, which a mistake has put into the value.
pub fn without_secrets(value: &str) -> String {
    let lower = value.to_ascii_lowercase();
    let names = SECRET_NAMES.iter();
    let found = names.flat_map(|name| lower.match_indices(name));
    let ends = found.filter_map(|(at, name)| {
        let end = at + name.len();
        let is_in_url = lower[..at].ends_with("://");
        (!is_in_url && lower[end..].starts_with(['=', ':', ' '])).then_some(end + 1)
    });
    match ends.min() {
        Some(end) => addresses_without_passwords(&value[..end]) + HIDDEN,
        None => addresses_without_passwords(value),
    }
}

/// Replaces the text between `colon` and the last `@` after it.
fn hide(text: &str, colon: Option<usize>) -> String {
    match (colon, text.rfind('@')) {
        (Some(colon), Some(at)) if colon < at => {
            format!("{}{HIDDEN}{}", &text[..=colon], &text[at..])
        }
        _ => text.to_owned(),
    }
}

/// Returns whether the text after a colon begins with a port, and not with a password.
fn is_port(text: &str) -> bool {
    let rest = text.trim_start_matches(|it: char| it.is_ascii_digit());
    let is_number = text[..text.len() - rest.len()].parse::<u16>().is_ok();
    let ends_address =
        rest.is_empty() || rest.starts_with([',', ' ', ':', ';', '"', '\'', ')', ']']);
    is_number && (ends_address || is_path(rest))
}

/// Returns whether the text after a port begins with a path, and not with the rest of a password. Only
/// the paths of the APIs may contain an `@`.
fn is_path(text: &str) -> bool {
    let word = text.split([' ', '"', '\n']).next().unwrap_or_default();
    let is_known = ["/,", "/v2/", "/v3/"].iter().any(|it| word.starts_with(it));
    word.starts_with('/') && (is_known || !word.contains('@'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_lists_and_other_text_are_unchanged() {
        for list in [
            "a=http://h:1,b@c=https://[::1]:2,d@e=http://h:3",
            "unix:///run/a:b@c,unix:a:b@c",
            "http://h:2379/v2/keys/user:ada@example.com",
            "[::1]:2379,h:1/a",
            "a=http://h:1/,b@c=http://h:2/",
        ] {
            assert_eq!(addresses_without_passwords(list), list);
            assert_eq!(without_passwords(list), list);
        }
        let text = "http://h:1: no key user:ada@example.com";
        assert_eq!(without_passwords(text), text);
    }

    #[test]
    fn a_password_that_begins_like_a_port_and_a_path_is_hidden() {
        let url = "http://u:1234/hunter2@host";
        assert_eq!(without_passwords(url), "http://u:***@host");
        assert_eq!(addresses_without_passwords(url), "http://u:***@host");
        let text = "http://h:1/health refuses ada@example.com";
        assert_eq!(without_passwords(text), text);
    }

    #[test]
    fn the_value_of_a_misplaced_flag_is_hidden() {
        assert_eq!(without_secrets("--password=a b"), "--password=***");
        assert_eq!(without_secrets("--user root:a"), "--user ***");
        assert_eq!(without_secrets("http://user:a@h"), "http://user:***@h");
    }

    #[test]
    fn no_part_of_a_random_password_is_shown() {
        let pieces = [
            "Q", "Q7", "/", ",", ":", "@Q", "#", "?", "=", "\"", "%", "ß", "[", "]",
        ];
        for seed in 0..20_000_u64 {
            let mut random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let mut password = "Q".to_owned();
            for _ in 0..seed % 7 {
                password += pieces[(random >> 32) as usize % pieces.len()];
                random = random.rotate_left(9);
            }
            if password.contains("://") {
                continue;
            }
            let url = format!("n=https://ada:{password}@[::1]:1");
            let shown = without_passwords(&format!("bad {url}, {url}: why"));
            let hidden = "n=https://ada:***@[::1]:1";
            assert_eq!(shown, format!("bad {hidden}, {hidden}: why"), "seed {seed}");
            let shown = addresses_without_passwords(&format!("h:1,ada:{password}@h:2,{url}"));
            assert_eq!(shown, format!("h:1,ada:***@h:2,{hidden}"), "seed {seed}");
        }
    }
}
