//! Reads the config file. It is YAML or JSON, and its keys are the names of the flags. As in etcd,
//! the keys for TLS, sockets and discovery may also be in nested sections.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use serde_saphyr::Spanned;
use varve_client::display::without_secrets;
use varve_client::input::read_text_file;

use super::error::conceal;
use super::options::{self, Group};
use super::{ConfigError, etcd};

/// Size limit of the config file.
const MAX_FILE_MIB: u64 = 1;
/// Maximum number of keys and values in the config file, with its aliases expanded. Nested aliases
/// multiply, and each value takes some hundred bytes.
const MAX_VALUES: usize = 20_000;
/// Maximum bytes of those keys and values.
const MAX_TEXT_BYTES: usize = 4 << 20;
/// The nested sections of etcd's config file, each with the prefix that turns its keys into flag names.
const SECTIONS: [(&str, &str); 4] = [
    ("client-transport-security", ""),
    ("peer-transport-security", "peer-"),
    ("socket-options", "socket-"),
    ("discovery-config", "discovery-"),
];

/// Words that mark an unknown key in the config file as security-related. Such a key is an error, not a
/// warning, because ignoring it might leave a port unprotected.
const SECURITY_WORDS: [&str; 10] = [
    "auth", "ca", "cert", "cipher", "crl", "secure", "security", "ssl", "tls", "trusted",
];
/// Maximum edit distance at which an unknown key in the config file counts as a misspelled setting.
const TYPOS: usize = 3;

/// Why the text of a config file is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConfigFileError {
    #[error(transparent)]
    Syntax(Box<serde_saphyr::Error>),
    #[error(
        "with its aliases expanded, it has over {MAX_VALUES} keys and values or {} MiB of text, or is \
         nested too deeply; remove all that is no setting",
        MAX_TEXT_BYTES >> 20
    )]
    TooLarge,
    #[error("expected lines such as `name: n1`")]
    NoMapping,
    #[error("section {section:?} has no settings")]
    InvalidSection { section: &'static str },
    #[error("unknown setting {key:?}; the nearest one is {nearest:?}")]
    UnknownSetting { key: String, nearest: &'static str },
    #[error("setting {key:?} must be a string, a number or a list")]
    NoScalar { key: String },
}

/// Reads the settings in `path`, and adds a warning for each unknown key.
pub(super) fn read(
    path: &Path,
    warnings: &mut Vec<String>,
) -> Result<Vec<(&'static str, String)>, ConfigError> {
    let failed = |why: String| ConfigError::File {
        path: path.to_owned(),
        why,
    };
    let text = read_text_file(path, MAX_FILE_MIB).map_err(|error| failed(error.to_string()))?;
    parse(&text, warnings).map_err(|error| failed(error.to_string()))
}

/// Returns the error for the value of a setting in the file `path`.
pub(super) fn invalid(
    path: Option<&Path>,
    name: &str,
    text: &str,
    why: impl Display,
) -> ConfigError {
    let (value, why) = conceal(name, text, why);
    ConfigError::File {
        path: path.map(Path::to_owned).unwrap_or_default(),
        why: format!("invalid value {value:?} for {name}: {why}"),
    }
}

pub(super) fn parse(
    text: &str,
    warnings: &mut Vec<String>,
) -> Result<Vec<(&'static str, String)>, ConfigFileError> {
    let mut settings = document(text)?;
    let mut sections = Vec::new();
    for (section, prefix) in SECTIONS {
        let mut flags = Vec::new();
        match settings.remove(section) {
            Some(Value::Object(entries)) => flatten(prefix, entries, &mut flags),
            None | Some(Value::Null) => {}
            Some(_) => return Err(ConfigFileError::InvalidSection { section }),
        }
        let is_about_security = section.ends_with("security");
        sections.extend(flags.into_iter().map(|flag| (flag, is_about_security)));
    }
    let mut known = Vec::new();
    for ((key, value), is_about_security) in
        settings.into_iter().map(|it| (it, false)).chain(sections)
    {
        if value.is_null() {
            continue;
        } else if let Some(flag) = etcd::flag(&key) {
            known.push((flag, scalar(&key, &value)?));
            continue;
        }
        let unknown = ConfigFileError::UnknownSetting {
            key: without_secrets(&key),
            nearest: nearest(&key).1,
        };
        // Ignoring a misspelled security setting could leave a port open to everybody.
        if is_about_security || resembles_security(&key, &value) {
            return Err(unknown);
        }
        warnings.push(format!("config file: ignoring the {unknown}"));
    }
    Ok(known)
}

/// Parses the file. Scalars keep their original text, so `007` and `1.10` are not turned into
/// numbers.
fn document(text: &str) -> Result<BTreeMap<String, Value>, ConfigFileError> {
    // Cut off trailing YAML document markers, because templates may emit an empty second document.
    let mut end = text.len();
    let mut at = text.len();
    for line in text.split_inclusive('\n').rev() {
        at -= line.len();
        match line.split('#').next().unwrap_or_default().trim_end() {
            "---" | "..." => end = at,
            "" => {}
            _ => break,
        }
    }
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_nodes: MAX_VALUES,
            max_total_scalar_bytes: MAX_TEXT_BYTES,
            max_recorded_anchor_events: 2 * MAX_VALUES,
            max_recorded_anchor_bytes: MAX_TEXT_BYTES,
            // One anchor may have many aliases, because the limits above bound their cost.
            enforce_alias_anchor_ratio: false,
        },
        duplicate_keys: serde_saphyr::DuplicateKeyPolicy::LastWins,
        // The lines around an error may have a password.
        with_snippet: false,
        // A name such as `12345678e901` looks like an infinite number.
        non_finite_float_policy: serde_saphyr::NonFiniteFloatPolicy::PassThrough,
    };
    let document = serde_saphyr::from_str_with_options(&text[..end], options);
    let document = document.map_err(|error| match error.original_error() {
        serde_saphyr::Error::Budget { .. } => ConfigFileError::TooLarge,
        _ => ConfigFileError::Syntax(Box::new(error)),
    })?;
    match as_written(document, text) {
        Value::Object(settings) => Ok(settings.into_iter().collect()),
        Value::Null => Ok(BTreeMap::new()),
        _ => Err(ConfigFileError::NoMapping),
    }
}

