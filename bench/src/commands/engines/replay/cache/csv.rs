//! Reads the lines of a trace in the format of Twitter's cache traces, or with other [`Columns`].
//!
//! A key may have commas and quotes without being quoted, which a general CSV reader would misread. So
//! the timestamp is taken from the left, five fields are taken from the right, and the rest is the key.

use std::io::{self, BufRead, BufReader, Read};
use std::time::Duration;

use encoding_rs_io::DecodeReaderBytesBuilder;

use super::columns::Columns;

/// Maximum length of a line. It bounds the memory that a file without line ends takes.
const MAX_LINE_BYTES: usize = 64 << 10;
/// Maximum key size in bytes: the B+tree's limit, less the prefix that a replay adds to each copy
/// of the keys.
const MAX_KEY_BYTES: u32 = 1924;
/// Maximum value size. A replay holds the longest value in memory.
const MAX_VALUE_BYTES: u32 = 64 << 20;
/// Maximum repeats of one line. A larger number is probably from another column.
const MAX_COUNT: u32 = 1_000_000;
/// Maximum timestamp in seconds. A larger one is probably a Unix time in a finer unit.
const MAX_SECONDS: f64 = 1e11;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// The errors that a spreadsheet writes in place of a number. They look like comments.
pub(super) const ERROR_CELLS: [&str; 7] = [
    "#N/A", "#DIV/0!", "#NAME?", "#NULL!", "#NUM!", "#REF!", "#VALUE!",
];
pub(super) const SEPARATORS: [u8; 3] = *b",;\t";
const COLUMNS: [&str; 7] = [
    "timestamp",
    "key",
    "key size",
    "value size",
    "client id",
    "operation",
    "TTL",
];
const OPERATIONS: [(&str, CacheOp); 11] = [
    ("get", CacheOp::Get),
    ("gets", CacheOp::Get),
    ("set", CacheOp::Set),
    ("add", CacheOp::Add),
    ("replace", CacheOp::Replace),
    ("cas", CacheOp::Replace),
    ("append", CacheOp::Extend),
    ("prepend", CacheOp::Extend),
    ("delete", CacheOp::Delete),
    ("incr", CacheOp::Count),
    ("decr", CacheOp::Count),
];

/// The operations of memcached, grouped by the engine calls that they cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CacheOp {
    Get,
    Set,
    Add,
    Replace,
    Extend,
    Count,
    Delete,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CacheRequest {
    pub(super) time: Duration,
    /// The key, padded with zeroes to its recorded size.
    pub(super) key: Vec<u8>,
    pub(super) value_size: u32,
    pub(super) operation: CacheOp,
    /// Seconds until the value expires, or 0 for never.
    pub(super) ttl: u32,
    /// How many times in a row the request was made.
    pub(super) count: u32,
}

pub(super) struct CsvReader<'i> {
    input: BufReader<Box<dyn Read + 'i>>,
    line: Vec<u8>,
    number: u64,
    /// Whether the last line ended with CR, so that an LF still belongs to it.
    is_after_cr: bool,
    columns: Option<Columns>,
}

impl<'i> CsvReader<'i> {
    /// Returns a reader of `input`, which is decoded as UTF-16 if it starts with that byte order
    /// mark.
    pub(super) fn new(input: impl Read + 'i, columns: Option<Columns>) -> Self {
        let decoded = DecodeReaderBytesBuilder::new()
            .utf8_passthru(true)
            .build(input);
        Self {
            input: BufReader::new(Box::new(decoded)),
            line: Vec::new(),
            number: 0,
            is_after_cr: false,
            columns,
        }
    }

    /// Returns the next request, or `None` at the end. An error has the line's number and advice.
    pub(super) fn next_request(&mut self) -> Result<Option<CacheRequest>, String> {
        loop {
            self.number += 1;
            let parsed = match self.read_line() {
                Ok(true) => parse_line(&self.line, self.columns.as_mut()),
                Ok(false) => return Ok(None),
                Err(error) => Err(error.to_string()),
            };
            let describe = |why| format!("line {}: {why}. {}", self.number, self.advice());
            let request = parsed.map_err(describe)?;
            if request.is_some() {
                return Ok(request);
            }
        }
    }

    fn advice(&self) -> String {
        if self.columns.is_some() {
            return "Check --columns, which counts from 1. The time must be in seconds, or be left out".into();
        }
        format!(
            "Each line needs {}, as in `0,user:1,6,100,1,set,3600`; a comment starts with #. For other \
             columns, add --columns",
            COLUMNS.join(", ")
        )
    }

