//! The help text when invoked as `etcdctl` or `etcdutl`. Like etcdctl's, it lists whole commands
//! such as `member add`.

use clap::{Command, CommandFactory};
use varve_protocol::EtcdVersion;

use crate::called::Called;
use crate::cli::CtlCli;

/// Returns the command-line definition for the program name `called`.
pub(crate) fn command(called: Called) -> Command {
    let command = CtlCli::command();
    if called == Called::Varvectl {
        return command;
    }
    let mut rows = vec![("help".to_owned(), "Prints the help of a command".to_owned())];
    list(&command, "", &mut rows);
    rows.sort();
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let lines = rows
        .iter()
        .map(|(name, about)| format!("  {name:width$}  {about}\n"));
    let commands: String = lines.collect();
    let name = called.name();
    let version = EtcdVersion::default();
    let api = version.series();
    command.help_template(format!(
        "NAME:\n  {name} - {{about}}\n\nUSAGE:\n  {{usage}}\n\nVERSION:\n  {version}\n\n\
         API VERSION:\n  {api}\n\nCOMMANDS:\n{commands}\nOPTIONS:\n{{options}}{{after-help}}"
    ))
}

/// Appends to `rows` the full name and the description of each runnable subcommand of `command`,
/// recursively.
fn list(command: &Command, path: &str, rows: &mut Vec<(String, String)>) {
    for below in command.get_subcommands() {
        let name = format!("{path}{}", below.get_name());
        list(below, &format!("{name} "), rows);
        if !below.is_subcommand_required_set() {
            let about = below.get_about().map(ToString::to_string);
            rows.push((name, about.unwrap_or_default()));
        }
    }
}
