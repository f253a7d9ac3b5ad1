//! The `table` format. The simple format uses the same rows.

use varve_client::display::printable;
use varve_protocol::{HashKvResponse, KeyVersion, MemberListResponse, SpaceLine, StatusResponse};

use super::{At, Health, SnapshotStatus, Span, kind_of};
use crate::go_format::{hex_escaped, size};
use crate::time::format_time;

/// Width of a table cell above which it is wrapped between words.
const CELL_WIDTH: usize = 30;

/// A table with centred headings and right-aligned cells.
pub(super) struct TextTable {
    headings: Vec<&'static str>,
    pub(super) rows: Vec<Vec<String>>,
}

/// A table that is being built, with a row for each element of a list.
struct Columns<'a, T>(&'a [T], TextTable);

impl<'a, T> Columns<'a, T> {
    fn of(list: &'a [T]) -> Self {
        let headings = Vec::new();
        let rows = vec![Vec::new(); list.len()];
        Self(list, TextTable { headings, rows })
    }

    fn with<C: ToString>(mut self, heading: &'static str, cell: impl Fn(&'a T) -> C) -> Self {
        self.1.headings.push(heading);
        for (row, element) in self.1.rows.iter_mut().zip(self.0) {
            row.push(printable(cell(element).to_string()));
        }
        self
    }

    fn done(self) -> TextTable {
        self.1
    }
}

pub(super) fn members(list: &MemberListResponse) -> TextTable {
    Columns::of(&list.members)
        .with("ID", |it| format!("{:x}", it.id))
        .with("STATUS", |it| match &*it.name {
            "" => "unstarted",
            _ => "started",
        })
        .with("NAME", |it| &it.name)
        .with("PEER ADDRS", |it| it.peer_urls.join(","))
        .with("CLIENT ADDRS", |it| it.client_urls.join(","))
        .with("IS LEARNER", |it| it.is_learner)
        .done()
}

pub(super) fn health(list: &[Health]) -> TextTable {
    Columns::of(list)
        .with("ENDPOINT", |it| &it.endpoint)
        .with("HEALTH", |it| it.error.is_empty())
        .with("TOOK", |it| &it.took)
        .with("ERROR", |it| &it.error)
        .done()
}

/// The positions of the columns of [`status`] that etcd 3.5 does not have.
const NEW_IN_3_6: [usize; 6] = [3, 5, 6, 7, 14, 15];

pub(super) fn status(list: &[At<StatusResponse>], is_3_5: bool) -> TextTable {
    let size = |bytes: i64| size(u64::try_from(bytes).unwrap_or(0));
    let unused =
        |it: &StatusResponse| format!("{}%", 100 - it.db_size_in_use * 100 / it.db_size.max(1));
    let mut table = Columns::of(list)
        .with("ENDPOINT", |it| &it.endpoint)
        .with("ID", |it| format!("{:x}", it.answer.header.member_id))
        .with("VERSION", |it| &it.answer.body.version)
        .with("STORAGE VERSION", |it| &it.answer.body.storage_version)
        .with("DB SIZE", |it| size(it.answer.body.db_size))
        .with("IN USE", |it| size(it.answer.body.db_size_in_use))
        .with("PERCENTAGE NOT IN USE", |it| unused(&it.answer.body))
        .with("QUOTA", |it| size(it.answer.body.db_size_quota))
        .with("IS LEADER", |it| {
            it.answer.body.leader == it.answer.header.member_id
        })
        .with("IS LEARNER", |it| it.answer.body.is_learner)
        .with("RAFT TERM", |it| it.answer.body.raft_term)
        .with("RAFT INDEX", |it| it.answer.body.raft_index)
        .with("RAFT APPLIED INDEX", |it| it.answer.body.raft_applied_index)
        .with("ERRORS", |it| it.answer.body.errors.join(", "))
        // Varve has no downgrades.
        .with("DOWNGRADE TARGET VERSION", |_| "")
        .with("DOWNGRADE ENABLED", |_| false)
        .done();
    if is_3_5 {
        for column in NEW_IN_3_6.into_iter().rev() {
            table.headings.remove(column);
            for row in &mut table.rows {
                row.remove(column);
            }
        }
    }
    table
}