    /// Reads up to LF, CR or CR LF. Returns false at the end of the input.
    fn read_line(&mut self) -> io::Result<bool> {
        self.line.clear();
        if self.is_after_cr && self.input.fill_buf()?.starts_with(b"\n") {
            self.input.consume(1);
        }
        for byte in self.input.by_ref().bytes().take(MAX_LINE_BYTES) {
            let byte = byte?;
            if matches!(byte, b'\r' | b'\n') {
                self.is_after_cr = byte == b'\r';
                return Ok(true);
            }
            self.line.push(byte);
        }
        if self.line.len() == MAX_LINE_BYTES {
            return Err(io::Error::other(format!(
                "it has no end within {MAX_LINE_BYTES} bytes"
            )));
        }
        Ok(!self.line.is_empty())
    }
}

/// Parses one line. Returns `None` for an empty row, a comment or a header, which may occur
/// anywhere in concatenated files.
fn parse_line(
    line: &[u8],
    mut columns: Option<&mut Columns>,
) -> Result<Option<CacheRequest>, String> {
    let line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line);
    let is_filler = |it: &u8| it.is_ascii_whitespace() || SEPARATORS.contains(it);
    let first = line.iter().find(|it| !is_filler(it) && **it != b'"');
    let is_error_cell = ERROR_CELLS.iter().any(|it| line.starts_with(it.as_bytes()));
    let is_comment = first == Some(&b'#') && !is_error_cell;
    let is_header = columns.as_mut().is_some_and(|it| it.try_header(line));
    // A key in the first column may begin with `#`, but a line that begins with `# ` is always
    // taken for a comment.
    let may_be_key = is_comment && !is_header && !line.trim_ascii_start().starts_with(b"# ");
    if let Some(columns) = columns
        .as_mut()
        .filter(|it| may_be_key && it.begins_with_key())
    {
        // The attempt uses a copy, because a comment must not set the separator or the header.
        let mut attempt = Columns::clone(columns);
        if let Ok(Some(request)) = attempt.parse_like_a_comment(line) {
            **columns = attempt;
            return Ok(Some(request));
        }
    }
    if first.is_none() || is_comment || is_header || line.starts_with(b"sep=") {
        return Ok(None);
    }
    if let Some(columns) = columns {
        return columns.parse(line);
    }
    let padding = line.iter().rev().take_while(|it| is_filler(it)).count();
    let line = line[..line.len() - padding].trim_ascii_start();
    parse_row(line).or_else(|why| {
        // A key may contain `#` too, so a trailing comment is assumed only if the line is otherwise
        // invalid.
        let mut comments = (0..line.len()).filter(|at| line[*at] == b'#');
        let request = comments.find_map(|at| parse_row(&line[..at]).ok());
        request.ok_or(why)
    })
}

fn parse_row(line: &[u8]) -> Result<Option<CacheRequest>, String> {
    let fields = split(line).ok_or_else(|| format!("{} has fewer than 7 fields", shown(line)))?;
    if !line.iter().any(u8::is_ascii_digit) {
        return check_header(fields).map(|()| None);
    }
    let [time, key, key_size, value_size, _, operation, ttl] = fields;
    let operation = parse_operation(bare(operation))?;
    let fields = Fields {
        time,
        key,
        key_size,
        value_size,
        operation,
        ttl,
        count: b"1",
    };
    fields.parse().map(Some)
}

/// The cells of a request, with their quotes.
pub(super) struct Fields<'l> {
    pub(super) time: &'l [u8],
    pub(super) key: &'l [u8],
    pub(super) key_size: &'l [u8],
    pub(super) value_size: &'l [u8],
    pub(super) operation: CacheOp,
    pub(super) ttl: &'l [u8],
    pub(super) count: &'l [u8],
}

impl Fields<'_> {
    pub(super) fn parse(&self) -> Result<CacheRequest, String> {
        let time = bare(self.time);
        let seconds = decimal(time).filter(|it| *it <= MAX_SECONDS);
        let seconds = seconds
            .ok_or_else(|| format!("the timestamp {} is no time in seconds", shown(time)))?;
        let key_size = whole("key size", bare(self.key_size), MAX_KEY_BYTES)?;
        Ok(CacheRequest {
            time: Duration::from_secs_f64(seconds),
            key: parse_key(self.key, key_size)?,
            value_size: whole("value size", bare(self.value_size), MAX_VALUE_BYTES)?,
            operation: self.operation,
            ttl: whole("TTL", bare(self.ttl), u32::MAX)?,
            count: whole("count", bare(self.count), MAX_COUNT)?,
        })
    }
}

