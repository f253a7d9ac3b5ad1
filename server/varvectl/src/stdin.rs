//! Reads values and lines from standard input, each up to a limit.

use std::io::{self, ErrorKind};

use varve_client::input;

use crate::failure::{CtlError, CtlResult};

/// Size limit of a value. No member takes a larger request.
const MAX_VALUE_MIB: u64 = 32;
/// Size limit of a line with a password or a watch request.
const MAX_LINE_MIB: u64 = 1;

/// Returns all input as a value, or `None` if it is empty or unreadable. Fails if it is too long.
pub(crate) fn value() -> CtlResult<Option<Vec<u8>>> {
    match input::read_all(io::stdin().lock(), MAX_VALUE_MIB) {
        Err(error) if error.kind() == ErrorKind::FileTooLarge => {
            Err(CtlError::invalid_input(format!(
                "cannot take a value from standard input: {error}; split it among several keys"
            )))
        }
        read => Ok(read.ok().filter(|value| !value.is_empty())),
    }
}

/// Returns the next line without its line break, or `None` at the end of the input.
pub(crate) fn line() -> io::Result<Option<String>> {
    let line = input::text(input::read_line(io::stdin().lock(), MAX_LINE_MIB)?)?;
    Ok((!line.is_empty()).then(|| line.trim_end_matches(['\r', '\n']).to_owned()))
}
