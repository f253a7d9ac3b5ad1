//! Follows the transcript of an article: runs its commands and compares what they print.
//!
//! A transcript begins with the article's machines, as `/etc/hosts` lists them. Then
//! `node1$ etcdctl ls` is a command on one of them. Lines with `> ` continue it, and its output
//! follows. Some parts of an output may differ:
//!
//! - `<name>` stands for an id, a revision or a time. It is the same wherever the name appears again,
//!   also in later commands. `<*>` stands for anything.
//! - Lines and JSON objects may come in any order, because etcd sorts members by their ids.
//! - The width of a table's columns does not matter.
//! - `...` stands for further lines.
//!
//! Errors count as output if the command fails, or if the transcript has `...`.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::articles::machine::Site;

/// The placeholders in a transcript, each with its value.
type Words = BTreeMap<String, String>;

/// Timeout for commands about the cluster's members to print the output that the article shows.
const PATIENCE: Duration = Duration::from_secs(20);

struct Step {
    machine: usize,
    command: String,
    output: String,
}

/// Runs all commands of the transcript in a file. Panics at the first output that differs.
pub(crate) fn follow(file: &str) {
    // Read at run time, so that a change needs no build.
    let path = format!("{}/tests/articles/{file}", env!("CARGO_MANIFEST_DIR"));
    let transcript = std::fs::read_to_string(path).unwrap();
    for (name, program) in [("curl", "curl"), ("python", "python3")] {
        let is_missing = || Command::new(program).arg("--version").output().is_err();
        if transcript.contains(name) && is_missing() {
            return varve_testing::skip::missing(program);
        }
    }
    let lines = transcript.lines();
    let mut lines = lines.filter(|line| !line.is_empty() && !line.starts_with("//"));
    let is_host = |line: &&str| line.starts_with(|c: char| c.is_ascii_digit());
    let hosts: Vec<_> = lines.clone().take_while(is_host).collect();
    let mut site = Site::new(&hosts);
    let mut steps: Vec<Step> = Vec::new();
    for line in lines.by_ref().skip(hosts.len()) {
        if let Some((machine, command)) = site.prompt(line) {
            steps.push(Step {
                machine,
                command: command.to_owned(),
                output: String::new(),
            });
            continue;
        }
        let step = steps.last_mut().expect("the first line is a command");
        match line.strip_prefix('>') {
            Some(more) => step.command += &format!("\n{}", more.strip_prefix(' ').unwrap_or(more)),
            None => step.output += &format!("{line}\n"),
        }
    }
    let mut words = Words::new();
    for step in steps {
        let command = &step.command;
        // A quoted here-document is literal.
        let (command, literal) = command.split_at(command.find("'EOF'").unwrap_or(command.len()));
        // The placeholders are filled in last, because an id may contain a port number.
        let command = fill(&(site.translate(step.machine, command) + literal), &words);
        let expected = fill(&site.translate(step.machine, &step.output), &words);
        let has_more = expected.lines().any(|line| line == "...");
        // These commands are retried, because members on other machines may not be ready yet.
        let is_repeated = ["member list", "cluster-health"]
            .iter()
            .any(|asks| command.contains(asks));
        let deadline = Instant::now() + PATIENCE;
        loop {
            let printed = site.run(step.machine, &command, has_more);
            // This error means that the leader has not heard from all members yet. The command had
            // no effect, so it can be retried.
            let is_early = printed.contains("etcdserver: unhealthy cluster");
            let mut found = words.clone();
            match compare(&expected, &printed, &mut found) {
                Ok(()) => {
                    words = found;
                    break;
                }
                Err(_) if (is_repeated || is_early) && Instant::now() < deadline => {}
                Err(line) => panic!(
                    "{}\n--- must print\n{expected}--- prints\n{printed}--- differs: {line}",
                    step.command
                ),
            }
        }
    }
}

/// Replaces the placeholders whose values are known.
fn fill(text: &str, words: &Words) -> String {
    let fill_in =
        |text: String, (name, word): (&String, &String)| text.replace(&format!("<{name}>"), word);
    words.iter().fold(text.to_owned(), fill_in)
}

