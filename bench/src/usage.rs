//! Checks of the values of flags, and the names of their choices.

use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::ValueParser;
use varve_harness::duration::parse_duration;
use varve_harness::{Error, Result};

/// The beginning of the message that says why a command has failed.
pub(crate) const ERROR_PREFIX: &str = "varve-bench: ";

/// Says whether the flag with this id is on the command line.
pub(crate) type IsGiven<'a> = &'a dyn Fn(&str) -> bool;

/// Fails with the message `rule` unless `holds` is true.
pub(crate) fn require(holds: bool, rule: &str) -> Result<()> {
    holds.then_some(()).ok_or_else(|| Error::Usage(rule.into()))
}

/// Reads a duration that is not zero.
pub(crate) fn some_time(text: &str) -> std::result::Result<Duration, String> {
    let time = Some(parse_duration(text)?).filter(|time| !time.is_zero());
    time.ok_or("must not be zero".into())
}

/// Reads a count that is not zero.
pub(crate) fn some<T: FromStr + PartialOrd + Default>(
    text: &str,
) -> std::result::Result<T, &'static str> {
    let count = text.parse().ok().filter(|count| *count > T::default());
    count.ok_or("must be at least 1")
}

/// Returns a flag parser that accepts numbers from `least` to `most`.
pub(crate) fn within(least: f64, most: f64) -> ValueParser {
    ValueParser::new(move |text: &str| {
        let number = text.parse::<f64>().ok();
        let number = number.filter(|number| (least..=most).contains(number));
        number.ok_or(format!("must be from {least} to {most}"))
    })
}

/// Returns the name of a choice on the command line, which is also that in tables and JSON.
pub(crate) fn name_of(choice: impl ValueEnum) -> String {
    let value = choice.to_possible_value().unwrap_or_default();
    value.get_name().to_owned()
}

/// Returns the value that a node takes for the flag `name`, if it is among `flags`.
pub(crate) fn last_value<'f>(flags: &'f [String], name: &str) -> Option<&'f str> {
    let value = |(at, flag): (usize, &'f String)| match flag.strip_prefix(name)? {
        "" => flags.get(at + 1).map(String::as_str),
        rest => rest.strip_prefix('='),
    };
    flags.iter().enumerate().rev().find_map(value)
}
