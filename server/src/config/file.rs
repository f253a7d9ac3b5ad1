//! Reads the config file. It is YAML or JSON and uses the names of the flags. As in etcd, those of
//! TLS, sockets and discovery may also be in sections.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Map, Value};

use super::{ConfigError, etcd};

/// Size limit of the config file.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// The sections of etcd's config file, and the beginning of their flags.
const SECTIONS: [(&str, &str); 4] = [
    ("client-transport-security", ""),
    ("peer-transport-security", "peer-"),
    ("socket-options", "socket-"),
    ("discovery-config", "discovery-"),
];

/// Reads the settings in `path`.
pub(super) fn read(path: &Path) -> Result<Vec<(&'static str, String)>, ConfigError> {
    let failed = |why: String| ConfigError::File {
        path: path.to_owned(),
        why,
    };
    let size = std::fs::metadata(path)
        .map_err(|error| failed(error.to_string()))?
        .len();
    if size > MAX_FILE_BYTES {
        return Err(failed(format!(
            "it has {size} bytes, and the limit is {MAX_FILE_BYTES}"
        )));
    }
    let text = std::fs::read_to_string(path).map_err(|error| failed(error.to_string()))?;
    parse(&text).map_err(failed)
}

pub(super) fn parse(text: &str) -> Result<Vec<(&'static str, String)>, String> {
    let options = serde_saphyr::options! {
        duplicate_keys: serde_saphyr::DuplicateKeyPolicy::LastWins,
        // The setting knows whether `off` is a word or a switch.
        strict_booleans: true,
    };
    let document = serde_saphyr::from_str_with_options(text, options);
    let document: Option<BTreeMap<String, Value>> = document.map_err(|error| error.to_string())?;
    let (mut settings, mut sections) = (document.unwrap_or_default(), Vec::new());
    for (section, prefix) in SECTIONS {
        match settings.remove(section) {
            Some(Value::Object(entries)) => flatten(prefix, entries, &mut sections),
            None | Some(Value::Null) => {}
            Some(_) => return Err(format!("section {section:?} has no settings")),
        }
    }
    settings
        .into_iter()
        .chain(sections)
        .filter(|(_, value)| !value.is_null())
        .map(|(key, value)| {
            let flag = etcd::flag(&key).ok_or_else(|| format!("unknown setting {key:?}"))?;
            Ok((flag, scalar(&key, &value)?))
        })
        .collect()
}

/// Collects the flags of a section, also from the sections in it.
fn flatten(prefix: &str, entries: Map<String, Value>, flags: &mut Vec<(String, Value)>) {
    for (key, value) in entries {
        match value {
            Value::Object(inner) => flatten(prefix, inner, flags),
            value => flags.push((flag_of(prefix, &key), value)),
        }
    }
}

/// Returns the flag of a key in a section.
fn flag_of(prefix: &str, key: &str) -> String {
    match (prefix, key) {
        ("", "allowed-cn" | "allowed-hostname") => format!("client-cert-{key}"),
        ("", "skip-client-san-verification") => format!("peer-{key}"),
        ("peer-", "allowed-cn" | "allowed-hostname") => format!("{prefix}cert-{key}"),
        ("discovery-", "username") => "discovery-user".to_owned(),
        _ => format!("{prefix}{key}"),
    }
}

/// Converts a value to the text that a flag would have. Lists are joined by commas.
fn scalar(key: &str, value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(number) => Ok(number.to_string()),
        Value::Bool(flag) => Ok(flag.to_string()),
        Value::Array(items) => items
            .iter()
            .map(|item| scalar(key, item))
            .collect::<Result<Vec<_>, _>>()
            .map(|items| items.join(",")),
        Value::Null | Value::Object(_) => Err(format!(
            "setting {key:?} must be a string, a number or a list"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yaml_and_json() {
        let yaml = "# member\nname: n1\nheartbeat-interval: 50\nwal-dir: ''\ndata-dir:\n\
                    listen-peer-urls: [http://127.0.0.1:1, http://127.0.0.1:2]\n";
        assert_eq!(
            parse(yaml).unwrap(),
            [
                ("heartbeat-interval", "50".to_owned()),
                (
                    "listen-peer-urls",
                    "http://127.0.0.1:1,http://127.0.0.1:2".to_owned()
                ),
                ("name", "n1".to_owned()),
                ("wal-dir", String::new()),
            ]
        );
        assert_eq!(
            parse("{\"name\": \"n1\", \"election-timeout\": 900}").unwrap(),
            [
                ("election-timeout", "900".to_owned()),
                ("name", "n1".to_owned())
            ]
        );
        assert_eq!(parse("").unwrap(), []);
        assert_eq!(parse("# nothing\n").unwrap(), []);
    }

    #[test]
    fn sections_of_etcd() {
        let yaml = "name: n1\nclient-transport-security:\n  cert-file: c\n  client-cert-auth: true\n  \
                    allowed-hostname: [a, b]\npeer-transport-security:\n  cert-file: p\n  auto-tls: \
                    false\n  allowed-cn: [m]\n";
        let expected = [
            ("name", "n1"),
            ("client-cert-allowed-hostname", "a,b"),
            ("cert-file", "c"),
            ("client-cert-auth", "true"),
            ("peer-cert-allowed-cn", "m"),
            ("peer-auto-tls", "false"),
            ("peer-cert-file", "p"),
        ];
        let expected = expected.map(|(name, value)| (name, value.to_owned()));
        assert_eq!(parse(yaml).unwrap(), expected);
        let error = parse("peer-transport-security: {x: 1}").unwrap_err();
        assert_eq!(error, "unknown setting \"peer-x\"");
        assert!(parse("client-transport-security: x").is_err());
        let yaml = "socket-options: {reuse-port: true}\ndiscovery-config:\n  token: t\n  client:\n    \
                    endpoints: [a:1, b:2]\n    auth: {username: u}\n    secure: {cacert: c}\n";
        let mut found = parse(yaml).unwrap();
        found.sort_unstable();
        let expected = [
            ("discovery-cacert", "c"),
            ("discovery-endpoints", "a:1,b:2"),
            ("discovery-token", "t"),
            ("discovery-user", "u"),
            ("socket-reuse-port", "true"),
        ];
        assert_eq!(
            found,
            expected.map(|(name, value)| (name, value.to_owned()))
        );
    }

    #[test]
    fn errors_name_the_key() {
        assert_eq!(parse("nmae: x").unwrap_err(), "unknown setting \"nmae\"");
        assert!(parse("name: {a: b}").unwrap_err().contains("\"name\""));
        assert!(parse("name: [").is_err());
        assert!(parse("just text").is_err());
    }
}
