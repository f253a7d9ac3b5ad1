//! The flag `--columns`: reads the lines of a cache trace that has other columns than Twitter's.

use std::str::FromStr;

use super::csv::{
    CacheOp, CacheRequest, ERROR_CELLS, Fields, SEPARATORS, bare, parse_operation, shown,
};

/// The fields that a column can hold, each with its aliases. The aliases that end in `-col` are
/// those of libCacheSim.
const FIELDS: [&str; 7] = [
    "time timestamp time-col",
    "key id obj-id obj-id-col",
    "key-size",
    "size value-size obj-size obj-size-col size-col",
    "op operation op-col",
    "ttl ttl-col",
    "count op-count cnt-col",
];
const KEY: usize = 1;
const SIZE: usize = 3;
const COUNT: usize = 6;
/// The column in which Meta's traces say how often the request of a line was made.
const META_COUNT: &[u8] = b"op_count";

/// Operation names that are accepted besides memcached's. 28 and 2a are the SCSI opcodes for read
/// and write. Meta's traces have reads and writes with a lease.
const SYNONYMS: [(&str, CacheOp); 3] = [
    ("read r 28 get_lease", CacheOp::Get),
    ("write w put update insert 2a set_lease", CacheOp::Set),
    ("del remove", CacheOp::Delete),
];

#[derive(Debug, Clone, PartialEq, Eq)]
enum Column {
    /// The column at this zero-based position.
    At(usize),
    /// The column with this name in the header.
    Named(String),
}

/// The column of each of [`FIELDS`], if the file has one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Columns {
    /// The columns as the flag gives them.
    given: [Option<Column>; FIELDS.len()],
    /// The columns of `given`, with each name resolved to its position in the header.
    columns: [Option<Column>; FIELDS.len()],
    /// The field separator, as detected in the first line that has fields.
    separator: Option<u8>,
    /// The header line, if the file has one. It may recur in concatenated files.
    header: Option<Vec<u8>>,
}

impl FromStr for Columns {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut columns = [const { None }; FIELDS.len()];
        for pair in text.split(',').map(str::trim).filter(|it| !it.is_empty()) {
            let (field, column) = pair.split_once('=').unwrap_or((pair, ""));
            let field = field.trim().to_lowercase().replace('_', "-");
            let is_named = |names: &&str| names.split(' ').any(|name| name == field);
            let Some(at) = FIELDS.iter().position(is_named) else {
                return Err(format!(
                    "{field:?} is no field: name time, key, key-size, size, op, ttl or count"
                ));
            };
            let column = match (column.trim(), column.trim().parse::<usize>()) {
                ("", _) | (_, Ok(0)) => {
                    return Err(format!(
                        "{field} needs the name of a column, or its number from 1"
                    ));
                }
                (_, Ok(number)) => Column::At(number - 1),
                (name, Err(_)) => Column::Named(name.to_owned()),
            };
            if columns[at].replace(column).is_some() {
                return Err(format!("{field} has two columns"));
            }
        }
        if columns[KEY].is_none() || columns[SIZE].is_none() {
            return Err("name at least the key and the size, as in key=5,size=4".into());
        }
        Ok(Self {
            given: columns.clone(),
            columns,
            separator: None,
            header: None,
        })
    }
}

impl Columns {
    /// Uses a line as the header if the columns are given by name and the line contains all these
    /// names. A header that begins with `#` is provisional: a later header without `#` replaces it.
    pub(super) fn try_header(&mut self, line: &[u8]) -> bool {
        let names = line.trim_ascii_start();
        let is_named = |column: &Column| matches!(column, Column::Named(_));
        let stays = |header: &[u8]| !is_comment(header) || is_comment(line);
        let is_settled = self.separator.is_some() || self.header.as_deref().is_some_and(stays);
        if is_settled || !self.given.iter().flatten().any(is_named) {
            return false;
        }
        let names = names.strip_prefix(b"#").unwrap_or(names);
        let names = split(names, separator_of(names));
        let mut columns = self.given.clone();
        for column in columns.iter_mut().flatten() {
            if let Column::Named(name) = column {
                let is_named = |cell: &&[u8]| bare(cell).eq_ignore_ascii_case(name.as_bytes());
                let Some(at) = names.iter().position(is_named) else {
                    return false;
                };
                *column = Column::At(at);
            }
        }
        self.columns = columns;
        self.set_header(line, &names);
        true
    }

    /// Takes `line`, which has these `names`, as the header. Its column of repeats counts even if
    /// the flag does not name it, because the load would be another one without them.
    fn set_header(&mut self, line: &[u8], names: &[&[u8]]) {
        self.header = Some(line.to_vec());
        if self.given[COUNT].is_none() {
            let is_count = |name: &&[u8]| bare(name).eq_ignore_ascii_case(META_COUNT);
            self.columns[COUNT] = names.iter().position(is_count).map(Column::At);
        }
    }

    /// Returns whether the key is the first column. A line that begins with `#` may then be a
    /// request.
    pub(super) fn begins_with_key(&self) -> bool {
        let [_, key, ..] = &self.columns;
        matches!(key, Some(Column::At(0)))
    }

