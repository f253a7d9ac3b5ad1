//! The plan of an experiment: its *points*, which are all combinations of the varied values, their
//! command lines, and the order in which they run.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::ArgAction;
use itertools::Itertools;
use varve_engine::backend::Settings;
use varve_harness::{Error, Result};

use crate::commands::repeat::without_flags;
use crate::drivers::system::System;
use crate::usage::require;
use crate::workload::description::{Class, Description};

/// The most points of an experiment. More would take days, so they are probably a mistake.
const MAX_POINTS: usize = 10_000;
/// The name of the setting whose values are folders with other builds of the programs.
pub(super) const BUILD: &str = "build";

/// A setting that `--vary` changes, and the values to try.
#[derive(Debug, Clone)]
pub(crate) struct Variation {
    pub(super) name: String,
    pub(super) values: Vec<String>,
}

impl FromStr for Variation {
    type Err = &'static str;

    fn from_str(text: &str) -> std::result::Result<Self, Self::Err> {
        let (name, list) = text.split_once('=').unwrap_or_default();
        let name = name.trim().trim_start_matches('-').to_owned();
        let values = list.split(',').map(str::trim).filter(|it| !it.is_empty());
        let values: Vec<_> = values.unique().map(str::to_owned).collect();
        if name.is_empty() || values.is_empty() {
            return Err("expected a name and its values, such as skew=0.5,0.8,0.99");
        }
        Ok(Self { name, values })
    }
}

impl Variation {
    /// Returns `line` with this setting at `value`. Fails if `command` has no such setting.
    fn set(
        &self,
        command: &clap::Command,
        mut line: Vec<String>,
        value: &str,
    ) -> Result<Vec<String>> {
        let name = &self.name;
        let find = |name: &str| {
            let mut flags = command.get_arguments();
            flags.find(|it| it.get_long() == Some(name))
        };
        let refuse = |why: &str| Err(Error::Usage(format!("--vary {name}: {why}")));
        if let Some((system, flag)) = name.split_once(':')
            && find(&format!("{system}-arg")).is_some()
        {
            let flag = flag.trim_start_matches('-');
            line.push(format!("--{system}-arg=--{flag}={value}"));
        } else if let Some((engine, setting)) = name.rsplit_once(':') {
            if find("varve-arg").is_some() && !line.iter().any(|it| it.contains("--engine")) {
                line.push(format!("--varve-arg=--engine={engine}"));
            }
            let is_named = |word: &str| Settings::split(word).0.rsplit('=').next() == Some(engine);
            if !line.iter().any(|word| is_named(word)) {
                return refuse(&format!("name {engine} among the engines"));
            }
            for word in line.iter_mut().filter(|word| is_named(word)) {
                if word.contains(&format!(":{setting}=")) {
                    return refuse(&format!("{word} sets it too: leave one out"));
                }
                *word += &format!(":{setting}={value}");
            }
        } else if let Some(flag) = find(name).filter(|it| it.get_action().takes_values()) {
            // The occurrences of a flag such as --varve-arg are different settings, so they stay.
            let is_repeatable = matches!(flag.get_action(), ArgAction::Append);
            if !is_repeatable || flag.get_value_delimiter().is_some() {
                line = without_flags(line, &[&format!("--{name}")]);
            }
            line.push(format!("--{name}={value}"));
        } else if find("property").is_some() && Description::knows(name) {
            // A YCSB proportion is only a relative weight, so an axis of proportions would mislead.
            // Vary the operation's share instead.
            let name = match Class::of_property(name, "proportion") {
                Some(_) if value.parse().is_ok_and(|share: f64| share > 1.0) => {
                    return refuse("a varied proportion is a share of all operations, from 0 to 1");
                }
                Some(_) => &name.replace("proportion", "share"),
                None => name,
            };
            line.push(format!("--property={name}={value}"));
        } else {
            return refuse(
                "name a flag that takes a value, a property, varve:FLAG, etcd:FLAG, ENGINE:SETTING or build",
            );
        }
        Ok(line)
    }
}

/// Fails if a flag of the nodes that `line` has beyond `common` would be overridden: by another such
/// flag, or by one after the name of a system.
fn check_node_flags(line: &[String], common: &[String]) -> Result<()> {
    let name_of = |flag: &str| {
        let name = flag.split('=').next().unwrap_or_default();
        name.trim_start_matches('-').to_owned()
    };
    for family in ["varve", "etcd"] {
        let prefix = format!("--{family}-arg=");
        let added = line.iter().filter(|word| !common.contains(word));
        let varied = added.filter_map(|word| word.strip_prefix(&prefix).map(name_of));
        let systems = line.iter().filter_map(|word| word.parse::<System>().ok());
        let systems = systems.filter(|it| it.target.name().starts_with(family));
        let fixed = systems.flat_map(|it| it.flags).map(|flag| name_of(&flag));
        if let Some(name) = varied.chain(fixed.unique()).duplicates().next() {
            return Err(Error::Usage(format!(
                "--vary sets --{name} of {family}, but a flag after the system's name or another --vary \
                 overrides it: leave one out"
            )));
        }
    }
    Ok(())
}

