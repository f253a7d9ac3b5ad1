//! Runs the commands of a page, and keeps their output, so that an interrupted page can resume.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use varve_harness::files::target_folder;
use varve_harness::{Error, Result};

use super::step::PageStep;

pub(super) struct Shell<'a> {
    /// The repository, in which the commands run.
    pub(super) root: &'a Path,
    /// The folder with the output of this page's runs at this commit.
    pub(super) outputs: PathBuf,
    /// Whether a saved output in `outputs` is reused instead of repeating its run.
    pub(super) resumes: bool,
}

impl Shell<'_> {
    /// Runs a command `step.runs` times. Returns the output of each run and `true`, or only the
    /// output of the first failed run and `false`.
    pub(super) fn run_step(&self, step: &PageStep) -> Result<(Vec<String>, bool)> {
        fs::create_dir_all(&self.outputs).map_err(Error::io("create", &self.outputs))?;
        let mut hasher = DefaultHasher::new();
        step.command.hash(&mut hasher);
        let mut outputs = Vec::new();
        for run in 1..=step.runs {
            println!("\n$ {}  # run {run} of {}", step.command, step.runs);
            let file = self.outputs.join(format!("{:x}-{run}", hasher.finish()));
            if self.resumes
                && let Ok(output) = fs::read_to_string(&file)
            {
                print!("kept in {}:\n{output}", file.display());
                outputs.push(output);
                continue;
            }
            let (output, has_succeeded) = self.execute(&step.command)?;
            if !has_succeeded && !step.may_fail {
                return Ok((vec![output], false));
            }
            // A command without a table, such as a build, runs for its side effect, so it is never
            // skipped.
            if output.lines().any(|line| line.starts_with('|')) {
                fs::write(&file, &output).map_err(Error::io("write", &file))?;
            }
            outputs.push(output);
        }
        Ok((outputs, true))
    }

    /// Runs a command and prints its output. Returns that output, and whether the command has succeeded.
    pub(super) fn execute(&self, command: &str) -> Result<(String, bool)> {
        // Extend the path so that the shell finds `varve-bench`.
        let release = std::iter::once(target_folder(self.root).join("release"));
        let path = env::var_os("PATH").unwrap_or_default();
        let path = env::join_paths(release.chain(env::split_paths(&path)));
        let path = path.map_err(|error| Error::failed("PATH", error))?;
        let shell = Path::new("sh");
        let mut child = Command::new(shell)
            .args(["-c", command])
            .current_dir(self.root)
            .env("PATH", path)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(Error::io("start", shell))?;
        let mut output = String::new();
        let stdout = child.stdout.take().map(BufReader::new);
        for line in stdout.into_iter().flat_map(BufRead::lines) {
            let line = line.map_err(Error::io("read the output of", shell))? + "\n";
            print!("{line}");
            output.push_str(&line);
        }
        let status = child.wait().map_err(Error::io("wait for", shell))?;
        Ok((output, status.success()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resuming_reuses_only_the_runs_that_produced_results() {
        let root = tempfile::tempdir().unwrap();
        let run = |comment, resumes| {
            let shell = Shell {
                root: root.path(),
                outputs: root.path().join("outputs"),
                resumes,
            };
            // The command prints how often it has run, and fails at its second and fifth time.
            let command = "echo >>n; n=$(wc -l <n); echo \\|$n; [ $((n % 3)) != 2 ]";
            let step = PageStep::read(&format!("{command} # {comment}")).unwrap();
            let (outputs, has_succeeded) = shell.run_step(&step).unwrap();
            (outputs.concat().replace('\n', ""), has_succeeded)
        };
        assert_eq!(run("3 runs", true), ("|2".to_owned(), false));
        assert_eq!(run("3 runs", true), ("|1|3|4".to_owned(), true));
        assert_eq!(run("3 runs, may fail", false), ("|5|6|7".to_owned(), true));
    }
}
