//! A command of a page, with the comment that says how to run it.

/// A line such as `varve-bench big  # 2 min, 3 runs, as root`.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct PageStep {
    pub(super) command: String,
    /// The duration of one run in minutes, from a comment such as `2 min`.
    pub(super) minutes: Option<f64>,
    /// How often the command runs: `3 runs`. The number is odd, so that one run is the median.
    pub(super) runs: usize,
    /// The label for this command's rows in the column `case`, from a comment such as `case cloud`.
    /// It distinguishes commands that print the same row names.
    pub(super) case: Option<String>,
    /// Whether the command's comment says `may fail`. A failure then counts as a result, as for a
    /// load beyond a store's limit.
    pub(super) may_fail: bool,
    /// The other parts of the comment, such as `as root`.
    pub(super) needs: Vec<String>,
}

impl PageStep {
    pub(super) fn read(line: &str) -> Result<Self, String> {
        let (command, comment) = line.split_once(" # ").unwrap_or((line, ""));
        let mut step = Self {
            command: command.split_whitespace().collect::<Vec<_>>().join(" "),
            runs: 1,
            ..Self::default()
        };
        for part in comment.trim().split_terminator(", ") {
            if let Some(Ok(minutes)) = part.strip_suffix(" min").map(str::parse) {
                step.minutes = Some(minutes);
            } else if let Some(runs) = part.strip_suffix(" runs") {
                let odd = runs.parse().ok().filter(|runs| runs % 2 == 1);
                step.runs = odd.ok_or(format!("`{part}`: give an odd number, such as `3 runs`"))?;
            } else if let Some(case) = part.strip_prefix("case ") {
                step.case = Some(case.to_owned());
            } else if part == "may fail" {
                step.may_fail = true;
            } else {
                step.needs.push(part.to_owned());
            }
        }
        Ok(step)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trailing_comment_on_a_papers_command_sets_its_duration_run_count_and_requirements() {
        let step = PageStep::read("a  b  # 0.5 min, as root, 3 runs, case 2,000 puts, may fail ");
        let expected = PageStep {
            command: "a b".to_owned(),
            minutes: Some(0.5),
            runs: 3,
            case: Some("2,000 puts".to_owned()),
            may_fail: true,
            needs: vec!["as root".to_owned()],
        };
        assert_eq!(step, Ok(expected));
        for line in ["a # 0 runs", "a # 4 runs", "a # three runs"] {
            assert!(PageStep::read(line).unwrap_err().contains("odd number"));
        }
    }
}