pub(super) fn hash_kv(list: &[At<HashKvResponse>], has_revision: bool) -> TextTable {
    let mut columns = Columns::of(list)
        .with("ENDPOINT", |it| &it.endpoint)
        .with("HASH", |it| it.answer.body.hash32());
    if has_revision {
        columns = columns.with("HASH REVISION", |it| it.answer.body.hash_revision);
    }
    columns.done()
}

pub(super) fn space(lines: &[SpaceLine], hex: bool) -> TextTable {
    Columns::of(lines)
        .with("NAME", |it| text(&it.name, hex))
        .with("KEYS", |it| it.keys)
        .with("BYTES", |it| it.bytes)
        .done()
}

pub(super) fn history(versions: &[KeyVersion], hex: bool) -> TextTable {
    Columns::of(versions)
        .with("REVISION", |it| it.revision)
        .with("TIME", |it| format_time(it.time).unwrap_or_default())
        .with("TYPE", kind_of)
        .with("VERSION", |it| it.version)
        .with("VALUE", |it| text(&it.value, hex))
        .done()
}

/// Formats a key or a value for people.
pub(super) fn text(bytes: &[u8], hex: bool) -> String {
    if hex {
        hex_escaped(bytes)
    } else {
        printable(bytes)
    }
}

pub(super) fn snapshot_status(status: &SnapshotStatus) -> TextTable {
    let counted = match status.since {
        None => "TOTAL KEYS",
        Some(_) => "CHANGES",
    };
    let mut columns = Columns::of(std::slice::from_ref(status))
        .with("HASH", |it| format!("{:x}", it.hash))
        .with("REVISION", |it| it.revision)
        .with(counted, |it| it.total_keys)
        .with("TOTAL SIZE", |it| size(it.total_size));
    if let Some(version) = &status.version {
        columns = columns.with("VERSION", |_| version);
    }
    if let Some(since) = status.since {
        columns = columns.with("SINCE", |_| since);
    }
    columns.done()
}

pub(super) fn backup_status(spans: &[Span]) -> TextTable {
    let revisions = |it: &Span| format!("{} to {}", it.first_revision, it.revision);
    Columns::of(spans)
        .with("CHAIN", |it| &it.chain)
        .with("FROM", |it| &it.from)
        .with("TO", |it| &it.to)
        .with("REVISIONS", revisions)
        .with("AGE", |it| format!("{}s", it.age_seconds))
        .with("HISTORY", |it| &it.history)
        .done()
}

impl TextTable {
    pub(super) fn render(&self) -> Vec<u8> {
        let wrapped = |row: &Vec<String>| row.iter().map(|cell| wrap(cell)).collect();
        let rows: Vec<Vec<Vec<String>>> = self.rows.iter().map(wrapped).collect();
        let mut widths = Vec::new();
        let mut rule = String::new();
        let mut headings = String::new();
        for (column, heading) in self.headings.iter().enumerate() {
            let lines = rows.iter().flat_map(|row| &row[column]);
            let widest = lines
                .map(|line| width(line))
                .fold(heading.len(), usize::max);
            let left = " ".repeat((widest - heading.len()) / 2);
            let right = " ".repeat(widest - heading.len() - left.len());
            headings += &format!("| {left}{heading}{right} ");
            rule += &format!("+{}", "-".repeat(widest + 2));
            widths.push(widest);
        }
        rule += "+\n";
        let mut out = format!("{rule}{headings}|\n{rule}");
        for row in &rows {
            let height = row.iter().map(Vec::len).max().unwrap_or(1);
            for line in 0..height {
                for (cell, column) in row.iter().zip(&widths) {
                    let text = cell.get(line).map_or("", String::as_str);
                    out.push_str(&format!("| {}{text} ", " ".repeat(column - width(text))));
                }
                out.push_str("|\n");
            }
        }
        out.push_str(&rule);
        out.into_bytes()
    }
}

