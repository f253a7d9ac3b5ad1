//! The settings of an engine, which follow its name: `btree:gc_pace=3:inline_bytes=256`.
//!
//! A colon begins a setting only before `name=`, and outside of braces. So paths and values may
//! have colons, as in `./rocksdb.so:compression_per_level=kNoCompression:kLZ4Compression`. After
//! the first setting, a comma or a semicolon can also begin a setting, under the same conditions.

use std::fmt::{self, Display, Formatter};
use std::ops::RangeInclusive;

use super::{BackendError, Result};

/// The `name=value` pairs that follow the name of an engine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings(Vec<(String, String)>);

impl Settings {
    /// The name of the setting for the size of an engine's own cache, in MiB.
    pub const CACHE_MIB: &str = "cache_mib";

    /// Splits a text such as `btree:gc_pace=3` into the engine and its settings.
    pub fn split(text: &str) -> (&str, Self) {
        let mut depth = 0_usize;
        let mut starts = Vec::new();
        for (at, letter) in text.char_indices() {
            match letter {
                '{' => depth += 1,
                '}' => depth = depth.saturating_sub(1),
                ':' if depth == 0 && begins_setting(&text[at + 1..]) => starts.push(at),
                ',' | ';'
                    if depth == 0 && !starts.is_empty() && begins_setting(&text[at + 1..]) =>
                {
                    starts.push(at)
                }
                _ => {}
            }
        }
        starts.push(text.len());
        let mut settings = Self::default();
        for ends in starts.windows(2) {
            if let Some((name, value)) = text[ends[0] + 1..ends[1]].split_once('=') {
                settings.set(name.trim(), value.trim());
            }
        }
        (&text[..starts[0]], settings)
    }

    /// Adds a setting as the last one, and removes an earlier one of this name.
    pub fn set(&mut self, name: &str, value: impl Display) {
        self.0.retain(|(known, _)| known != name);
        self.0.push((name.to_owned(), value.to_string()));
    }

    /// Returns the names and values in their order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&**name, &**value))
    }

    /// Returns the value of a setting, if it is given.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.iter().find(|it| it.0 == name).map(|(_, value)| value)
    }

    /// Returns the value of a numeric setting, if it is given.
    ///
    /// # Errors
    /// `Setting` if it is no whole number in `range`.
    pub fn number(&self, name: &str, range: RangeInclusive<u64>) -> Result<Option<u64>> {
        let parse = |text: &str| {
            let number = text.parse().ok().filter(|it| range.contains(it));
            let (least, most) = range.clone().into_inner();
            number
                .ok_or_else(|| refused(name, text, format!("give a number from {least} to {most}")))
        };
        self.get(name).map(parse).transpose()
    }

    /// Returns whether a setting is on, if it is given.
    ///
    /// # Errors
    /// `Setting` if it is none of `true`, `false`, 1 and 0.
    pub fn switch(&self, name: &str) -> Result<Option<bool>> {
        let parse = |text: &str| match &*text.to_lowercase() {
            "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err(refused(name, text, "give true or false".into())),
        };
        self.get(name).map(parse).transpose()
    }

    /// Returns [`Settings::CACHE_MIB`] in bytes, if it is given.
    ///
    /// # Errors
    /// `Setting` if it is no number, or above a PiB.
    pub fn cache_bytes(&self) -> Result<Option<u64>> {
        let mib = self.number(Self::CACHE_MIB, 0..=1 << 30)?;
        Ok(mib.map(|mib| mib << 20))
    }

    /// Checks that `engine` knows all settings.
    ///
    /// # Errors
    /// `Setting` for the first one that is not in `known`.
    pub fn check_names(&self, engine: &str, known: &[&str]) -> Result<()> {
        let Some((name, value)) = self.iter().find(|(name, _)| !known.contains(name)) else {
            return Ok(());
        };
        let what = match known {
            [] => format!("{engine} takes no settings; leave it out"),
            _ => format!("the settings of {engine} are {}", known.join(", ")),
        };
        Err(refused(name, value, what))
    }
}

impl Display for Settings {
    /// Writes each setting with a leading colon.
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.iter()
            .try_for_each(|(name, value)| write!(f, ":{name}={value}"))
    }
}

fn begins_setting(text: &str) -> bool {
    let is_of_name = |it: char| it.is_ascii_alphanumeric() || "_-.".contains(it);
    let text = text.trim_start();
    let rest = text.trim_start_matches(is_of_name);
    rest.len() < text.len() && rest.trim_start().starts_with('=')
}

fn refused(name: &str, value: &str, what: String) -> BackendError {
    let setting = format!("{name}={value}");
    BackendError::Setting { setting, what }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random;

    #[test]
    fn an_engine_string_splits_into_settings_only_at_colons_that_precede_a_setting_name() {
        let (engine, settings) =
            Settings::split("./a:b/it.so:n=1,f=bloom:10:no: t = {x=1:y=2}:n=2");
        assert_eq!(engine, "./a:b/it.so");
        let expected = [("f", "bloom:10:no"), ("t", "{x=1:y=2}"), ("n", "2")];
        assert_eq!(Vec::from_iter(settings.iter()), expected);
        assert_eq!(settings.number("n", 1..=2).unwrap(), Some(2));
        assert!(settings.number("n", 3..=4).is_err());
    }

    #[test]
    fn any_settings_string_round_trips() {
        let letters = [':', ':', ',', '=', '=', '{', '}', 'a', 'b', ' ', 'é'];
        for seed in 0..20_000 {
            let mut state = seed;
            let letter = |_| letters[random::next(&mut state) as usize % letters.len()];
            let text: String = (0..seed % 16).map(letter).collect();
            let (engine, settings) = Settings::split(&text);
            let again = format!("{engine}{settings}");
            assert_eq!(Settings::split(&again), (engine, settings), "{text:?}");
        }
    }
}
