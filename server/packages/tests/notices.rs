//! Keeps `NOTICES.txt` equal to the licences of the crates in `Cargo.lock` that the packaged
//! programs contain. `VARVE_UPDATE_DOCS=1` regenerates the file. The file is checked in, so that
//! packaging needs no sources.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use serde_json::Value;

const TARGETS: [&str; 2] = ["x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu"];

/// The licences that require only that a redistributor keeps the notices.
const ALLOWED: [&str; 8] = [
    "Apache-2.0",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "BSL-1.0",
    "ISC",
    "MIT",
    "Unicode-3.0",
    "Zlib",
];

/// The beginnings of the names of files with a notice.
const NOTICE_NAMES: [&str; 4] = ["licen", "copying", "copyright", "notice"];

const INTRODUCTION: &str = "\
Varve's programs contain Rust's standard library (MIT OR Apache-2.0) and the crates below. Their notices follow
the list. A crate without a file of notices is listed with its authors. LICENSE has the text of Apache-2.0.
";

fn cargo(arguments: &str, target_flag: &str) -> String {
    let output = Command::new(env!("CARGO"))
        .args(arguments.split(' '))
        .args(TARGETS.map(|target| format!("{target_flag}={target}")))
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

/// Returns cargo's metadata of each third-party crate in the programs, by name and version.
fn crates() -> BTreeMap<String, Value> {
    let tree = "tree --locked -p varve -p varve-etcd -p varvectl --edges normal,no-proc-macro --prefix none";
    let tree = cargo(tree, "--target");
    let linked: BTreeSet<_> = tree.lines().collect();
    let metadata = cargo("metadata --locked --format-version 1", "--filter-platform");
    let metadata: Value = serde_json::from_str(&metadata).unwrap();
    let packages = metadata["packages"].as_array().unwrap().iter();
    packages
        .map(|it| {
            (
                format!("{} v{}", text(&it["name"]), text(&it["version"])),
                it.clone(),
            )
        })
        .filter(|(name, _)| linked.contains(name.as_str()))
        .collect()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the files with notices at any depth, because a crate may bundle code of others.
fn notice_files(folder: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let name = entry.file_name().to_string_lossy().to_lowercase();
        if entry.path().is_dir() {
            found.extend(notice_files(&entry.path()));
        } else if NOTICE_NAMES.iter().any(|start| name.starts_with(start)) {
            found.insert(entry.path());
        }
    }
    found
}

/// Returns the text of a file, without the terms of Apache-2.0, which LICENSE has.
fn notice(file: &Path) -> String {
    let text = fs::read_to_string(file).unwrap();
    let name = file.file_name().unwrap().to_string_lossy().to_lowercase();
    if !name.contains("apache") && text.split_whitespace().take(2).ne(["Apache", "License"]) {
        return text;
    }
    let end = text.split_once("limitations under the License.");
    let (terms, additions) = end.unwrap_or((&text, ""));
    let lines = terms.lines().map(str::trim);
    let holders = lines.filter(|line| line.starts_with("Copyright") && !line.contains("yyyy"));
    Vec::from_iter(holders.chain([additions]))
        .join("\n")
        .trim()
        .to_owned()
}

/// Returns whether each `AND` operand of an SPDX expression offers an allowed licence.
fn is_allowed(expression: &str) -> bool {
    let offers_one = |part: &str| {
        part.split([' ', '/', '(', ')'])
            .any(|it| ALLOWED.contains(&it))
    };
    expression.split(" AND ").all(offers_one)
}

fn notices() -> String {
    let mut page = format!("{INTRODUCTION}\n");
    // Notices are compared by their words, because many differ only in white space.
    let mut notices = BTreeMap::<String, (BTreeSet<String>, String)>::new();
    for (name, package) in crates() {
        let licence = text(&package["license"]);
        assert!(is_allowed(licence), "{name} has the licence {licence:?}");
        writeln!(page, "{name}: {licence}").unwrap();
        let files = notice_files(Path::new(text(&package["manifest_path"])).parent().unwrap());
        if files.is_empty() {
            for author in package["authors"].as_array().unwrap() {
                writeln!(page, "    by {}", text(author)).unwrap();
            }
        }
        for notice in files
            .iter()
            .map(|file| notice(file))
            .filter(|it| !it.is_empty())
        {
            let entry = notices.entry(notice.split_whitespace().collect());
            let (names, _) = entry.or_insert((BTreeSet::new(), notice));
            names.insert(text(&package["name"]).to_owned());
        }
    }
    for (names, notice) in notices.into_values().collect::<BTreeSet<_>>() {
        writeln!(page, "\n---- {}\n", Vec::from_iter(names).join(", ")).unwrap();
        for line in notice.trim().lines() {
            writeln!(page, "{}", line.trim_end()).unwrap();
        }
    }
    page
}

#[test]
#[ignore = "needs the sources of all dependencies"]
fn each_crate_in_the_programs_has_an_allowed_licence_and_its_notice() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("NOTICES.txt");
    let notices = notices();
    if env::var_os("VARVE_UPDATE_DOCS").is_some() {
        fs::write(&path, &notices).unwrap();
    }
    let is_current = fs::read_to_string(path).unwrap() == notices;
    assert!(
        is_current,
        "NOTICES.txt is outdated; run this test with VARVE_UPDATE_DOCS=1"
    );
}

#[test]
fn a_licence_expression_passes_only_if_allowed_licences_satisfy_it() {
    for allowed in [
        "MIT/Apache-2.0",
        "GPL-2.0 OR MIT",
        "(MIT OR Apache-2.0) AND BSD-3-Clause",
    ] {
        assert!(is_allowed(allowed), "{allowed}");
    }
    for refused in [
        "",
        "GPL-3.0",
        "MIT AND LGPL-2.1",
        "(MIT OR ISC) AND MPL-2.0",
    ] {
        assert!(!is_allowed(refused), "{refused}");
    }
}