/// Splits a line at the separator that follows its timestamp. The fields keep their quotes.
fn split(line: &[u8]) -> Option<[&[u8]; 7]> {
    let first = line.iter().position(|it| SEPARATORS.contains(it))?;
    let padded = line[first..].trim_ascii_start();
    let rest = if padded.first().is_some_and(|it| SEPARATORS.contains(it)) {
        padded
    } else {
        &line[first..]
    };
    let (separator, rest) = rest.split_first()?;
    let mut is_quoted = false;
    let mut from_right = rest.rsplitn(6, |byte| {
        is_quoted ^= *byte == b'"';
        byte == separator && !is_quoted
    });
    let mut fields = [&line[..first]; 7];
    for field in fields[1..].iter_mut().rev() {
        *field = from_right.next()?;
    }
    Some(fields.map(<[u8]>::trim_ascii))
}

fn inside_quotes(field: &[u8]) -> Option<&[u8]> {
    field.strip_prefix(b"\"")?.strip_suffix(b"\"")
}

pub(super) fn bare(field: &[u8]) -> &[u8] {
    inside_quotes(field).unwrap_or(field).trim_ascii()
}

/// Checks a header line. Unknown column names are accepted, but names that indicate other columns
/// or another order are rejected.
fn check_header(names: [&[u8]; 7]) -> Result<(), String> {
    if names[1].iter().any(|it| SEPARATORS.contains(it)) {
        return Err("the header has more than 7 columns".into());
    }
    if parse_operation(bare(names[5])).is_ok() {
        return Err("it has an operation, but no numbers".into());
    }
    let letters = |name: &[u8]| {
        let mut name = name.to_ascii_lowercase();
        name.retain(u8::is_ascii_alphabetic);
        name
    };
    for (name, expected) in names.into_iter().zip(COLUMNS) {
        let known = COLUMNS
            .into_iter()
            .find(|it| letters(it.as_bytes()) == letters(name));
        if known.is_some_and(|it| it != expected) {
            return Err(format!(
                "the header has {} in the place of the {expected}",
                shown(name)
            ));
        }
    }
    Ok(())
}

pub(super) fn parse_operation(field: &[u8]) -> Result<CacheOp, String> {
    let known = OPERATIONS
        .iter()
        .find(|it| field.eq_ignore_ascii_case(it.0.as_bytes()));
    known.map(|it| it.1).ok_or_else(|| {
        let names = OPERATIONS.map(|it| it.0).join(", ");
        format!("it has {}, and not an operation ({names})", shown(field))
    })
}

fn parse_key(field: &[u8], size: u32) -> Result<Vec<u8>, String> {
    let quoted = inside_quotes(field);
    let mut key = quoted.unwrap_or(field).to_vec();
    if quoted.is_some() {
        // Two quotes stand for one.
        let mut is_escape = false;
        key.retain(|byte| {
            is_escape = *byte == b'"' && !is_escape;
            !is_escape
        });
    }
    if key.is_empty() || key.len() > MAX_KEY_BYTES as usize {
        return Err(format!(
            "the key has {} bytes instead of 1 to {MAX_KEY_BYTES}",
            key.len()
        ));
    }
    key.resize(key.len().max(size as usize), 0);
    Ok(key)
}

pub(super) fn decimal(field: &[u8]) -> Option<f64> {
    let number: f64 = str::from_utf8(field).ok()?.parse().ok()?;
    (number >= 0.0).then_some(number)
}

/// Reads a number such as `100` or `100.0`. Refuses `1.000`, which may mean a thousand.
fn whole(name: &str, field: &[u8], most: u32) -> Result<u32, String> {
    let is_valid = |it: &f64| it.fract() == 0.0 && *it <= most.into() && !field.ends_with(b".000");
    let number = decimal(field).filter(is_valid).map(|it| it as u32);
    number.ok_or_else(|| {
        format!(
            "the {name} {} is no whole number from 0 to {most}",
            shown(field)
        )
    })
}

