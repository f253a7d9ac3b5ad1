//! The positions of the varied values on the horizontal axis of a plot.

use itertools::Itertools;
use varve_harness::duration::parse_duration;

use crate::plot::Axis;

/// Minimum ratio of the greatest value to the least for a logarithmic axis.
const MIN_LOG_SPAN: f64 = 8.0;
/// The flags that take durations, for which `1m` means a minute rather than a million.
const TIMES: &str =
    "duration maxexecutiontime warmup settle patience compact-every p99-limit rtt sync-time";

/// Returns the axis of the setting `name`, and the place of each value on it. Returns `None` unless the values are
/// several different quantities.
pub(super) fn axis(name: &str, label: &str, values: &[String]) -> Option<(Axis, Vec<f64>)> {
    let places = values.iter().map(|value| quantity(name, value));
    let places: Vec<f64> = places.collect::<Option<_>>()?;
    let labels = values.iter().map(String::as_str);
    let mut ticks = Vec::from_iter(places.iter().copied().zip(labels));
    ticks.sort_by(|a, b| a.0.total_cmp(&b.0));
    let [(least, _), .., (most, _)] = ticks[..] else {
        return None;
    };
    if ticks.iter().tuple_windows().any(|(a, b)| a.0 == b.0) {
        return None;
    }
    let axis = if least > 0.0 && most >= least * MIN_LOG_SPAN {
        Axis::log(label)
    } else {
        Axis::linear(label)
    };
    Some((axis.with_ticks(&ticks), places))
}

/// Reads a number, a time in seconds, or a size such as `4M` or `125MB/s`. The settings of engines count in powers of 1,024.
fn quantity(name: &str, text: &str) -> Option<f64> {
    if TIMES.split(' ').any(|it| it == name) {
        return Some(parse_duration(text).ok()?.as_secs_f64());
    }
    let text = text.replace('_', "").to_lowercase();
    let text = text.trim_end_matches("/s").trim_end_matches('b');
    let is_binary = name.contains(':') || text.ends_with('i');
    let text = text.strip_suffix('i').unwrap_or(text);
    let base: f64 = if is_binary { 1024.0 } else { 1000.0 };
    let mut units = ['k', 'm', 'g', 't'].into_iter().zip(1..);
    let unit = units.find_map(|(letter, power)| Some((text.strip_suffix(letter)?, power)));
    let (digits, power) = unit.unwrap_or((text, 0));
    let number = digits.trim().parse::<f64>().ok()? * base.powi(power);
    number.is_finite().then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_distinct_numbers_sizes_or_durations_get_a_numeric_axis() {
        let places = |name, values: &str| {
            let values = Vec::from_iter(values.split(',').map(str::to_owned));
            axis(name, name, &values).map(|(_, places)| places)
        };
        for (name, values, expected) in [
            ("skew", "0.99,0.5", [0.99, 0.5]),
            (
                "rocksdb:write_buffer_size",
                "64k,4M",
                [65_536.0, 4_194_304.0],
            ),
            ("recordcount", "1_000,40m", [1e3, 4e7]),
            ("disk-rate", "125MB/s,1KiB/s", [125e6, 1024.0]),
            ("sync-time", "0,5ms", [0.0, 0.005]),
            ("duration", "30,1m", [30.0, 60.0]),
        ] {
            assert_eq!(places(name, values), Some(expected.into()), "{values}");
        }
        for values in ["uniform,zipfian", "100-1000,5", "7", "1k,1000", "inf,1"] {
            assert_eq!(places("any", values), None, "{values}");
        }
    }
}
