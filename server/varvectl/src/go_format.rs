//! Parses and prints values as Go does, for compatibility with etcdctl.

use std::fmt;
use std::time::Duration;

use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory};

/// Prints a duration as Go's `String` does: `1.234567ms`, `2s`, `1m30s`.
pub(crate) fn duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let (unit, per_unit) = match nanos {
        0 => return "0s".to_owned(),
        1..1_000 => return format!("{nanos}ns"),
        1_000..1_000_000 => ("µs", 1_000),
        1_000_000..1_000_000_000 => ("ms", 1_000_000),
        _ => ("s", 1_000_000_000),
    };
    let minute = 60 * 1_000_000_000;
    let (minutes, nanos) = match unit {
        "s" => (nanos / minute, nanos % minute),
        _ => (0, nanos),
    };
    let prefix = match (minutes / 60, minutes % 60) {
        (0, 0) => String::new(),
        (0, minutes) => format!("{minutes}m"),
        (hours, minutes) => format!("{hours}h{minutes}m"),
    };
    let digits = per_unit.to_string().len() - 1;
    let fraction = format!("{:0digits$}", nanos % per_unit);
    let fraction = fraction.trim_end_matches('0');
    let point = if fraction.is_empty() { "" } else { "." };
    format!("{prefix}{}{point}{fraction}{unit}", nanos / per_unit)
}

/// An error of Go's `strconv`. Holds the expected type, such as `Int`, and the input.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StrconvError {
    #[error("strconv.Parse{0}: parsing {text}: invalid syntax", text = quote(.1.as_bytes()))]
    Syntax(&'static str, String),
    #[error("strconv.Parse{0}: parsing {text}: value out of range", text = quote(.1.as_bytes()))]
    Range(&'static str, String),
}

/// Parses a decimal `i64`.
pub(crate) fn parse_int(text: &str) -> Result<i64, StrconvError> {
    parse_int_radix(text, 10)
}

/// Parses an `i64` in the given radix.
pub(crate) fn parse_int_radix(text: &str, radix: u32) -> Result<i64, StrconvError> {
    use std::num::IntErrorKind::{NegOverflow, PosOverflow};
    i64::from_str_radix(text, radix).map_err(|error| match error.kind() {
        PosOverflow | NegOverflow => StrconvError::Range("Int", text.to_owned()),
        _ => StrconvError::Syntax("Int", text.to_owned()),
    })
}

/// Parses a hexadecimal id like Go's `strconv.ParseUint(text, 16, 64)`.
pub(crate) fn parse_hex_id(text: &str) -> Result<u64, StrconvError> {
    if text.is_empty() || !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(StrconvError::Syntax("Uint", text.to_owned()));
    }
    u64::from_str_radix(text, 16).map_err(|_| StrconvError::Range("Uint", text.to_owned()))
}

/// A lease id, which is printed like Go's `%016x`. Rust would print a negative one as its two's
/// complement, which no command accepts.
pub(crate) struct HexLease(pub(crate) i64);

impl fmt::Display for HexLease {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            ..0 => write!(out, "-{:015x}", self.0.unsigned_abs()),
            id => write!(out, "{id:016x}"),
        }
    }
}

/// Formats bytes like Go's `%x`.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Formats each byte as `\xNN`.
pub(crate) fn hex_escaped(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect()
}

/// The characters that Go's quoted strings write as a backslash and one character, such as `\n`. The order
/// matches `ESCAPES`.
const ESCAPED: &str = "\"\\\x07\x08\x0c\n\r\t\x0b";
/// The characters that follow the backslash in Go's short string escapes, such as `n` for a newline. The
/// order matches `ESCAPED`.
const ESCAPES: &str = "\"\\abfnrtv";

/// Formats bytes like Go's `%q`.
pub(crate) fn quote(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len() + 2);
    out.push('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            quote_char(c, &mut out);
        }
        out += &hex_escaped(chunk.invalid());
    }
    out.push('"');
    out
}

fn quote_char(c: char, out: &mut String) {
    if let Some(at) = ESCAPED.find(c) {
        return out.extend(["\\", &ESCAPES[at..=at]]);
    }
    match c {
        c if is_printable(c) => out.push(c),
        c if c < ' ' || c == '\x7f' => out.push_str(&format!("\\x{:02x}", c as u32)),
        c if (c as u32) < 0x10000 => out.push_str(&format!("\\u{:04x}", c as u32)),
        c => out.push_str(&format!("\\U{:08x}", c as u32)),
    }
}

/// Returns whether Go would print `c` unescaped (`unicode.IsPrint`).
fn is_printable(c: char) -> bool {
    use GeneralCategoryGroup::{Other, Separator};
    c == ' ' || !matches!(c.general_category_group(), Other | Separator)
}