/// Quotes the start of some bytes for an error message.
pub(super) fn shown(bytes: &[u8]) -> String {
    format!("`{}`", bytes[..bytes.len().min(60)].escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    fn read(input: impl Read) -> Result<Vec<CacheRequest>, String> {
        let mut reader = CsvReader::new(input, None);
        std::iter::from_fn(|| reader.next_request().transpose()).collect()
    }

    fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
        choices[random.below(choices.len() as u32) as usize]
    }

    fn random_line(random: &mut Random, separator: &str) -> (CacheRequest, String) {
        let middle = [(); 4].map(|()| pick(random, &["", ",", ";", "\"", " ", "#", "7", "é"]));
        let key = format!("k{}y", middle.concat());
        let (name, operation) = pick(random, &OPERATIONS);
        let [time, value_size, client, ttl] = [(); 4].map(|()| random.below(100_000));
        let fields = format!(
            "{time}|{key}|{}|{value_size}|{client}|{name}|{ttl}",
            key.len()
        );
        let fields = fields.split('|').map(|field| match random.below(4) {
            0 => format!("\"{}\"", field.replace('"', "\"\"")),
            1 => format!(" {field}  "),
            _ => field.into(),
        });
        let line = fields.collect::<Vec<_>>().join(separator);
        let request = CacheRequest {
            time: Duration::from_secs(time.into()),
            key: key.into(),
            value_size,
            operation,
            ttl,
            count: 1,
        };
        (request, line + pick(random, &["", separator, " # a, b"]))
    }

    fn random_file(random: &mut Random) -> (Vec<CacheRequest>, Vec<u8>) {
        let separator = pick(random, &[",", ";", "\t"]);
        let end = pick(random, &["\n", "\r\n", "\r"]);
        let header = COLUMNS.join(separator);
        let mut requests = Vec::new();
        let mut lines = Vec::new();
        for _ in 0..random.below(8) {
            if random.below(2) == 0 {
                lines.push(pick(random, &["", " ", ",,,,,,", " # 1,\"", &header]).to_owned());
            }
            let (request, line) = random_line(random, separator);
            requests.push(request);
            lines.push(line);
        }
        let text = lines.join(end) + pick(random, &["", end]);
        let marked = format!("\u{feff}{text}");
        let bytes = match random.below(3) {
            0 if !text.is_empty() => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            1 => marked.into(),
            _ => text.into(),
        };
        (requests, bytes)
    }

    #[test]
    fn all_csv_dialects_give_the_same_requests_and_corrupt_input_never_panics() {
        for seed in 0..1000 {
            println!("seed {seed}");
            let random = &mut Random::new(seed);
            let (requests, mut bytes) = random_file(random);
            let (head, tail) = bytes.split_at(random.below(bytes.len() as u32) as usize);
            assert_eq!(read(head.chain(tail)), Ok(requests));
            for _ in 0..3 {
                let at = random.below(bytes.len() as u32) as usize;
                bytes.insert(at, pick(random, b"\0\xff\n\t\",-e9.#"));
                assert!(read(&*bytes).err().is_none_or(|it| it.starts_with("line ")));
            }
        }
    }

    #[test]
    fn an_invalid_trace_line_is_reported_with_the_reason() {
        for (line, fault) in [
            ("0,k,1,1,1,get", "fewer than 7"),
            ("0,k,1,1,1,put,0", "`put`, and not an operation"),
            ("now,k,1,1,1,get,0", "timestamp `now`"),
            ("1e99,k,1,1,1,get,0", "timestamp"),
            ("#REF!,k,1,1,1,get,0", "timestamp"),
            ("nan,k,1,1,1,get,0", "timestamp"),
            ("0,,1,1,1,get,0", "key has 0 bytes"),
            ("0,k,1925,1,1,get,0", "key size"),
            ("0,k,1,99999999999,1,set,0", "value size"),
            ("0,k,1,1.000,1,set,0", "value size"),
            ("0,k,1,\"1,000\",1,set,0", "value size"),
            ("0,k,1,1,1,set,-1", "TTL"),
            ("time,key,value_size,key_size,client,op,ttl", "in the place"),
            (",time,key,a,b,client,op,ttl", "more than 7"),
        ] {
            let error = read(format!("# note\r\n\r\n{line}").as_bytes()).unwrap_err();
            assert!(
                error.starts_with("line 3: ") && error.contains(fault),
                "{error}"
            );
        }
        assert!(read(io::repeat(b'1')).unwrap_err().contains("no end"));
    }

    #[test]
    fn a_key_is_padded_to_its_recorded_size_but_never_truncated() {
        let requests = read(&b"0,ab,3,0,0,get,0\n0,ab,1,0,0,get,0"[..]).unwrap();
        assert_eq!(requests[0].key, b"ab\0");
        assert_eq!(requests[1].key, b"ab");
    }
}
