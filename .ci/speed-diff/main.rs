//! Benchmarks two builds, which `.ci/speed` makes, and fails if the new one has lost.

mod cases;
mod history;
mod verdict;

use std::path::Path;
use std::process::ExitCode;

use crate::cases::CASES;
use crate::verdict::Outcome;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

fn main() -> ExitCode {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match run(&arguments) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

/// Prints a row for each figure. Returns whether none stops the release.
fn run(arguments: &[String]) -> Result<bool> {
    let [bench, old, new, chosen @ ..] = arguments else {
        return Err("expected varve-bench and two folders: run .ci/speed".into());
    };
    let names = Vec::from_iter(CASES.iter().map(|case| case.name));
    if let Some(name) = chosen.iter().find(|name| !names.contains(&name.as_str())) {
        return Err(format!("no case {name}: choose from {}", names.join(" ")).into());
    }
    let is_chosen = |name: &str| chosen.is_empty() || chosen.iter().any(|it| it == name);
    let builds = [old, new].map(Path::new);
    let mut outcomes = Vec::new();
    println!("| load | figure | old | new | new / old | again | verdict |");
    println!("|---|---|--:|--:|--:|--:|--:|");
    for case in CASES.iter().filter(|case| is_chosen(case.name)) {
        for verdict in verdict::compare(|build| case.measure(Path::new(bench), builds[build]))? {
            let outcome = verdict.outcome(case.price_of_safety(&verdict.first.name));
            let first = verdict.first;
            let again = verdict.again.map(|again| format!("{:.2}", again.ratio));
            println!(
                "| {} | {} | {} | {} | {:.2} | {} | {} |",
                case.name,
                first.name,
                rounded(first.old),
                rounded(first.new),
                first.ratio,
                again.as_deref().unwrap_or("-"),
                match outcome {
                    Outcome::Passed => "passed",
                    Outcome::Accepted => "price of safety",
                    Outcome::Lost => "LOSS",
                },
            );
            outcomes.push(outcome);
        }
    }
    let count = |wanted| outcomes.iter().filter(|it| **it == wanted).count();
    let losses = count(Outcome::Lost);
    println!(
        "\n{} figures, {} slower for safety, {losses} with another repeated loss",
        outcomes.len(),
        count(Outcome::Accepted)
    );
    Ok(losses == 0)
}

fn rounded(value: f64) -> String {
    format!("{value:.*}", usize::from(value < 100.0))
}
