//! Lenient parsing of URL lists, as shell scripts and templates produce them.

use crate::display::addresses_without_passwords;

/// Returns the items of a list of URLs, addresses or pairs `NAME=URL`, with their schemes in lower case.
///
/// Commas or spaces separate them. Empty items, quotes, and brackets around the list are left out.
/// No address has a use for a password, so `USER:PASSWORD@` becomes `USER:***@`, which errors may quote.
pub fn split(list: &str) -> Vec<String> {
    let list = unquoted(list);
    let inner = list.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let list = addresses_without_passwords(inner.unwrap_or(list));
    let items = list.split(',').flat_map(|item| {
        let words: Vec<_> = item.split_whitespace().collect();
        // Member names and socket paths may contain spaces, so a space is not always a separator.
        if words.iter().all(|word| word.contains(':')) && !item.contains("unix:") {
            words
        } else {
            vec![item]
        }
    });
    let items = items.map(tidy);
    items.filter(|item| !item.is_empty()).collect()
}

/// Normalizes a list of node URLs to the form that etcd requires: comma-separated, without paths
/// and without duplicates.
pub fn plain(list: &str) -> String {
    let items = split(list);
    let mut plain = Vec::new();
    for item in items.iter().map(|item| without_path(item)) {
        if !plain.contains(&item) {
            plain.push(item);
        }
    }
    plain.join(",")
}

/// Removes spaces and quotes from both ends.
pub fn unquoted(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == '"' || c == '\'')
}

/// Returns an item without quotes, and with its scheme in lower case.
pub(crate) fn tidy(item: &str) -> String {
    let item = unquoted(item);
    let Some((head, rest)) = item.split_once("://") else {
        return item.to_owned();
    };
    let (name, scheme) = head.split_at(head.rfind('=').map_or(0, |place| place + 1));
    format!("{name}{}://{rest}", unquoted(scheme).to_ascii_lowercase())
}

/// Removes everything after the port of an `http` or `https` URL.
fn without_path(item: &str) -> &str {
    match item.split_once("://") {
        Some((head, rest)) if head.ends_with("http") || head.ends_with("https") => {
            let path = rest.find(['/', '?', '#']).map_or("", |at| &rest[at..]);
            &item[..item.len() - path.len()]
        }
        _ => item,
    }
}