    /// Like [`Self::parse`], for a line that begins with `#`. A line with only spaces between its
    /// words is a comment, unless a request or a header without `#` has shown that spaces separate
    /// the columns.
    pub(super) fn parse_like_a_comment(
        &mut self,
        line: &[u8],
    ) -> Result<Option<CacheRequest>, String> {
        let header = self.header.as_deref().filter(|it| !is_comment(it));
        let separator = self.separator.or(header.map(separator_of));
        if separator != Some(b' ') && separator_of(line) == b' ' {
            return Ok(None);
        }
        self.parse(line)
    }

    /// Returns the request of a line that is neither empty nor a comment, or `None` for the header.
    pub(super) fn parse(&mut self, line: &[u8]) -> Result<Option<CacheRequest>, String> {
        if self.header.as_deref() == Some(line) {
            return Ok(None);
        }
        let is_first = self.separator.is_none() && self.header.is_none();
        let cells = split(
            line,
            *self.separator.get_or_insert_with(|| separator_of(line)),
        );
        let mut found = [None; FIELDS.len()];
        for (cell, column) in found.iter_mut().zip(&self.columns) {
            *cell = column
                .as_ref()
                .map(|it| cell_in(&cells, it, line))
                .transpose()?;
        }
        let [time, key, key_size, size, operation, ttl, count] = found;
        let size = size.unwrap_or_default();
        if is_first && is_word(bare(size)) {
            self.set_header(line, &cells);
            return Ok(None);
        }
        let fields = Fields {
            time: time.unwrap_or(b"0"),
            key: key.unwrap_or_default(),
            key_size: key_size.unwrap_or(b"0"),
            value_size: size,
            // A trace without operations has only reads, and a cache stores an object after a miss.
            operation: operation.map_or(Ok(CacheOp::Add), |it| operation_in(bare(it)))?,
            ttl: ttl.unwrap_or(b"0"),
            count: count.unwrap_or(b"1"),
        };
        fields.parse().map(Some)
    }
}

fn is_comment(line: &[u8]) -> bool {
    line.trim_ascii_start().starts_with(b"#")
}

/// Returns whether a cell has a letter, and is neither a malformed number nor a spreadsheet's error.
/// Text that is not UTF-8 counts as letters.
fn is_word(cell: &[u8]) -> bool {
    let is_name = |text: &str| {
        text.contains(char::is_alphabetic)
            && text.parse::<f64>().is_err()
            && !ERROR_CELLS.contains(&text)
    };
    str::from_utf8(cell).map_or(true, is_name)
        && !matches!(cell.first(), Some(b'0'..=b'9' | b'-' | b'+'))
}

fn cell_in<'l>(cells: &[&'l [u8]], column: &Column, line: &[u8]) -> Result<&'l [u8], String> {
    match column {
        Column::At(at) => {
            let missing = || format!("{} has no column {}", shown(line), at + 1);
            cells.get(*at).copied().ok_or_else(missing)
        }
        Column::Named(name) => Err(format!(
            "no header before it has all named columns, such as `{name}`"
        )),
    }
}

fn operation_in(cell: &[u8]) -> Result<CacheOp, String> {
    let is_named = |names: &str| {
        names
            .split(' ')
            .any(|it| cell.eq_ignore_ascii_case(it.as_bytes()))
    };
    match SYNONYMS.iter().find(|(names, _)| is_named(names)) {
        Some((_, operation)) => Ok(*operation),
        None => parse_operation(cell),
    }
}

/// Returns the first separator outside quotes, or else a space.
fn separator_of(line: &[u8]) -> u8 {
    let unquoted = line.split(|byte| *byte == b'"').step_by(2).flatten();
    let found = unquoted.copied().find(|byte| SEPARATORS.contains(byte));
    found.unwrap_or(b' ')
}

