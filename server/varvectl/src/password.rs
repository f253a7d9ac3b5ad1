//! Passwords from the command line and from standard input.

use std::io;

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::failure::{CtlError, CtlResult, bail_args};
use crate::output::{show, to_stdout};
use crate::stdin;

/// Asks for the password of the user that logs in.
pub(crate) fn prompt() -> CtlResult<String> {
    ask("Password: ")
}

/// Asks twice for the new password of a user.
pub(crate) fn ask_new(user: &str) -> CtlResult<String> {
    let password = ask(&format!("Password of {user}: "))?;
    if password.is_empty() {
        bail_args!("empty password");
    }
    let again = format!("Type password of {user} again for confirmation: ");
    if ask(&again)? == password {
        Ok(password)
    } else {
        bail_args!("given passwords are different")
    }
}

/// Reads a line of standard input.
pub(crate) fn read_line() -> CtlResult<String> {
    Ok(stdin::line().map_err(failed)?.unwrap_or_default())
}

/// Prints `prompt` and reads a line. A terminal does not echo the input.
pub(crate) fn ask(prompt: &str) -> CtlResult<String> {
    show(prompt)?;
    let input = io::stdin();
    // `tcgetattr` fails if the input is not a terminal. No signal handler is needed: if a signal
    // kills the program while echo is disabled, the shell enables echo again.
    let shown = tcgetattr(&input).ok();
    if let Some(shown) = &shown {
        let mut hidden = shown.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        tcsetattr(&input, OptionalActions::Now, &hidden).map_err(failed)?;
    }
    let line = read_line();
    if let Some(shown) = &shown {
        tcsetattr(&input, OptionalActions::Now, shown).map_err(failed)?;
    }
    to_stdout(b"\n")?;
    line
}

fn failed(error: impl std::fmt::Display) -> CtlError {
    CtlError::bad_args(format!("failed to ask password: {error}"))
}
