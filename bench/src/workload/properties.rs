//! YCSB's property files, and the properties of the command line.
//!
//! A flag overrides `-p`, which overrides the files, which override the built-in mix.

use std::collections::BTreeMap;
use std::io::Read;

use clap::Args;
use varve_harness::{Error, Result};

use super::description::{Description, Distribution, OpMix};
use super::value::ValueSize;
use crate::usage::name_of;

/// Maximum size of a property file in bytes. A larger file is assumed to be the wrong file.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Validated YCSB properties.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Properties {
    /// The names and values of the known properties, in their order.
    known: Vec<(String, String)>,
    /// A warning for each unknown property.
    warnings: Vec<String>,
    has_file: bool,
}

/// The flags for a workload of the user.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct WorkloadArgs {
    /// A property file of YCSB, such as workloads/workloada. Later files override earlier ones, and flags
    /// such as --keys and --duration override all.
    #[arg(long, short = 'P', value_name = "FILE", value_parser = Properties::read)]
    workload: Vec<Properties>,
    /// A property that overrides the files and the mixes of --op. Beside those of YCSB, there are skew,
    /// keylength, readshare, deleteproportion, absentreadfraction and seed.
    #[arg(long, short = 'p', value_name = "NAME=VALUE", value_parser = Properties::of_flag)]
    property: Vec<Properties>,
}

impl WorkloadArgs {
    pub(crate) fn properties(&self) -> Properties {
        let mut all = Properties::default();
        for part in self.workload.iter().chain(&self.property).cloned() {
            all.known.extend(part.known);
            all.warnings.extend(part.warnings);
            all.has_file |= part.has_file;
        }
        all
    }
}