/// Splits a line outside quotes. The cells keep their quotes.
fn split(line: &[u8], separator: u8) -> Vec<&[u8]> {
    let mut is_quoted = false;
    let cells = line.split(|byte| {
        is_quoted ^= *byte == b'"';
        *byte == separator && !is_quoted
    });
    let cells = cells.map(<[u8]>::trim_ascii);
    // Consecutive spaces count as one separator.
    cells
        .filter(|it| separator != b' ' || !it.is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::csv::CsvReader;
    use super::*;
    use crate::random::Random;

    fn read(columns: &str, text: &[u8]) -> Result<Vec<CacheRequest>, String> {
        let mut reader = CsvReader::new(text, Some(columns.parse()?));
        std::iter::from_fn(|| reader.next_request().transpose()).collect()
    }

    #[test]
    fn no_request_in_a_cache_trace_is_mistaken_for_a_comment_or_a_header() {
        let requests = read("key=1,size=2", b"# 2 requests\n#tag,100\nb,100\n").unwrap();
        assert_eq!(requests.len(), 2);
        for (columns, text) in [
            ("key=key,size=size", "key size\n#a 100\nb 100"),
            ("key=key,size=2", "key,size\nkey,100\nb,100"),
        ] {
            assert_eq!(read(columns, text.as_bytes()).map(|it| it.len()), Ok(2));
        }
        for first in [
            "a,1O0",
            "a,-1",
            "a,",
            "a,.5",
            "a,?",
            "a,#N/A",
            "a,#NULL!",
            "a,NaN",
            "a,１００",
        ] {
            assert!(read("key=1,size=2", format!("{first}\nb,100\n").as_bytes()).is_err());
        }
    }

    #[test]
    fn a_comment_in_a_cache_trace_is_mistaken_for_neither_a_request_nor_the_header() {
        for (columns, head) in [
            ("key=1,size=2", "#version 2"),
            ("key=1,size=2", "## 2 requests"),
            ("key=1,size=2", "ключ,размер"),
            ("key=1,size=2", "key,#bytes"),
            ("key=1,size=2", "_key,(size)"),
            (
                "key=key,size=size",
                "# the key and size of each request\nkey,size",
            ),
            ("key=key,size=size", "# time, key, size\nkey,size"),
            ("key=key,size=size", "# key size\n#version 2\nkey,size"),
        ] {
            let requests = read(columns, format!("{head}\na,100\nb,100\n").as_bytes());
            assert_eq!(requests.map(|it| it.len()), Ok(2), "{head}");
        }
    }

    #[test]
    fn columns_are_found_by_number_or_name_in_any_spelling() {
        let request = |operation, key: &str| CacheRequest {
            time: Duration::from_secs(7),
            key: key.into(),
            value_size: 512,
            operation,
            ttl: 0,
            count: 1,
        };
        let expected = vec![request(CacheOp::Set, "a"), request(CacheOp::Get, "b")];
        let clean = "version,time,op,size,lbn\n1,7,2a,512,a\n1,7,28,512,b\n";
        let texts = [
            clean.to_owned(),
            format!("\u{feff}{}", clean.replace('\n', "\r\n\r\n")),
            format!("# note\n# {}", clean.replace(',', ", ")),
            clean.replace(',', ";").replace("2a", "\"WRITE\""),
            clean.replace(',', "\t"),
            clean.replace(',', "  "),
            clean.replace("\n1,7,28", "\nversion,time,op,size,lbn\n1,7,28"),
        ];
        for columns in [
            "time-col=2, op-col=3, obj-size-col=4, obj-id-col=5",
            "time=time,op=3,size=Size,key=lbn",
        ] {
            for text in &texts {
                assert_eq!(
                    read(columns, text.as_bytes()),
                    Ok(expected.clone()),
                    "{text:?}"
                );
            }
        }
        let without_operation = read("time=1,key=2,size=3", b"7,\"a,b\",512");
        assert_eq!(without_operation, Ok(vec![request(CacheOp::Add, "a,b")]));
    }

    #[test]
    fn the_repeats_and_the_leases_of_metas_traces_count() {
        let text = b"key,op,size,op_count,n\na,GET_LEASE,0,18,2\na,SET_LEASE,90,1,3\n";
        for (columns, [gets, sets]) in [
            ("key=key,op=op,size=size", [18, 1]),
            ("key=1,op=2,size=3", [18, 1]),
            ("key=1,op=2,size=3,count=n", [2, 3]),
        ] {
            let requests = read(columns, text).unwrap();
            let found = Vec::from_iter(requests.iter().map(|it| (it.operation, it.count)));
            assert_eq!(found, [(CacheOp::Get, gets), (CacheOp::Set, sets)]);
        }
        let error = read("key=1,size=2,count=3", b"a,1,many").unwrap_err();
        assert!(error.contains("line 1: the count `many`"), "{error}");
    }

    #[test]
    fn an_invalid_columns_flag_or_trace_line_is_reported_with_the_reason() {
        for (columns, fault) in [
            ("key=1", "at least the key and the size"),
            ("key=0,size=2", "number from 1"),
            ("key=1,size=2,id=3", "two columns"),
            ("key=1,size=2,colour=3", "no field"),
            ("key=1,size=9", "line 1: `a,1` has no column 9"),
            ("key=name,size=2", "line 1: no header"),
            ("key=1,size=2", "line 2: the value size `x`"),
            ("key=1,size=2,op=1", "not an operation"),
        ] {
            let error = read(columns, b"a,1\nb,x").unwrap_err();
            assert!(error.contains(fault), "{error}");
        }
    }

    #[test]
    fn no_trace_text_makes_the_column_parser_panic() {
        let symbols = b"ab01,,;\t \"#\n\n\r\xff";
        for seed in 0..2000 {
            let mut random = Random::new(seed);
            let text = [(); 30].map(|()| symbols[random.below(symbols.len() as u32) as usize]);
            for columns in ["key=1,size=2,time=3", "key=a,size=b"] {
                let error = read(columns, &text).err();
                assert!(
                    error.is_none_or(|it| it.starts_with("line ")),
                    "seed {seed}"
                );
            }
        }
    }
}
