//! Checks the repository's style. Each test lists every place that breaks its rule.
#![cfg(test)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Maximum number of lines in a function.
const MAX_LINES: usize = 90;
/// Maximum number of lines in a function of a test or an example.
const MAX_STORY_LINES: usize = 120;

/// The functions that are exempt from the line limit. Remove a function from this list once it is
/// short enough, and add none.
const LONG_FUNCTIONS: [&str; 1] = ["/server/protocol/src/fuzz.rs corpus"];

/// The node's modules, from the top layer down. A module may import only the modules listed after
/// it. The four lines list the program, the network ports, their shared services, and utilities.
const NODE_LAYERS: &str = "main lib program gateway lifecycle
    peer frontend
    api service login history members
    net config memory telemetry runtime tuning";

/// The modules of `varve-raft`, from the top down.
const RAFT_LAYERS: &str = "lib bin tests fuzz simulation node consensus snapshot data_dir wire log
    config transport responder status error membership v2_prefix auth paths tuning";

/// The modules of `varve-engine`, from the top layer down: the stores, the engines, their trait and the
/// log, and utilities.
const ENGINE_LAYERS: &str = "lib db trace pipeline mvcc
    conformance engines layered btree compression
    backend wal task disk
    activity job buckets forward sync threads mutations random varint tuning page_size";

/// The file that gives programs the released paths of the engine's higher layers.
const RELEASED_PATHS: &str = "/engine/src/backend/released.rs";

/// The modules of the B+tree, from the top down.
const BTREE_LAYERS: &str = "mod tests verify operations write store scrub_position space read file repair value_log thresholds page";

/// The modules of `varve-bench`, from the top layer down: the commands, their shared support code,
/// load generation, and utilities.
const BENCH_LAYERS: &str = "main lib cli commands
    engines runs output
    generator drivers workload
    plot host usage random tuning";

struct File {
    /// Relative to the repository, beginning with `/`.
    path: String,
    text: String,
}

impl File {
    fn folder(&self) -> &str {
        self.path.rsplit_once('/').unwrap().0
    }

    fn name(&self) -> &str {
        self.path.rsplit_once('/').unwrap().1
    }

    /// Returns a program's text without its comments and unit tests.
    fn code(&self) -> String {
        let before_tests = self.text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let is_code = |line: &&str| !line.trim_start().starts_with("//");
        let lines: Vec<_> = before_tests.lines().filter(is_code).collect();
        lines.join("\n")
    }

    /// Returns the lines of a Markdown file, or the comment lines of a source file, each with its
    /// location as `path:line`.
    fn prose(&self) -> impl Iterator<Item = (String, &str)> {
        let markers = ['/', '!', ' ', '-', '*', '#', '>', '|'];
        let comment = if self.path.ends_with(".md") { "" } else { "//" };
        let lines = (1..).zip(self.text.lines());
        lines.filter_map(move |(number, line)| {
            let line = line.trim_start().strip_prefix(comment)?;
            let place = format!("{}:{number}", self.path);
            Some((place, line.trim_start_matches(markers)))
        })
    }
}

fn root() -> PathBuf {
    // The folder is looked up at run time, because the test binary may be reused after the
    // repository has moved.
    let own = std::env::var_os("CARGO_MANIFEST_DIR").expect("run with cargo test");
    Path::new(&own).join("../..")
}

/// Reads all text files of the repository whose names end with one of `endings`.
fn files(endings: &[&str]) -> Vec<File> {
    let mut files = Vec::new();
    let mut folders = vec![String::new()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(root().join(folder.trim_start_matches('/'))).unwrap() {
            let entry = entry.unwrap();
            let name = entry.file_name().into_string().unwrap();
            let path = format!("{folder}/{name}");
            if entry.file_type().unwrap().is_dir() {
                let is_hidden = name.starts_with('.') && name != ".ci" && name != ".cargo";
                let is_built = ["target", "node_modules"].contains(&&*name);
                if !is_hidden && !is_built && !name.ends_with(".varve") {
                    folders.push(path);
                }
            } else if endings.iter().any(|ending| name.ends_with(ending))
                && let Ok(text) = fs::read_to_string(entry.path())
            {
                files.push(File { path, text });
            }
        }
    }
    files
}

