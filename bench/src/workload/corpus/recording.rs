//! Reads a history as `etcdctl watch "" --prefix --rev 1 -w json` prints it.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use encoding_rs_io::DecodeReaderBytesBuilder;
use serde::Deserialize;

use super::History;

/// Maximum bytes that are read from a recording, because its values are held in memory twice.
const MAX_FILE_BYTES: u64 = 512 << 20;
/// Maximum bytes of a recorded value. Longer values are skipped, because some systems and engines
/// reject them.
const MAX_VALUE_BYTES: usize = 1_000_000;
/// The first bytes of the files of xz, gzip, zstd and bzip2.
const ARCHIVES: [&[u8]; 4] = [b"\xfd7zXZ", b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"BZh"];

#[derive(Deserialize)]
struct Reply {
    #[serde(rename = "Events", alias = "events")]
    events: Option<Vec<Event>>,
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

pub(super) fn read_file(path: &Path) -> Result<History, String> {
    let read = File::open(path).map_err(|it| it.to_string()).and_then(read);
    read.map_err(|why| format!("{}: {why}", path.display()))
}

/// Parses a recording. The last reply may be truncated, because a watch stops only when it is
/// interrupted.
fn read(file: impl Read) -> Result<History, String> {
    let mut file = BufReader::new(file.take(MAX_FILE_BYTES));
    let start = file.fill_buf().map_err(|it| it.to_string())?;
    if ARCHIVES.iter().any(|magic| start.starts_with(magic)) {
        return Err("it is compressed; unpack it into a file".to_owned());
    }
    let text = DecodeReaderBytesBuilder::new().strip_bom(true).build(file);
    let mut history = History::new();
    let replies = serde_json::Deserializer::from_reader(BufReader::new(text)).into_iter::<Reply>();
    for (number, reply) in (1..).zip(replies) {
        let events = match reply {
            Err(error) if error.is_eof() => break,
            Err(error) => {
                return Err(format!(
                    "{error}; expected the output of `etcdctl watch -w json`"
                ));
            }
            Ok(reply) => reply.events.unwrap_or_default(),
        };
        let decode = |text| {
            STANDARD
                .decode(text)
                .map_err(|it| format!("reply {number} has invalid base64: {it}"))
        };
        for KeyValue { key, value } in events.into_iter().map(|event| event.kv) {
            let value = value.map(decode).transpose()?;
            if let Some(value) = value.filter(|it| it.len() <= MAX_VALUE_BYTES) {
                history.entry(decode(key)?).or_default().push(value);
            }
        }
    }
    Ok(history)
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
            assert_eq!(read(&bytes[..]), Ok(expected));
        }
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
            let history = read(&bytes[..]).unwrap_or_default();
            assert!(history.values().flatten().count() <= 3);
        }
    }
}
