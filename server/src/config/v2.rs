//! The flags of etcd that close the `/v2` API, or name its key prefix.

use varve_client::url_list::unquoted;

use super::Config;
use super::setting_error::SettingError;

/// The longest key prefix in bytes. It counts towards the length of each key.
const MAX_PREFIX_BYTES: usize = 256;

/// The flags both open and close `/v2`. The text is etcd's.
#[derive(Debug, thiserror::Error)]
#[error("--enable-v2 and --v2-deprecation are mutually exclusive: remove one of them")]
pub(super) struct V2Conflict;

/// Parses `--experimental-enable-v2v3`. Returns `None` for the empty text, which is etcd's default. A
/// final slash is dropped, because each path starts with one.
pub(super) fn prefix(text: &str) -> Result<Option<String>, SettingError> {
    let text = unquoted(text);
    if text.len() > MAX_PREFIX_BYTES {
        let max = MAX_PREFIX_BYTES;
        return Err(SettingError::TooLong { max });
    }
    Ok((!text.is_empty()).then(|| text.trim_end_matches('/').to_owned()))
}

/// Closes `/v2` if the flags leave etcd without it, although they do not name `--enable-v2`. Fails if
/// they contradict each other.
pub(super) fn finish(config: &mut Config, given: &[&str]) -> Result<(), V2Conflict> {
    if !given.contains(&"enable-v2") {
        config.http.v2 = config.http.v3 && !config.is_v2_deprecated;
    }
    if config.http.v2 && config.is_v2_deprecated {
        return Err(V2Conflict);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{Called, Invocation, load_as};
    use super::*;

    fn run(line: &str) -> Option<Config> {
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        match load_as(Called::Varve, &arguments, std::iter::empty()).ok()? {
            Invocation::Run(config) => Some(*config),
            Invocation::Print(_) => None,
        }
    }

    #[test]
    fn the_flags_that_close_http_in_etcd_close_v2() {
        for (line, is_open) in [
            ("", Some(true)),
            ("--v2-deprecation not-yet", Some(true)),
            ("--v2-deprecation write-only", Some(false)),
            ("--v2-deprecation gone --enable-v2=false", Some(false)),
            ("--enable-grpc-gateway=false", Some(false)),
            ("--enable-grpc-gateway=false --enable-v2", Some(true)),
            ("--v2-deprecation write-only --enable-v2", None),
            ("--v2-deprecation soon", None),
        ] {
            assert_eq!(run(line).map(|config| config.http.v2), is_open, "{line}");
        }
    }

    #[test]
    fn a_prefix_loses_its_final_slash_and_an_empty_one_names_none() {
        for (text, expected) in [
            ("", None),
            ("\"\"", None),
            ("/", Some("")),
            ("/old/", Some("/old")),
            ("'old'", Some("old")),
        ] {
            assert_eq!(prefix(text).unwrap().as_deref(), expected, "{text}");
        }
        assert!(prefix(&"p".repeat(MAX_PREFIX_BYTES + 1)).is_err());
    }
}