#[track_caller]
fn assert_none(mut problems: Vec<String>, advice: &str) {
    problems.sort();
    let count = problems.len();
    let list = problems.join("\n  ");
    assert!(count == 0, "{count} problems:\n  {list}\n{advice}");
}

#[test]
fn markdown_links_point_to_existing_files_and_headings() {
    let mut problems = Vec::new();
    for file in files(&[".md"]) {
        for (place, line) in file.prose() {
            let rests = line.split("](").skip(1);
            let targets = rests.filter_map(|rest| rest.split(')').next());
            for target in targets.filter(|target| !target.contains("://")) {
                let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
                let path = match path {
                    "" => file.path.clone(),
                    path => format!("{}/{path}", file.folder()),
                };
                let path = root().join(&path[1..]);
                let text = fs::read_to_string(&path).unwrap_or_default();
                let mut headings = text.lines().filter(|line| line.starts_with('#'));
                let is_named = |heading: &str| {
                    let name = heading.trim_matches(['#', ' ']).to_lowercase();
                    name.replace(' ', "-")
                        .replace(['`', '\'', ',', ':', '.'], "")
                        == anchor
                };
                if !path.exists() || !anchor.is_empty() && !headings.any(is_named) {
                    problems.push(format!("{place}: {target}"));
                }
            }
        }
    }
    assert_none(problems, "Correct or remove these links.");
}

#[test]
fn files_named_in_prose_exist() {
    let files = files(&[".rs", ".md"]);
    let mut problems = Vec::new();
    for (place, line) in files.iter().flat_map(File::prose) {
        for word in line.split(|c: char| !c.is_alphanumeric() && !"./_-".contains(c)) {
            // A path may begin at the repository, the crate or any other folder.
            let end = format!("/{}", word.trim_matches(['.', '/']));
            let names_file = end.ends_with(".rs") || end.ends_with(".md");
            if names_file
                && !files
                    .iter()
                    .any(|file| file.path.replace("/.", "/").ends_with(&end))
            {
                problems.push(format!("{place}: {word}"));
            }
        }
    }
    assert_none(problems, "Name files that exist.");
}

/// The newest release is the one whose campaigns `fault-tests.md` shows. The version in `Cargo.toml`
/// cannot tell, because it rises before the release has a commit.
#[test]
fn the_readme_pins_the_newest_release() {
    let read = |path| fs::read_to_string(root().join(path)).unwrap();
    let word_after = |path, marker: &str| {
        let text = read(path);
        let (_, rest) = text
            .split_once(marker)
            .unwrap_or_else(|| panic!("{path} must say {marker:?}"));
        let word = rest.split_whitespace().next().unwrap();
        word.trim_end_matches('.').to_owned()
    };
    let mut commit = word_after("papers/data/fault-tests.md", "Measured with commit");
    let version = word_after("papers/README.md", &format!("{commit} is the release"));
    // The baseline may be a later commit of the same release, with its final documents.
    if let Some(baseline) = read(".ci/baseline").strip_prefix(&format!("{version} ")) {
        commit = baseline.trim().to_owned();
    }
    let pin = format!("`rev = \"{commit}\"` for {version}");
    assert!(read("README.md").contains(&pin), "README.md must say {pin}");
}

#[test]
fn every_file_is_used() {
    let files = files(&[""]);
    let lines = files.iter().flat_map(|file| file.text.lines());
    let paths: Vec<_> = lines.filter(|line| line.contains("path = \"")).collect();
    let is_used = |file: &File| {
        let name = file.name();
        let mut others = files.iter().filter(|other| other.path != file.path);
        if !name.ends_with(".rs") {
            // A non-Rust file is used if another file mentions its name. That includes mentions in
            // `.gitignore`, `Cargo.toml` and `Cargo.lock`. A test that reads all files of a folder
            // mentions them with the pattern `FOLDER/*.`.
            let (_, folder) = file.folder().rsplit_once('/').unwrap_or_default();
            let all = format!("{folder}/*.");
            return others.any(|other| other.text.contains(name) || other.text.contains(&all));
        }
        // The file `mod.rs` of a folder is the module with the folder's name.
        let path = file.path.trim_end_matches(".rs");
        let shorter = path.strip_suffix("/mod").or(path.strip_suffix("/main"));
        let (folder, module) = shorter.unwrap_or(path).rsplit_once('/').unwrap();
        let roots = ["/tests", "/benches", "/examples", "/bin"];
        let is_root = name != "mod.rs" && roots.iter().any(|root| folder.ends_with(root));
        let declaration = format!("mod {module};");
        let parent = format!("{folder}.rs");
        is_root
            || ["lib", "src", "build"].contains(&module)
            || paths.iter().any(|line| line.contains(name))
            || others
                .filter(|other| other.folder() == folder || other.path == parent)
                .any(|other| other.text.contains(&declaration))
    };
    let unused = files.iter().filter(|file| !is_used(file));
    let problems = unused.map(|file| file.path.clone()).collect();
    assert_none(problems, "Nothing refers to these files: remove them.");
}

