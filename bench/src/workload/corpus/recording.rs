//! Reads a history as `etcdctl watch "" --prefix --rev 1 -w json` prints it, or the keys of
//! `etcdctl get "" --prefix -w json`.
//!
//! A pipe can be read only once, but the child processes of a command read the recording too. So its content
//! is copied into a temporary file, which they find through their environment.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::os::fd::AsRawFd;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use encoding_rs_io::DecodeReaderBytesBuilder;
use parking_lot::Mutex;
use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_64;

use super::History;
use super::short_strings::ShortStrings;

/// Maximum bytes that are read from a recording, because its values are held in memory.
const MAX_FILE_BYTES: u64 = 512 << 20;
/// Maximum bytes of a recorded value. Longer values are skipped, because some systems and engines
/// reject them.
const MAX_VALUE_BYTES: usize = 1_000_000;
/// Length in base64 at which a value is certainly too long. The rest of a longer text is dropped.
const MAX_TEXT_BYTES: usize = 4 * (MAX_VALUE_BYTES / 3 + 1);
/// The first bytes of the files of xz, gzip, zstd and bzip2.
const ARCHIVES: [&[u8]; 4] = [b"\xfd7zXZ", b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"BZh"];

#[derive(Deserialize)]
struct Reply {
    #[serde(rename = "Events", alias = "events")]
    events: Option<Vec<Event>>,
    kvs: Option<Vec<KeyValue>>,
}

#[derive(Deserialize)]
struct Event {
    kv: KeyValue,
}

#[derive(Deserialize)]
struct KeyValue {
    key: String,
    /// The value, which is absent for a deletion.
    value: Option<String>,
}

#[derive(Debug, Default)]
struct Recording {
    history: History,
    /// The number of values that are too long.
    skipped: usize,
}

/// The copies of the pipes that this process has read, each with the name of its environment variable.
static COPIES: Mutex<Vec<(String, File)>> = Mutex::new(Vec::new());

/// Returns the environment variables that lead a child process to the copies of pipes.
pub(crate) fn copies_of_pipes() -> Vec<(String, String)> {
    let path = |file: &File| format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
    let copies = COPIES.lock();
    Vec::from_iter(copies.iter().map(|(name, file)| (name.clone(), path(file))))
}

/// Reads the recording in the file or pipe `name`. The name `-` stands for the standard input.
pub(super) fn read_file(name: &str) -> Result<History, String> {
    let file = open(name).map_err(|why| format!("{name}: {why}"))?;
    if file.metadata().is_ok_and(|it| it.len() > MAX_FILE_BYTES) {
        let mib = MAX_FILE_BYTES >> 20;
        eprintln!("varve-bench: {name}: using only its first {mib} MiB");
    }
    let recording = read(file).map_err(|why| format!("{name}: {why}"))?;
    if recording.skipped > 0 {
        let count = recording.skipped;
        eprintln!("varve-bench: {name}: skipping values over {MAX_VALUE_BYTES} bytes: {count}");
    }
    Ok(recording.history)
}

fn open(name: &str) -> io::Result<File> {
    let variable = format!("VARVE_BENCH_PIPE_{:016X}", xxh3_64(name.as_bytes()));
    if let Some(copy) = std::env::var_os(&variable) {
        return File::open(copy);
    }
    let file = File::open(if name == "-" { "/dev/stdin" } else { name })?;
    if file.metadata()?.is_file() {
        return Ok(file);
    }
    let mut copy = tempfile::tempfile()?;
    io::copy(&mut file.take(MAX_FILE_BYTES + 1), &mut copy)?;
    copy.rewind()?;
    COPIES.lock().push((variable, copy.try_clone()?));
    Ok(copy)
}

