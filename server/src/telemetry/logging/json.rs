//! Log lines as JSON objects with the fields of etcd's log: `level`, `ts`, `caller` and `msg`, and
//! then those of the event.

use std::fmt::{self, Debug, Display, Write};

use jiff::Timestamp;
use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;
use varve_client::display::{printable, without_passwords};

/// Formats events as lines.
pub(super) struct JsonLines;

impl<S, N> FormatEvent<S, N> for JsonLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let metadata = event.metadata();
        let mut fields = JsonFields::default();
        event.record(&mut fields);
        let caller = match (metadata.file(), metadata.line()) {
            (Some(file), Some(line)) => format!("{}:{line}", with_folder(file)),
            _ => metadata.target().to_owned(),
        };
        let JsonFields { message, others } = fields;
        writer.write_str(&line(*metadata.level(), &caller, &message, &others))
    }
}

/// Returns a line. `others` is empty or `,"name":value,...`.
pub(super) fn line(level: Level, caller: &str, message: &str, others: &str) -> String {
    let level = level.min(Level::DEBUG).as_str().to_ascii_lowercase();
    let line = format!(
        "{{\"level\":\"{level}\",\"ts\":\"{:.6}\",\"caller\":{},\"msg\":{}{others}}}",
        Timestamp::now(),
        Value::from(caller),
        Value::from(message),
    );
    printable(line) + "\n"
}

/// Returns the file name with its parent directory.
fn with_folder(file: &str) -> &str {
    let folders = file.rmatch_indices('/').nth(1);
    folders.map_or(file, |(at, _)| &file[at + 1..])
}

#[derive(Default)]
struct JsonFields {
    message: String,
    others: String,
}

impl JsonFields {
    fn add(&mut self, field: &Field, value: impl Display) {
        // Writing to a string cannot fail.
        let _ = write!(self.others, ",{}:{value}", Value::from(field.name()));
    }
}

impl Visit for JsonFields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.record_str(field, &format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        let value = without_passwords(value);
        match field.name() {
            "message" => self.message = value,
            _ => self.add(field, Value::from(value)),
        }
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, Value::from(value));
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use super::*;

    #[derive(Clone, Default)]
    struct Captured(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Captured {
        fn write(&mut self, text: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(text);
            Ok(text.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_log_event_is_a_json_object_with_etcds_fields() {
        let out = Captured::default();
        let writer = out.clone();
        let log = tracing_subscriber::fmt()
            .with_writer(move || writer.clone())
            .event_format(JsonLines)
            .finish();
        tracing::subscriber::with_default(log, || {
            let none: Option<u64> = None;
            let took = Duration::from_millis(12);
            tracing::warn!(took = ?took, count = 3, none, key = "a\nb", "slow \"{}\"", "x");
        });
        let text = String::from_utf8(out.0.lock().unwrap().clone()).unwrap();
        let mut object: Value = serde_json::from_str(text.strip_suffix('\n').unwrap()).unwrap();
        let fields = object.as_object_mut().unwrap();
        let time = fields.remove("ts").unwrap();
        let time: Timestamp = time.as_str().unwrap().parse().unwrap();
        assert!(Timestamp::now().duration_since(time).as_secs() < 60);
        let caller = fields.remove("caller").unwrap();
        assert!(caller.as_str().unwrap().starts_with("logging/json.rs:"));
        let expected = serde_json::json!({
            "level": "warn", "msg": "slow \"x\"", "took": "12ms", "count": 3, "key": "a\nb",
        });
        assert_eq!(object, expected);
    }
}