#[test]
fn functions_are_short() {
    let mut problems = Vec::new();
    let mut long = BTreeSet::from(LONG_FUNCTIONS);
    for file in files(&[".rs"]) {
        let is_story = file.path.contains("/tests") || file.path.contains("/examples/");
        let most = if is_story { MAX_STORY_LINES } else { MAX_LINES };
        let lines: Vec<_> = file.text.lines().collect();
        for (start, line) in lines.iter().enumerate() {
            let Some((before, after)) = line.split_once("fn ") else {
                continue;
            };
            let is_qualifier = |word: &str| {
                word.starts_with("pub") || ["async", "const", "unsafe"].contains(&word)
            };
            if !before.split_whitespace().all(is_qualifier) {
                continue;
            }
            // `cargo fmt` indents the last line like the first one.
            let indent = line.find(|c| c != ' ');
            let is_last =
                |line: &&str| line.find(|c| c != ' ') == indent && line.ends_with(['}', ';']);
            let rest = lines[start..].iter();
            let length = rest.take_while(|line| !is_last(line)).count() + 1;
            let name = after.split(['(', '<']).next().unwrap();
            let name = format!("{} {name}", file.path);
            if length > most && !long.remove(&*name) {
                problems.push(format!("{name}: {length} lines"));
            }
        }
    }
    for name in long {
        problems.push(format!("{name}: short, take it off the list"));
    }
    assert_none(problems, "Split these functions into named steps.");
}

#[test]
fn no_two_file_names_in_a_folder_differ_only_by_a_suffix_such_as_s_or_ing() {
    let mut twins = BTreeMap::<_, Vec<_>>::new();
    // This file is exempt, because the released command `varve-bench paper engines` depends on its
    // name.
    let is_checked = |file: &File| file.path != "/papers/data/engines.md";
    for file in files(&[".rs", ".md"]).into_iter().filter(is_checked) {
        let name = file.path.rsplit_once('.').unwrap().0;
        let endings = ["ings", "ing", "ers", "er", "ies", "es", "ed", "s"];
        let shorter = endings.iter().find_map(|ending| name.strip_suffix(ending));
        let stem = shorter.unwrap_or(name).trim_end_matches(['e', 'i', 'y']);
        twins.entry(stem.to_owned()).or_default().push(file.path);
    }
    let twins = twins.into_values().filter(|names| names.len() > 1);
    let problems = twins.map(|names| names.join(", ")).collect();
    assert_none(problems, "Name each file after its own subject.");
}

/// Returns whether a clause begins with "who", "whoever", "what" or "where" as a noun.
fn has_vague_actor(line: &str) -> bool {
    let ends = [". ", "; ", ", ", ": "];
    let later = ends.iter().flat_map(|end| line.split(end).skip(1));
    let nouns = ["Who", "who", "Whoever", "whoever", "What", "Where"];
    let is_word = |word: &&str| word.starts_with(|c: char| c.is_ascii_lowercase());
    !line.contains('?')
        && later.chain([line]).any(|clause| {
            let mut words = clause.split(' ');
            nouns.contains(&words.next().unwrap()) && words.take(2).filter(is_word).count() == 2
        })
}

#[test]
fn no_clause_in_prose_begins_with_a_vague_pronoun() {
    let mut problems = Vec::new();
    for file in files(&[".rs", ".md"]) {
        let lines = file.prose().filter(|(_, line)| has_vague_actor(line));
        problems.extend(lines.map(|(place, line)| format!("{place}: {line}")));
    }
    assert_none(problems, "Name the actor: not who, whoever, what or where.");
}