/// Parses the Go string literal at the start of `text`, in double quotes or backquotes.
/// Returns its value and the rest of the text.
pub(crate) fn unquote(text: &str) -> Option<(Vec<u8>, &str)> {
    if let Some(raw) = text.strip_prefix('`') {
        let end = raw.find('`')?;
        return Some((raw[..end].replace('\r', "").into_bytes(), &raw[end + 1..]));
    }
    let mut rest = text.strip_prefix('"')?;
    let mut bytes = Vec::new();
    loop {
        let c = rest.chars().next()?;
        rest = &rest[c.len_utf8()..];
        match c {
            '"' => return Some((bytes, rest)),
            '\n' => return None,
            '\\' => rest = unescape(rest, &mut bytes)?,
            c => bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
}

fn unescape<'t>(text: &'t str, bytes: &mut Vec<u8>) -> Option<&'t str> {
    let kind = *text.as_bytes().first()?;
    if let Some(at) = ESCAPES.find(char::from(kind)) {
        bytes.push(ESCAPED.as_bytes()[at]);
        return Some(&text[1..]);
    }
    let (digits, radix, skip) = match kind {
        b'x' => (2, 16, 1),
        b'u' => (4, 16, 1),
        b'U' => (8, 16, 1),
        b'0'..=b'7' => (3, 8, 0),
        _ => return None,
    };
    let number = text.get(skip..skip + digits)?;
    if !number.chars().all(|c| c.is_digit(radix)) {
        return None;
    }
    let number = u32::from_str_radix(number, radix).ok()?;
    match kind {
        b'u' | b'U' => {
            let c = char::from_u32(number)?;
            bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
        }
        _ => bytes.push(u8::try_from(number).ok()?),
    }
    Some(&text[skip + digits..])
}

/// Formats a size like `humanize.Bytes`: `20 kB`, `1.6 MB`.
pub(crate) fn size(bytes: u64) -> String {
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    let exponent = ((bytes as f64).ln() / 1000f64.ln()).floor();
    let value = (bytes as f64 / 1000f64.powf(exponent) * 10.0 + 0.5).floor() / 10.0;
    let decimals = if value < 10.0 { 1 } else { 0 };
    // The largest `u64` is in the exabytes.
    let unit = units.get(exponent as usize).unwrap_or(&"EB");
    format!("{value:.decimals$} {unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_lease_id_is_parsed_as_the_same_id() {
        for (id, text) in [
            (5, "0000000000000005"),
            (-5, "-000000000000005"),
            (i64::MIN, "-8000000000000000"),
        ] {
            assert_eq!(HexLease(id).to_string(), text);
            assert_eq!(parse_int_radix(text, 16), Ok(id));
        }
    }

    #[test]
    fn durations_are_formatted_as_in_go() {
        for (nanos, text) in [
            (0, "0s"),
            (15, "15ns"),
            (1_500, "1.5µs"),
            (1_437_554, "1.437554ms"),
            (1_000_445_565, "1.000445565s"),
            (2_000_000_000, "2s"),
            (90_000_000_000, "1m30s"),
            (3_600_000_000_000, "1h0m0s"),
        ] {
            assert_eq!(duration(Duration::from_nanos(nanos)), text);
        }
    }

    #[test]
    fn bytes_are_quoted_as_in_go() {
        // The output of etcdctl 3.4.23 for these bytes with -w fields.
        assert_eq!(
            quote(b"a\"b\\c\n\t\x01\xff\xc3\xa9"),
            r#""a\"b\\c\n\t\x01\xffé""#
        );
        assert_eq!(quote(b"it's\x7f"), r#""it's\x7f""#);
        assert_eq!(
            quote("\u{200b}\u{e0001}e\u{301}".as_bytes()),
            "\"\\u200b\\U000e0001e\u{301}\""
        );
    }

    #[test]
    fn go_string_literals_are_unquoted_and_malformed_ones_rejected() {
        let read = |text| unquote(text).map(|(bytes, rest)| (bytes, rest.to_owned()));
        assert_eq!(
            read(r#""a b") x"#),
            Some((b"a b".to_vec(), ") x".to_owned()))
        );
        assert_eq!(
            read(r#""a\x41b\u00e9\101\"""#),
            Some(("aAbéA\"".as_bytes().to_vec(), String::new()))
        );
        assert_eq!(read("`raw\\n`"), Some((b"raw\\n".to_vec(), String::new())));
        for bad in [
            r#""open"#,
            r#""bad\q""#,
            r#""\x4""#,
            r#""\ud800""#,
            "none",
            r#""\777""#,
        ] {
            assert_eq!(read(bad), None, "{bad}");
        }
        let every: Vec<u8> = (0..=255).collect();
        assert_eq!(unquote(&quote(&every)), Some((every, "")));
    }

    #[test]
    fn byte_sizes_are_formatted_in_rounded_decimal_units() {
        for (bytes, text) in [
            (0, "0 B"),
            (9, "9 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (20_480, "20 kB"),
            (25_000, "25 kB"),
            (1_572_864, "1.6 MB"),
            (82_854_982, "83 MB"),
            (u64::MAX, "18 EB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }

    #[test]
    fn integers_and_booleans_are_parsed_as_in_go() {
        assert_eq!(parse_int("-5"), Ok(-5));
        assert_eq!(
            parse_int("x").unwrap_err().to_string(),
            "strconv.ParseInt: parsing \"x\": invalid syntax"
        );
        assert_eq!(
            parse_int("9223372036854775808").unwrap_err().to_string(),
            "strconv.ParseInt: parsing \"9223372036854775808\": value out of range"
        );
        assert_eq!(parse_int_radix("694d", 16), Ok(0x694d));
    }
}