/// Parses a recording. The last reply may be truncated, because a watch stops only when it is
/// interrupted.
fn read(file: impl Read) -> Result<Recording, String> {
    let mut file = BufReader::new(file.take(MAX_FILE_BYTES));
    let start = file.fill_buf().map_err(|it| it.to_string())?;
    if ARCHIVES.iter().any(|magic| start.starts_with(magic)) {
        return Err("it is compressed; unpack it first".to_owned());
    }
    let text = DecodeReaderBytesBuilder::new().strip_bom(true).build(file);
    let text = ShortStrings::new(text, MAX_TEXT_BYTES);
    let mut recording = Recording::default();
    let replies = serde_json::Deserializer::from_reader(BufReader::new(text)).into_iter::<Reply>();
    for (number, reply) in (1..).zip(replies) {
        let Reply { events, kvs } = match reply {
            Err(error) if error.is_eof() && number == 1 => {
                let mib = MAX_FILE_BYTES >> 20;
                return Err(format!(
                    "its first reply is cut off, or longer than {mib} MiB"
                ));
            }
            Err(error) if error.is_eof() => break,
            Err(error) => {
                return Err(format!(
                    "{error}; expected the output of `etcdctl watch -w json` or `etcdctl get -w json`"
                ));
            }
            Ok(reply) => reply,
        };
        let decode = |text| {
            STANDARD
                .decode(text)
                .map_err(|it| format!("reply {number} has invalid base64: {it}"))
        };
        let changes = events.into_iter().flatten().map(|event| event.kv);
        for KeyValue { key, value } in changes.chain(kvs.into_iter().flatten()) {
            let Some(value) = value.map(decode).transpose()? else {
                continue;
            };
            if value.len() > MAX_VALUE_BYTES {
                recording.skipped += 1;
            } else {
                let versions = recording.history.entry(decode(key)?).or_default();
                versions.push(value);
            }
        }
    }
    Ok(recording)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    const TEXT: &str = r#"{"Header":{"revision":4},"Events":[{"kv":{"key":"YQ==","value":"MQ=="}},{"type":1,"kv":{"key":"YQ=="}}]}
{"Header":{"revision":4},"Events":null}
{"Events":[{"kv":{"key":"YQ==","value":"Mg=="},"prev_kv":{"key":"YQ==","value":"MQ=="}}]}
"#;

    #[test]
    fn a_recording_is_read_despite_crlf_a_bom_utf16_or_a_truncated_last_line() {
        let utf16 = "\u{feff}".encode_utf16().chain(TEXT.encode_utf16());
        for bytes in [
            TEXT.into(),
            TEXT.replace('\n', "\r\n\r\n").into_bytes(),
            format!("\u{feff}{TEXT}").into_bytes(),
            format!("{TEXT}{}", &TEXT[..50]).into_bytes(),
            utf16.flat_map(u16::to_le_bytes).collect(),
        ] {
            let expected = History::from([(b"a".into(), vec![b"1".into(), b"2".into()])]);
            assert_eq!(read(&bytes[..]).unwrap().history, expected);
        }
    }

    #[test]
    fn the_output_of_a_get_gives_each_key_one_version() {
        let text = r#"{"header":{"revision":4},"kvs":[{"key":"YQ==","version":2,"value":"MQ=="},{"key":"Yg=="}],"count":2}"#;
        let expected = History::from([(b"a".into(), vec![b"1".into()])]);
        assert_eq!(read(text.as_bytes()).unwrap().history, expected);
        assert!(
            read(&text.as_bytes()[..80])
                .unwrap_err()
                .contains("cut off")
        );
    }

    #[test]
    fn a_value_that_is_too_long_is_counted_and_its_rest_is_not_parsed() {
        let longest = STANDARD.encode(vec![0; MAX_VALUE_BYTES]);
        let long = "A".repeat(MAX_TEXT_BYTES) + "no base64";
        let text = format!(
            r#"{{"kvs":[{{"key":"YQ==","value":"{long}"}},{{"key":"Yg==","value":"{longest}"}}]}}"#
        );
        let recording = read(text.as_bytes()).unwrap();
        assert_eq!(recording.skipped, 1);
        assert_eq!(Vec::from_iter(recording.history.into_keys()), [b"b"]);
    }

    #[test]
    fn a_recording_in_another_format_is_rejected_with_advice() {
        for (bytes, advice) in [
            (
                &b"PUT\nkey\nvalue\n"[..],
                "line 1 column 1; expected the output",
            ),
            (b"\xfd7zXZ\0", "unpack it"),
            (
                br#"{"Events":[{"kv":{"key":"?","value":""}}]}"#,
                "reply 1 has invalid base64",
            ),
        ] {
            let error = read(bytes).unwrap_err();
            assert!(error.contains(advice), "{error}");
        }
    }

    #[test]
    fn a_corrupted_recording_never_yields_extra_puts() {
        let mut random = Random::new(1);
        for _ in 0..5000 {
            let mut bytes = Vec::from(TEXT);
            for _ in 0..=random.below(3) {
                bytes[random.below(TEXT.len() as u32) as usize] = random.next_u64() as u8;
            }
            let history = read(&bytes[..]).unwrap_or_default().history;
            assert!(history.values().flatten().count() <= 3);
        }
    }
}