fn width(text: &str) -> usize {
    text.chars().count()
}

/// Wraps a text between words into lines of up to [`CELL_WIDTH`], or its longest word.
/// The lines become as even as possible: the sum of the squares of their unused widths,
/// except the last line's, is minimal.
fn wrap(text: &str) -> Vec<String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let longest = words.iter().map(|word| width(word)).max().unwrap_or(0);
    let limit = CELL_WIDTH.max(longest);
    // For the words from `i` on: the minimal cost, and the end of the first line.
    let mut best = vec![(0usize, words.len()); words.len() + 1];
    for i in (0..words.len()).rev() {
        let mut length = 0;
        let mut choice = (usize::MAX, words.len());
        for (j, word) in words.iter().enumerate().skip(i) {
            length += width(word) + usize::from(j > i);
            if length > limit {
                break;
            }
            let cost = if j + 1 == words.len() {
                0
            } else {
                (limit - length).pow(2) + best[j + 1].0
            };
            if cost < choice.0 {
                choice = (cost, j + 1);
            }
        }
        best[i] = choice;
    }
    let mut lines = Vec::new();
    let mut start = 0;
    while start < words.len() {
        let end = best[start].1;
        lines.push(words[start..end].join(" "));
        start = end;
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn health_of(endpoint: &str, took: &str, error: &str) -> Health {
        Health {
            endpoint: endpoint.to_owned(),
            took: took.to_owned(),
            error: error.to_owned(),
        }
    }

    #[test]
    fn a_table_is_laid_out_as_in_etcdctl() {
        let list = [
            health_of("127.0.0.1:23790", "4.305221ms", ""),
            health_of("127.0.0.1:1", "1.001298161s", "context deadline exceeded"),
        ];
        let expected = "\
+-----------------+--------+--------------+---------------------------+
|    ENDPOINT     | HEALTH |     TOOK     |           ERROR           |
+-----------------+--------+--------------+---------------------------+
| 127.0.0.1:23790 |   true |   4.305221ms |                           |
|     127.0.0.1:1 |  false | 1.001298161s | context deadline exceeded |
+-----------------+--------+--------------+---------------------------+
";
        assert_eq!(String::from_utf8(health(&list).render()).unwrap(), expected);
    }

    #[test]
    fn a_table_without_rows_prints_its_header() {
        let expected = "\
+----------+----+---------+-----------------+---------+--------+-----------------------+-------+-----------+------------+-----------+------------+--------------------+--------+--------------------------+-------------------+
| ENDPOINT | ID | VERSION | STORAGE VERSION | DB SIZE | IN USE | PERCENTAGE NOT IN USE | QUOTA | IS LEADER | IS LEARNER | RAFT TERM | RAFT INDEX | RAFT APPLIED INDEX | ERRORS | DOWNGRADE TARGET VERSION | DOWNGRADE ENABLED |
+----------+----+---------+-----------------+---------+--------+-----------------------+-------+-----------+------------+-----------+------------+--------------------+--------+--------------------------+-------------------+
+----------+----+---------+-----------------+---------+--------+-----------------------+-------+-----------+------------+-----------+------------+--------------------+--------+--------------------------+-------------------+
";
        assert_eq!(
            String::from_utf8(status(&[], false).render()).unwrap(),
            expected
        );
    }

    #[test]
    fn long_table_cells_wrap_at_spaces() {
        assert_eq!(wrap(""), Vec::<String>::new());
        assert_eq!(
            wrap("memberID:1 alarm:NOSPACE , etcdserver: no leader"),
            ["memberID:1 alarm:NOSPACE ,", "etcdserver: no leader"]
        );
        assert_eq!(wrap(&"x".repeat(50)), ["x".repeat(50)]);
    }
}