impl Properties {
    fn read(path: &str) -> std::result::Result<Self, String> {
        let read = || {
            // A pipe is rejected, because each trial is a separate process that reads the file
            // again.
            if !std::fs::metadata(path)?.is_file() {
                return Err(std::io::Error::other(
                    "it is no regular file; save the properties to one",
                ));
            }
            let mut bytes = Vec::new();
            std::fs::File::open(path)?
                .take(MAX_FILE_BYTES + 1)
                .read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        let bytes = read().map_err(|error| error.to_string())?;
        if bytes.len() as u64 > MAX_FILE_BYTES {
            return Err(
                "it has over 1 MiB; name a file with lines such as readproportion=0.5".into(),
            );
        }
        Self::parse(path, &bytes)
    }

    /// Reads the format of Java's `Properties`, and also comments after values, and `[headers]`.
    fn parse(path: &str, bytes: &[u8]) -> std::result::Result<Self, String> {
        let text = decode(bytes).replace("\r\n", "\n");
        let mut properties = Self {
            has_file: true,
            ..Self::default()
        };
        let mut lines = (1..).zip(text.split(['\n', '\r']).map(trimmed));
        while let Some((number, line)) = lines.next() {
            let is_header = line.starts_with('[') && line.ends_with(']');
            if line.is_empty() || line.starts_with(['#', '!', ';']) || is_header {
                continue;
            }
            let mut line = line.to_owned();
            while line.ends_with('\\') {
                line.pop();
                line += lines.next().unwrap_or_default().1;
            }
            let added = properties.add(&line, &format!("{path}, line {number}"));
            added.map_err(|why| format!("line {number}: {why}"))?;
        }
        if properties.known.is_empty() {
            return Err("it has no known property; write lines such as readproportion=0.5".into());
        }
        Ok(properties)
    }

    pub(super) fn of_flag(text: &str) -> std::result::Result<Self, String> {
        let mut properties = Self::default();
        properties.add(text.trim(), "-p")?;
        Ok(properties)
    }

    fn add(&mut self, line: &str, place: &str) -> std::result::Result<(), String> {
        let line = line.split('#').next().unwrap_or_default();
        let with_space = || {
            line.split_once([' ', '\t'])
                .filter(|it| Description::knows(it.0))
        };
        let pair = line.split_once(['=', ':']).or_else(with_space);
        let is_name = |name: &str| !name.is_empty() && !name.contains(char::is_whitespace);
        let (name, value) = pair
            .filter(|it| is_name(it.0.trim()))
            .ok_or("expected NAME=VALUE, such as readproportion=0.5")?;
        let name = name.trim().to_lowercase();
        let value = value.trim().trim_matches(['"', '\'']);
        match Description::default().set(&name, value) {
            Ok(true) => self.known.push((name, value.to_owned())),
            Ok(false) => self.warnings.push(format!(
                "{place}: the property {name:?} is unknown, and has no effect"
            )),
            Err(why) => return Err(format!("{name} is {value:?}: {why}")),
        }
        Ok(())
    }

    /// Overrides a property by the value of a flag.
    pub(crate) fn push(&mut self, name: &str, value: impl ToString) {
        self.known.push((name.to_owned(), value.to_string()));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    fn has(&self, is_wanted: impl Fn(&str) -> bool) -> bool {
        self.known.iter().any(|(name, _)| is_wanted(name))
    }

    /// Returns whether the properties define their own mix of operations.
    pub(crate) fn have_operations(&self) -> bool {
        self.has_file || self.has(|name| name.ends_with("proportion") || name.ends_with("share"))
    }

    /// Returns the size of a record, if the properties specify it. Fails if that is too small or
    /// too large for a value.
    pub(crate) fn value_size(&self) -> Result<Option<ValueSize>> {
        let has_size =
            self.has_file || self.has(|name| name == "fieldcount" || name.contains("fieldlength"));
        let size = has_size.then(|| self.common().record_size());
        size.transpose().map_err(Error::Usage)
    }

    /// Returns `description` with these properties.
    pub(crate) fn applied_to(&self, mut description: Description) -> Description {
        for (name, value) in &self.known {
            let is_known = description.set(name, value);
            debug_assert_eq!(is_known, Ok(true), "{name}={value}");
        }
        description
    }

    /// Returns a workload description with the settings that all operation mixes share, such as the
    /// keys.
    pub(crate) fn common(&self) -> Description {
        self.applied_to(Description::of(OpMix::Workload))
    }

    /// Returns the last value of each property, for the results.
    pub(crate) fn values(&self) -> BTreeMap<String, String> {
        self.known.iter().cloned().collect()
    }

    /// Returns a warning for each property that has no effect on these mixes.
    pub(crate) fn warnings(&self, mixes: &[Description]) -> Vec<String> {
        let mut warnings = self.warnings.clone();
        let usual = Description::default();
        let own = self.common();
        let has_hot_spot =
            (own.hot_keys, own.hot_operations) != (usual.hot_keys, usual.hot_operations);
        for (what, is_set, needed) in [
            (
                "the skew",
                own.skew != usual.skew,
                &[Distribution::Zipfian, Distribution::Latest][..],
            ),
            ("the hot spot", has_hot_spot, &[Distribution::Hotspot]),
        ] {
            if is_set && !mixes.iter().any(|it| needed.contains(&it.distribution)) {
                let needed = name_of(needed[0]);
                warnings.push(format!(
                    "{what} has no effect without requestdistribution={needed}"
                ));
            }
        }
        warnings
    }
}

fn trimmed(line: &str) -> &str {
    line.trim_matches(|it: char| it.is_whitespace() || it == '\u{feff}')
}

/// Decodes UTF-16 with a byte order mark, or else UTF-8.
fn decode(bytes: &[u8]) -> String {
    let unit = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return String::from_utf8_lossy(bytes).into(),
    };
    let units: Vec<_> = bytes.as_chunks().0.iter().copied().map(unit).collect();
    String::from_utf16_lossy(&units)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;
    use crate::workload::choice::Workload;
    use crate::workload::ledger::Ledger;

    const CLEAN: &str = "readproportion=0.5\nupdateproportion=0.5\nrequestdistribution=zipfian\nmaxscanlength=100\n";

    #[test]
    fn a_property_file_for_ycsb_a_yields_the_built_in_workload_in_any_syntax_variant() {
        let texts = [
            CLEAN.to_owned(),
            format!("\u{feff}{}", CLEAN.replace('\n', "\r\n")),
            CLEAN.replace('\n', "\r"),
            CLEAN.replace('\n', " \t# a=b\n\n  ! c \\\n"),
            CLEAN.replace('=', " : ").to_uppercase(),
            CLEAN.replace('=', "\t"),
            CLEAN.replace('=', "=\\\n    "),
            CLEAN.replace('=', "=\"").replace('\n', "\"\n"),
            format!(
                "[a]\nreadproportion=1\nworkload=com.yahoo.ycsb.workloads.CoreWorkload\n{}",
                CLEAN.trim()
            ),
        ];
        let wide = texts[1].encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in texts.map(String::into_bytes).into_iter().chain([wide]) {
            let properties = Properties::parse("a", &bytes).unwrap();
            let mut read = properties.common();
            read.mix = OpMix::YcsbA;
            assert_eq!(read, Description::of(read.mix));
            assert_eq!(properties.value_size().unwrap(), Some(1000.into()));
            assert!(properties.warnings.is_empty());
        }
    }

    #[test]
    fn property_values_in_the_syntax_of_other_ycsb_ports_are_accepted() {
        let text = "workload=core\nrecordcount=40m\noperationcount=1.5K\nmaxexecutiontime=10m";
        let read = Properties::parse("a", text.as_bytes()).unwrap().common();
        assert_eq!((read.keys, read.operations), (Some(40_000_000), Some(1500)));
        assert_eq!(read.time.map(|it| it.as_secs()), Some(600));
    }

    #[test]
    fn a_property_like_readshare_pins_one_operations_fraction_and_rescales_the_others() {
        for (mix, property, expected) in [
            (OpMix::YcsbA, "readshare=0.9", "90 % read, 10 % update;"),
            (OpMix::YcsbA, "readshare=0", ": 100 % update;"),
            (OpMix::Get, "readshare=0.1", "10 % read, 90 % update;"),
            (OpMix::Put, "updateshare=0.1", "90 % read, 10 % update;"),
            (
                OpMix::YcsbB,
                "scanshare=0.8",
                "19 % read, 1 % update, 80 % scan;",
            ),
        ] {
            let properties = Properties::of_flag(property).unwrap();
            let text = properties.applied_to(Description::of(mix)).to_string();
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn later_properties_do_not_change_the_fraction_that_readshare_or_scanshare_has_set() {
        let with = |text: &str| {
            let properties = Properties::parse("a", text.as_bytes()).unwrap();
            properties.applied_to(Description::of(OpMix::YcsbA))
        };
        let text = with("readshare=0.5\nscanshare=0.3\nupdateproportion=9").to_string();
        assert!(
            text.contains("50 % read, 20 % update, 30 % scan;"),
            "{text}"
        );
        assert!(with("readshare=0.8\nscanshare=0.3").check().is_err());
    }

    #[test]
    fn a_malformed_property_line_is_an_error_and_an_unknown_property_a_warning() {
        let with = |line: &str| Properties::parse("a", format!("{CLEAN}\r\n{line}").as_bytes());
        for line in [
            "some words",
            "=1",
            "skew=NaN",
            "skew=",
            "recordcount=1.5",
            "readproportion=0,5",
            "insertorder=x",
            "fieldlength=1k",
            "workload=site.ycsb.workloads.TimeSeriesWorkload",
        ] {
            assert!(with(line).unwrap_err().starts_with("line 6: "), "{line}");
        }
        assert!(
            with("skwe=1").unwrap().warnings[0].starts_with("a, line 6: the property \"skwe\"")
        );
    }

    #[test]
    fn random_property_files_are_either_rejected_or_yield_a_runnable_workload() {
        let names = "skew requestdistribution requestdistribution hotspotdatafraction hotspotopnfraction \
            readshare readproportion updateproportion insertproportion scanproportion deleteproportion minscanlength \
            maxscanlength scanlengthdistribution fieldcount minfieldlength fieldlength operationcount \
            fieldlengthdistribution exponential.frac exponential.percentile absentreadfraction [ é";
        let values = "0 1 2 3 0.5 1e-9 1e7 9e15 -1 zipfian latest hotspot exponential sequential uniform \\ \" #";
        let mut runs = 0;
        for seed in 0..300 {
            let mut random = Random::new(seed);
            let mut text = CLEAN.to_owned();
            for _ in 0..30 {
                let [name, value] = [names, values].map(|all| {
                    let all: Vec<_> = all.split(' ').collect();
                    all[random.below(all.len() as u32) as usize]
                });
                let line = format!("{name}={value}\n");
                if Properties::parse("a", line.as_bytes()).is_ok() {
                    text += &line;
                }
            }
            let properties = Properties::parse("a", text.as_bytes()).unwrap();
            let description = properties.common();
            if let (Ok(Some(size)), Ok(())) = (properties.value_size(), description.check()) {
                let ledger = Ledger::new(1 + seed as u32 % 7);
                let mut workload = Workload::new(&description, &ledger, 0, 1);
                for write in 0..50 {
                    workload.choose(&mut random, &ledger);
                    assert!((size.least..=size.most).contains(&size.of(write)), "{text}");
                }
                runs += 1;
            }
        }
        assert!(runs > 100, "{runs}");
    }
}