/// Returns the path of this program in the folder of another build. Fails if it is missing.
fn program_in(folder: &str) -> Result<PathBuf> {
    let program = Path::new(folder).join(env!("CARGO_PKG_NAME"));
    let rule = format!(
        "--vary {BUILD}: {} does not exist: copy the programs of each build into a folder of its own",
        program.display()
    );
    require(program.is_file(), &rule).map(|()| program)
}

/// One combination of the varied values.
pub(crate) struct Point {
    /// For each variation, the index of its value.
    pub(super) values: Vec<usize>,
    /// The command line of one repeat, without the flags of its output.
    pub(crate) line: Vec<String>,
    /// The program that runs the command line, if it is not this one.
    pub(super) program: Option<PathBuf>,
}

pub(crate) struct Plan {
    /// The varied settings. There is at least one.
    pub(super) variations: Vec<Variation>,
    pub(crate) points: Vec<Point>,
    /// How many times each point runs.
    pub(super) repeats: usize,
}

impl Plan {
    /// Plans the command line `words`, which asks for `repeats` of each measurement.
    pub(super) fn new(
        variations: Vec<Variation>,
        command: &clap::Command,
        words: Vec<String>,
        mut repeats: u16,
    ) -> Result<Self> {
        let mut common = without_flags(words, &["--json", "--plots", "--vary"]);
        let is_pipe = |word: &String| word == "-" || word.starts_with("/dev/fd/");
        let rule = "--vary reads the trace for each value: save it to a file";
        require(!common.iter().any(is_pipe), rule)?;
        if let Some(name) = variations.iter().map(|it| &it.name).duplicates().next() {
            let what = format!("--vary {name} is given twice: put all its values into one list");
            return Err(Error::Usage(what));
        }
        let counts = variations.iter().map(|it| it.values.len());
        let rule = format!("--vary gives more than {MAX_POINTS} combinations: name fewer values");
        require(
            counts.clone().fold(1, usize::saturating_mul) <= MAX_POINTS,
            &rule,
        )?;
        if variations.iter().any(|it| it.name == "repeats") {
            repeats = 1;
        } else if repeats > 1 {
            common = without_flags(common, &["--repeats"]);
            common.push("--repeats=1".to_owned());
        }
        let point = |values: Vec<usize>| {
            let mut line = common.clone();
            let mut program = None;
            for (variation, value) in variations.iter().zip(&values) {
                let value = &variation.values[*value];
                if variation.name == BUILD {
                    program = Some(program_in(value)?);
                } else {
                    line = variation.set(command, line, value)?;
                }
            }
            check_node_flags(&line, &common)?;
            Ok(Point {
                values,
                line,
                program,
            })
        };
        let combinations = counts.map(|count| 0..count).multi_cartesian_product();
        Ok(Self {
            points: combinations.map(point).collect::<Result<_>>()?,
            variations,
            repeats: repeats.into(),
        })
    }

    /// Returns the repeat and the point of each run. Each repeat begins with another point, so that
    /// none is always the first.
    pub(super) fn turns(&self) -> impl Iterator<Item = (usize, usize)> {
        let count = self.points.len();
        let step = count.div_ceil(self.repeats);
        let turns = (0..self.repeats).cartesian_product(0..count);
        turns.map(move |(repeat, turn)| (repeat, (repeat * step + turn) % count))
    }

    /// Returns the name and the value of each setting of a point.
    pub(super) fn settings(&self, point: usize) -> impl Iterator<Item = (&str, &str)> {
        let values = self.variations.iter().zip(&self.points[point].values);
        values.map(|(it, value)| (&it.name[..], &it.values[*value][..]))
    }

    /// Returns the settings of a point as text, without the first `skipped` ones.
    pub(super) fn label(&self, point: usize, skipped: usize) -> String {
        let settings = self.settings(point).skip(skipped);
        settings
            .map(|(name, value)| format!("{name}={value}"))
            .join(",")
    }

    /// Returns the name of each varied setting, and the flag of this program that would carry it.
    pub(crate) fn varied_flags(&self) -> impl Iterator<Item = (&str, &str)> {
        let names = self.variations.iter().map(|it| &it.name[..]);
        names.map(|name| match name.split_once(':') {
            Some(("etcd", _)) => (name, "etcd-arg"),
            Some(_) => (name, "varve-arg"),
            None => (name, name),
        })
    }

