//! The command `repeat`: reruns the command line that is recorded in a result file.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

use clap::Args;
use itertools::Itertools;
use varve_harness::{Error, Result};

use crate::output::origin::{VARIABLES, differences};
use crate::output::results::{self, OutputArgs};
use crate::runs::child;

/// Flags that name files to write. `repeat` leaves them out, so that the old results stay.
const OUTPUTS: [&str; 2] = ["--json", "--plots"];

/// Flags that earlier releases accepted, each with its replacement.
const FORMER_FLAGS: [(&str, &str); 8] = [
    ("--target", "the systems as arguments, separated by spaces"),
    ("--only", "the engines as arguments, separated by spaces"),
    ("--row", "the engine as an argument"),
    ("--spawn", "--nodes"),
    ("--sizes", "--keys"),
    ("--seconds", "--duration"),
    ("--step-time", "--duration"),
    ("--rounds", "--repeats"),
];

/// Arguments of `repeat`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RepeatArgs {
    /// The --json result file of the run to repeat. Its recorded command can start other programs, so use
    /// only files that you trust.
    file: PathBuf,
    /// Print the recorded command and any differences in build or machine, without running it.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// Replaces this process with the command that wrote a file of results.
pub(crate) fn run(args: &RepeatArgs, cli: &clap::Command) -> Result<bool> {
    let result = results::read(&args.file)?;
    let origin = &result["origin"];
    let arguments = serde_json::from_value::<Vec<String>>(origin["arguments"].clone());
    let arguments = without_flags(arguments.unwrap_or_default(), &OUTPUTS);
    if arguments.first().is_none_or(|name| name == "repeat") {
        return Err(Error::Usage(format!(
            "{} names no command: give a file that --json of this version wrote",
            args.file.display()
        )));
    }
    check_flags(cli, &arguments)?;
    let mut command = child::this_program()?;
    for name in VARIABLES {
        match origin["environment"][name].as_str() {
            Some(value) => {
                print!("{name}={value} ");
                command.env(name, value)
            }
            None => command.env_remove(name),
        };
    }
    println!("varve-bench {}", arguments.join(" "));
    let folder = origin["flags"]["dir"].as_str();
    let folder = folder.or(origin["environment"]["TMPDIR"].as_str());
    for difference in differences(&result, Path::new(folder.unwrap_or("/tmp"))) {
        println!("warning: {difference}");
    }
    if args.dry_run {
        return Ok(true);
    }
    command.args(arguments);
    for (flag, path) in OUTPUTS.iter().zip([&args.output.json, &args.output.plots]) {
        if let Some(path) = path {
            command.arg(flag).arg(path);
        }
    }
    Err(Error::io("run", Path::new("this program"))(command.exec()))
}

/// Fails if a recorded command line has flags that its command no longer accepts, and names their
/// replacements. The values are not parsed, because that would read the files that they name.
fn check_flags(cli: &clap::Command, arguments: &[String]) -> Result<()> {
    let Some(command) = cli.find_subcommand(&arguments[0]) else {
        return Ok(());
    };
    let is_gone = |flag: &str| {
        let mut given = arguments.iter().filter_map(|it| it.split('=').next());
        let mut known = command.get_arguments().filter_map(clap::Arg::get_long);
        given.contains(flag) && !known.contains(&flag[2..])
    };
    let gone = FORMER_FLAGS.iter().filter(|(flag, _)| is_gone(flag));
    let steps = gone
        .map(|(flag, new)| format!("instead of {flag}, give {new}"))
        .join("; ");
    if steps.is_empty() {
        return Ok(());
    }
    Err(Error::Usage(format!(
        "the recorded command `varve-bench {}` has flags of an earlier release. Run it yourself: {steps}",
        arguments.join(" ")
    )))
}

/// Returns a command line without `--resume`, and without these flags and their values.
pub(super) fn without_flags(arguments: Vec<String>, flags: &[&str]) -> Vec<String> {
    let mut arguments = arguments.into_iter();
    let mut kept = Vec::new();
    while let Some(argument) = arguments.next() {
        match argument.split_once('=') {
            Some((flag, _)) if flags.contains(&flag) => {}
            None if flags.contains(&&argument[..]) => drop(arguments.next()),
            None if argument == "--resume" => {}
            _ => kept.push(argument),
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn repeat_names_the_replacement_of_each_flag_that_is_gone() {
        let engines = clap::Command::new("engines").arg(clap::Arg::new("rounds").long("rounds"));
        let cli = clap::Command::new("varve-bench").subcommand(engines);
        check_flags(&cli, &words("engines btree --rounds 2")).unwrap();
        let old = words("engines --only btree --step-time=1s --rounds 2");
        let error = check_flags(&cli, &old).unwrap_err().to_string();
        assert!(error.contains("instead of --only, give the engines as arguments"));
        assert!(error.ends_with("instead of --step-time, give --duration"));
    }

    #[test]
    fn repeat_drops_the_flags_that_would_overwrite_the_original_results() {
        let old = words("engines --json a --keys=5 --plots=b --resume --batch 7");
        assert_eq!(
            without_flags(old, &OUTPUTS),
            words("engines --keys=5 --batch 7")
        );
    }
}