/// A value in the file.
enum YamlValue {
    Null,
    Text(String),
    /// A number or a boolean. The span locates its original text.
    Plain,
    List(Vec<Spanned<Self>>),
    Section(Vec<(String, Spanned<Self>)>),
}

fn as_written(node: Spanned<YamlValue>, text: &str) -> Value {
    match node.value {
        YamlValue::Null => Value::Null,
        YamlValue::Text(text) => text.into(),
        YamlValue::Plain => {
            let span = node.defined.span();
            let bytes = span.byte_offset().zip(span.byte_len());
            let written =
                bytes.and_then(|(at, length)| text.get(at as usize..(at + length) as usize));
            written.unwrap_or_default().into()
        }
        YamlValue::List(items) => items.into_iter().map(|it| as_written(it, text)).collect(),
        YamlValue::Section(entries) => {
            let entries = entries.into_iter();
            entries
                .map(|(key, it)| (key, as_written(it, text)))
                .collect()
        }
    }
}

impl<'de> Deserialize<'de> for YamlValue {
    fn deserialize<D: Deserializer<'de>>(yaml: D) -> Result<Self, D::Error> {
        yaml.deserialize_any(Self::Null)
    }
}

macro_rules! plain {
    ($($visit:ident($kind:ty)),+) => {
        $(fn $visit<E>(self, _: $kind) -> Result<Self, E> {
            Ok(Self::Plain)
        })+
    };
}

impl<'de> Visitor<'de> for YamlValue {
    type Value = Self;

    fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("a value, a list or a section")
    }

    plain!(
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_i128(i128),
        visit_u128(u128),
        visit_f64(f64)
    );

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(Self::Null)
    }

    fn visit_str<E>(self, text: &str) -> Result<Self, E> {
        Ok(Self::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        let items = std::iter::from_fn(|| items.next_element().transpose());
        items.collect::<Result<_, _>>().map(Self::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self, A::Error> {
        let entries = std::iter::from_fn(|| entries.next_entry().transpose());
        entries.collect::<Result<_, _>>().map(Self::Section)
    }
}

/// Returns the flag or section whose name is closest to `key`, with the edit distance.
fn nearest(key: &str) -> (usize, &'static str) {
    let key: String = key
        .to_ascii_lowercase()
        .replace('_', "-")
        .chars()
        .take(100)
        .collect();
    let names = etcd::all().chain(SECTIONS.map(|(section, _)| section));
    let distances = names.map(|name| (strsim::osa_distance(&key, name), name));
    distances.min().unwrap_or_default()
}

/// Returns whether an unknown key, or a key nested in it, looks like a security setting.
fn resembles_security(key: &str, value: &Value) -> bool {
    let has_word = |name: &str| {
        let mut words = name.split(['-', '_', '.']);
        words.any(|word| {
            SECURITY_WORDS
                .iter()
                .any(|it| word.eq_ignore_ascii_case(it))
        })
    };
    let (typos, name) = nearest(key);
    let group = options::find(name).map(|setting| setting.group);
    let protects = has_word(name) || matches!(group, Some(Group::Security | Group::Auth));
    let mut below = value.as_object().into_iter().flatten();
    has_word(key)
        || (typos <= TYPOS && protects)
        || below.any(|(key, value)| resembles_security(key, value))
}

/// Collects the settings of a config file section and of its nested sections, under their flag
/// names.
fn flatten(prefix: &str, entries: Map<String, Value>, flags: &mut Vec<(String, Value)>) {
    for (key, value) in entries {
        match value {
            Value::Object(inner) => flatten(prefix, inner, flags),
            // Ignore this key, because Varve never requires a client certificate to name a host.
            _ if (prefix, &*key) == ("", "skip-client-san-verification") => {}
            value => flags.push((flag_of(prefix, &key), value)),
        }
    }
}

/// Returns the flag of a key in a section.
fn flag_of(prefix: &str, key: &str) -> String {
    match (prefix, key) {
        ("", "allowed-cn" | "allowed-hostname") => format!("client-cert-{key}"),
        ("peer-", "allowed-cn" | "allowed-hostname") => format!("{prefix}cert-{key}"),
        ("discovery-", "username") => "discovery-user".to_owned(),
        _ => format!("{prefix}{key}"),
    }
}

/// Converts a value to the text that a flag would have. Lists are joined by commas.
fn scalar(key: &str, value: &Value) -> Result<String, ConfigFileError> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Array(items) => items
            .iter()
            .map(|item| scalar(key, item))
            .collect::<Result<Vec<_>, _>>()
            .map(|items| items.join(",")),
        _ => Err(ConfigFileError::NoScalar {
            key: key.to_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    fn parse(text: &str) -> Result<Vec<(&'static str, String)>, String> {
        super::parse(text, &mut Vec::new()).map_err(|error| error.to_string())
    }

    #[test]
    fn yaml_values_that_look_like_numbers_or_booleans_keep_their_text() {
        let short = ["007", "1.10", "1e3", "0x1F", "True", "off", "1_000"];
        let long = [
            "9".repeat(23),
            format!("-{}", "9".repeat(23)),
            "9".repeat(50),
            "12345678e901".to_owned(),
        ];
        for name in short.into_iter().chain(long.iter().map(String::as_str)) {
            for text in [
                format!("name: {name}"),
                format!("---\n# é\nname: [x]\nname: {name}\n--- # the end\n\n# nothing\n"),
                format!("\u{feff}x: &n {name}\r\nname: *n\r\n---\r\n"),
            ] {
                assert_eq!(parse(&text), Ok(vec![("name", name.to_owned())]), "{text}");
            }
        }
        assert!(parse("name: a\n---\nname: b").is_err());
    }

    #[test]
    fn an_unknown_key_is_a_warning_unless_it_is_about_security() {
        let mut warnings = Vec::new();
        let settings = super::parse("nmae: x\nname: y\nlabels: {a: b}", &mut warnings)
            .map_err(|error| error.to_string());
        assert_eq!(settings, Ok(vec![("name", "y".to_owned())]));
        let text =
            "config file: ignoring the unknown setting \"nmae\"; the nearest one is \"name\"";
        assert_eq!((warnings.len(), &*warnings[1]), (2, text));
        for text in [
            "client-transport-securty: {x: 1}",
            "clientTransportSecurity: {x: 1}",
            "client_cert_auth: true",
            "keyfile: k",
            "mine: {cert-file: c}",
            "peer-transport-security: {x: 1}",
        ] {
            assert!(
                parse(text).unwrap_err().starts_with("unknown setting"),
                "{text}"
            );
        }
    }

    #[test]
    fn a_config_file_may_be_yaml_or_json() {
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
    fn etcds_transport_security_sections_map_to_tls_flags() {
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
        assert!(parse("client-transport-security: x").is_err());
        let of_clients = parse("client-transport-security: {skip-client-san-verification: true}");
        assert_eq!(of_clients, Ok(Vec::new()));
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
    fn a_malformed_config_file_is_rejected_and_a_bad_value_names_its_key() {
        assert!(parse("name: {a: b}").unwrap_err().contains("\"name\""));
        assert!(parse("name: [").is_err());
        assert!(parse("just text").is_err());
    }
}