/// Returns the first line that is missing or that should not be there.
fn compare(expected: &str, printed: &str, words: &mut Words) -> Result<(), String> {
    let mut rest = pieces(printed);
    let mut patterns = pieces(expected);
    let has_more = patterns.iter().any(|pattern| pattern == "...");
    patterns.retain(|pattern| pattern != "...");
    // Patterns without placeholders are unambiguous, so they are matched first.
    patterns.sort_by_key(|pattern| pattern.contains('<'));
    for pattern in patterns {
        let found = rest.iter().position(|line| {
            let mut found = words.clone();
            let fits = fits(&pattern, line, &mut found);
            if fits {
                *words = found;
            }
            fits
        });
        rest.remove(found.ok_or(pattern)?);
    }
    match rest.into_iter().next() {
        Some(line) if !has_more => Err(line),
        _ => Ok(()),
    }
}

/// Splits an output into lines and JSON objects, in a form that can be compared.
fn pieces(text: &str) -> Vec<String> {
    let pieces = text.split(['\n', '{', '}']);
    let pieces = pieces.map(|piece| piece.trim_matches([' ', ',', '[', ']']));
    let pieces = pieces.filter(|piece| !piece.is_empty());
    let comparable = |piece: &str| match piece.strip_prefix("ETCD_INITIAL_CLUSTER=") {
        Some(list) => {
            let mut members: Vec<_> = list.trim_matches('"').split(',').collect();
            members.sort_unstable();
            format!("ETCD_INITIAL_CLUSTER={members:?}")
        }
        None => squeeze(piece),
    };
    pieces.map(comparable).collect()
}

/// Shortens runs of spaces and dashes, which fill a table's columns.
fn squeeze(line: &str) -> String {
    let mut short = String::new();
    for c in line.chars() {
        if !(matches!(c, ' ' | '-') && short.ends_with(c)) {
            short.push(c);
        }
    }
    short
}

/// Returns whether a line matches a pattern, and records the values of the pattern's placeholders.
fn fits(pattern: &str, line: &str, words: &mut Words) -> bool {
    let name = pattern.split_once('<').and_then(|(before, rest)| {
        let (name, after) = rest.split_once('>')?;
        Some((before, name, after))
    });
    let Some((before, name, after)) = name else {
        return pattern == line;
    };
    let Some(line) = line.strip_prefix(before) else {
        return false;
    };
    let end = match after.chars().next() {
        Some(next) => line.find(next),
        None => Some(line.len()),
    };
    let Some((word, line)) = end.map(|end| line.split_at(end)) else {
        return false;
    };
    let is_known = name != "*" && words.entry(name.to_owned()).or_insert(word.to_owned()) != word;
    !is_known && fits(after, line, words)
}

#[test]
fn command_output_may_differ_from_the_article_only_in_its_variable_parts() {
    let members = "<a>, started, n1\n<b>, unstarted, n2\n";
    let mut words = Words::new();
    compare(members, "7, unstarted, n2\n9, started, n1\n", &mut words).unwrap();
    assert_eq!((&*words["a"], &*words["b"]), ("9", "7"));
    for (expected, printed) in [
        ("<x> is <x>", "1 is 2"),
        ("a", "a\nb"),
        ("a\nb", "a"),
        ("...\na", "b"),
        ("a <*>", "b c"),
        ("{\"id\":<x>,\"n\":1}", "{\"id\":3,\"n\":2}"),
    ] {
        assert!(
            compare(expected, printed, &mut Words::new()).is_err(),
            "{expected}"
        );
    }
    for (expected, printed) in [
        ("...\na", "b\na"),
        ("| A |   B |\n+---+-----+", "| A | B |\n+---+---+"),
        ("[{\"id\":<x>},{\"id\":2}]", "[{\"id\":2},{\"id\":3}]"),
    ] {
        compare(expected, printed, &mut Words::new()).unwrap();
    }
}
