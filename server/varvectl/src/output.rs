//! Writes to standard output and standard error without panicking.

use std::io::{ErrorKind, Write};

use varve_client::display::message;

use crate::failure::{CtlError, CtlResult, EXIT_IO};

/// The exit code that a shell reports for a program killed by SIGPIPE.
const EXIT_SIGPIPE: i32 = 128 + 13;

/// Writes bytes to standard output as they are. If the reader has closed it, as `head` does, the program exits
/// silently.
pub(crate) fn to_stdout(bytes: &[u8]) -> CtlResult {
    let mut stdout = std::io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Err(CtlError::silent(EXIT_SIGPIPE)),
        Err(error) => Err(CtlError::new(
            EXIT_IO,
            format!("write to standard output: {error}"),
        )),
    }
}

/// Writes text for people to standard output, without control characters and passwords.
pub(crate) fn show(text: &str) -> CtlResult {
    to_stdout(message(text).as_bytes())
}

/// Writes a line to standard error, without control characters and passwords. Ignores failures.
pub(crate) fn to_stderr(line: &str) {
    let mut stderr = std::io::stderr().lock();
    let _ = writeln!(stderr, "{}", message(line));
}

/// Formats a line for [`show`], and returns its result.
macro_rules! say {
    ($($text:tt)+) => { $crate::output::show(&(format!($($text)+) + "\n")) };
}

/// Formats a line for [`to_stderr`].
macro_rules! note {
    ($($text:tt)+) => { $crate::output::to_stderr(&format!($($text)+)) };
}

pub(crate) use {note, say};