#[test]
fn node_modules_import_only_from_lower_layers() {
    assert_one_way("/server/src/", NODE_LAYERS);
    for (folder, layers) in [
        ("frontend", "mod client_port binary http"),
        ("history", "mod watch paging testing"),
        ("net", "mod tls admission socket"),
        (
            "telemetry",
            "mod slow_log audit logging metrics rotation line_queue log_limit",
        ),
    ] {
        assert_one_way(&format!("/server/src/{folder}/"), layers);
    }
}

#[test]
fn bench_modules_import_only_from_lower_layers() {
    assert_one_way("/bench/src/", BENCH_LAYERS);
    for (folder, layers) in [
        (
            "runs",
            "mod sides series meter runner session cluster wal_syncs node_settings flame child",
        ),
        (
            "output",
            "mod origin figures summary costs yardstick results table statistics",
        ),
        (
            "commands/engines",
            "mod big replay conformance mix series measure args charts table results timeline counters \
             workers",
        ),
    ] {
        assert_one_way(&format!("/bench/src/{folder}/"), layers);
    }
}

#[test]
fn raft_modules_import_only_from_lower_layers() {
    assert_one_way("/raft/src/", RAFT_LAYERS);
}

#[test]
fn engine_modules_import_only_from_lower_layers() {
    assert_one_way("/engine/src/", ENGINE_LAYERS);
    assert_one_way("/engine/src/btree/", BTREE_LAYERS);
}

/// A released path would hide an upward import from the check of the layers.
#[test]
fn the_engine_does_not_import_its_own_parts_through_their_released_paths() {
    let files = files(&[".rs"]);
    let released = files.iter().find(|it| it.path == RELEASED_PATHS).unwrap();
    let released = released.code();
    let words = Vec::from_iter(released.split(|c: char| !c.is_alphanumeric() && c != '_'));
    let mut problems = Vec::new();
    for file in files
        .iter()
        .filter(|it| it.path.starts_with("/engine/src/"))
    {
        let code = file.code();
        let mut names = modules_after("backend::", &code);
        names.retain(|name| !["self", ""].contains(name) && words.contains(name));
        problems.extend(names.iter().map(|name| format!("{}: {name}", file.path)));
    }
    assert_none(problems, "Import these from the modules that define them.");
}

/// Checks that `layers` names each module in `folder`, and that each imports only those after it.
fn assert_one_way(folder: &str, layers: &str) {
    let place = |module: &str| layers.split_whitespace().position(|layer| layer == module);
    let (_, inside_crate) = folder.split_once("/src/").unwrap();
    let from_the_crate = format!("crate::{}", inside_crate.replace('/', "::"));
    let mut problems = Vec::new();
    for file in files(&[".rs"]) {
        let Some(path) = file.path.strip_prefix(folder) else {
            continue;
        };
        // Tests and fuzz targets may use any layer.
        let is_test = path.contains("/tests") || path.ends_with("/fuzz.rs");
        if file.path == RELEASED_PATHS || folder == "/engine/src/" && is_test {
            continue;
        }
        let own = path.split(['/', '.']).next().unwrap();
        let Some(own_place) = place(own) else {
            problems.push(format!("{}: {own} is not in the list of layers", file.path));
            continue;
        };
        let depth = path.trim_end_matches("/mod.rs").split('/').count();
        let from_the_file = "super::".repeat(depth);
        let code = file.code();
        for prefix in [&from_the_crate, &from_the_file] {
            for module in modules_after(prefix, &code) {
                if place(module).is_some_and(|it| it < own_place) {
                    problems.push(format!("{}: {prefix}{module}", file.path));
                }
            }
        }
    }
    assert_none(problems, "Move what is shared down, or the caller up.");
}

/// Returns the names that follow `prefix` in `code`, alone or in braces.
fn modules_after<'c>(prefix: &str, code: &'c str) -> Vec<&'c str> {
    let mut paths = Vec::new();
    for rest in code.split(prefix).skip(1) {
        match rest.strip_prefix('{').and_then(|it| it.split_once('}')) {
            Some((list, _)) => paths.extend(list.split(',').map(str::trim)),
            None => paths.push(rest),
        }
    }
    let ends_name = |c: char| !c.is_alphanumeric() && c != '_';
    let names = paths.iter().filter_map(|path| path.split(ends_name).next());
    names.collect()
}