    /// Fails if a varied property has no effect. `workloads` has a fingerprint for each point.
    pub(crate) fn check_effects(&self, workloads: &[String]) -> Result<()> {
        let properties = |point: usize| {
            let words = self.points[point].line.iter();
            Vec::from_iter(words.filter(|it| it.starts_with("--property=")))
        };
        let mut stride = self.points.len();
        for Variation { name, values } in &self.variations {
            stride /= values.len();
            let with_next =
                (0..self.points.len()).filter(|at| at / stride % values.len() + 1 < values.len());
            let mut pairs = with_next.map(|at| [at, at + stride]).peekable();
            let is_property = pairs
                .peek()
                .is_some_and(|[a, b]| properties(*a) != properties(*b));
            let rule = format!(
                "--vary {name}: this property has no effect here. A flag overrides it, or the workload does not use it"
            );
            require(
                !is_property || pairs.any(|[a, b]| workloads[a] != workloads[b]),
                &rule,
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use clap::Args;

    use super::*;
    use crate::commands::engines::args::EnginesArgs;
    use crate::commands::load::LoadArgs;

    pub(crate) fn plan(line: &str, varied: &[&str], repeats: u16) -> Result<Plan> {
        let words = Vec::from_iter(line.split(' ').map(str::to_owned));
        let command = &match &words[0][..] {
            "engines" => EnginesArgs::augment_args(clap::Command::new("engines")),
            _ => LoadArgs::augment_args(clap::Command::new("load")),
        };
        let variations = varied.iter().map(|it| it.parse().unwrap()).collect();
        Plan::new(variations, command, words, repeats)
    }

    #[test]
    fn a_varied_flag_replaces_its_own_value_and_no_other_setting() {
        for (line, varied, expected) in [
            (
                "load --varve-arg=--workers=1",
                "varve-arg=--disk=psync",
                "load --varve-arg=--workers=1 --varve-arg=--disk=psync",
            ),
            (
                "load --etcd-arg a --property b=1",
                "etcd-arg=c",
                "load --etcd-arg a --property b=1 --etcd-arg=c",
            ),
            (
                "load --op put,get --keys 5",
                "op=sget",
                "load --keys 5 --op=sget",
            ),
            ("load --keys=5", "keys=7", "load --keys=7"),
            ("load", "varve:disk=psync", "load --varve-arg=--disk=psync"),
            (
                "engines varve",
                "varve:gc_pace=3",
                "engines varve:gc_pace=3",
            ),
        ] {
            let plan = plan(line, &[varied], 1).unwrap();
            assert_eq!(plan.points[0].line.join(" "), expected);
        }
    }

    #[test]
    fn a_varied_setting_is_refused_if_the_engines_name_has_it_too() {
        assert!(plan("engines btree:gc_pace=5", &["btree:gc_pace=3"], 1).is_err());
        assert!(plan("engines btree:deltas=true", &["btree:gc_pace=3"], 1).is_ok());
    }

    #[test]
    fn a_varied_flag_of_the_nodes_is_refused_if_another_one_overrides_it() {
        let command = &LoadArgs::augment_args(clap::Command::new("load"));
        for (system, varied, is_refused) in [
            ("varve --disk=psync", "varve:disk=uring", true),
            ("varve-etcd --disk psync", "varve-arg=--disk=uring", true),
            ("etcd --max-wals=1", "etcd:max-wals=2", true),
            ("varve", "btree:gc_pace=3 varve:engine=btree", true),
            ("varve", "varve:engine=btree btree:gc_pace=3", false),
            ("varve --disk=psync", "varve:workers=2", false),
            ("etcd --max-wals=1", "varve:max-wals=2", false),
        ] {
            let variations = varied.split(' ').map(|it| it.parse().unwrap()).collect();
            let plan = Plan::new(variations, command, vec!["load".into(), system.into()], 1);
            assert_eq!(plan.is_err(), is_refused, "{system}, {varied}");
        }
    }

    #[test]
    fn all_combinations_take_turns_and_each_repeat_begins_with_another() {
        let plan = plan("load --repeats 2", &["keys=1,2", "clients=3,4"], 2).unwrap();
        assert_eq!(
            plan.points[1].line,
            ["load", "--repeats=1", "--keys=1", "--clients=4"]
        );
        assert_eq!(plan.label(2, 0), "keys=2,clients=3");
        let points = Vec::from_iter(plan.turns().map(|(_, point)| point));
        assert_eq!(points, [0, 1, 2, 3, 2, 3, 0, 1]);
    }

    #[test]
    fn a_property_without_an_effect_is_refused_even_if_another_setting_has_one() {
        let plan = plan("load", &["keys=1,2", "skew=1,2"], 1).unwrap();
        let check = |workloads: [&str; 4]| plan.check_effects(&workloads.map(str::to_owned));
        assert!(check(["a", "a", "b", "c"]).is_ok());
        let error = check(["a", "a", "b", "b"]).unwrap_err().to_string();
        assert!(error.contains("--vary skew"), "{error}");
    }
}
