//! The systems under test and their programs. All sync before they acknowledge a write.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use varve_harness::process::node_beside;
use varve_harness::{Error, Result};

use super::peer::PeerSystem;
use super::{nats, redis, zookeeper};
use crate::usage::{name_of, require};
use crate::workload::description::{Class, Description, OpMix};
use crate::workload::keys::KEY_PREFIX;
use crate::workload::shape::{LoadShape, Protocol};

/// A system under test.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum TargetKind {
    /// Varve, over its binary protocol.
    Varve,
    /// Varve, over gRPC.
    VarveEtcd,
    /// etcd v3, over gRPC.
    Etcd,
    Other(&'static PeerSystem),
}

impl TargetKind {
    pub(crate) const ALL: &[Self] = &[
        Self::Varve,
        Self::VarveEtcd,
        Self::Etcd,
        Self::Other(&redis::PEER),
        Self::Other(&nats::PEER),
        Self::Other(&zookeeper::PEER),
    ];

    /// Returns the name in tables and JSON.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Varve => "varve",
            Self::VarveEtcd => "varve-etcd",
            Self::Etcd => "etcd",
            Self::Other(peer) => peer.name,
        }
    }

    pub(crate) fn peer(self) -> Option<&'static PeerSystem> {
        match self {
            Self::Other(peer) => Some(peer),
            _ => None,
        }
    }

    /// Returns whether the system has ranges, revisions and the other requests of etcd.
    pub(crate) fn speaks_etcd(self) -> bool {
        self.peer().is_none()
    }

    pub(crate) fn can_run(self, nodes: usize) -> bool {
        nodes == 1 || self.peer().is_none_or(|peer| peer.has_quorum)
    }

    /// Rejects a simulated round-trip time for systems whose nodes cannot be put behind proxies.
    pub(crate) fn check_rtt(self, nodes: usize, rtt: Duration) -> Result<()> {
        let name = self.name();
        let rule = format!("--rtt acts only on etcd and Varve: leave out {name}, or add --rtt 0");
        require(rtt.is_zero() || nodes == 1 || self.speaks_etcd(), &rule)
    }

    /// Describes the settings that make the system sync each write.
    pub(crate) fn settings(self) -> &'static str {
        self.peer()
            .map_or("default flags, no quota", |it| it.settings)
    }

    /// Returns the feature that the system lacks for an operation, if any.
    pub(crate) fn lacks(self, op: &Description) -> Option<&'static str> {
        match self {
            Self::VarveEtcd | Self::Etcd => None,
            _ if op.mix == OpMix::Txn => Some("transactions over gRPC"),
            Self::Varve => None,
            Self::Other(peer) if op.has(Class::Delete) && !peer.has_deletions => {
                Some("deletions in this generator")
            }
            _ => op.has(Class::Scan).then_some("ordered ranges"),
        }
    }

    /// Refuses a load that cannot run, and operations that the system does not have.
    pub(crate) fn check(self, ops: &[OpMix], shape: &LoadShape) -> Result<()> {
        for op in ops {
            let op = shape.describe(*op);
            op.check().map_err(|why| Error::Usage(why.into()))?;
            let is_txn = op.mix == OpMix::Txn;
            require(
                !(is_txn && op.has(Class::Delete)),
                "--op txn needs a deleteproportion of 0",
            )?;
            let is_simple = !(op.has(Class::Scan) || op.has(Class::Delete) || is_txn);
            let name = self.name();
            let lacked = self.lacks(&op);
            let op = name_of(op.mix);
            if let Some(feature) = lacked {
                let what = format!("{name} has no {feature}: leave out --op {op}");
                return Err(Error::Usage(what));
            }
            let rule = format!("--op {op} needs --protocol own");
            require(is_simple || shape.protocol == Protocol::Own, &rule)?;
        }
        let rule = "--prefix is only for Varve and etcd";
        require(self.speaks_etcd() || shape.prefix.0 == KEY_PREFIX, rule)?;
        shape.check()
    }

    /// Returns the installed program, or an error that says how to name one.
    pub(crate) fn installed(self) -> Result<PathBuf> {
        let name = self.name();
        if let Some(suffix) = name.strip_prefix("varve") {
            return node_beside(suffix);
        }
        let path = std::env::var_os("PATH").unwrap_or_default();
        let programs = self.peer().map_or(&["etcd"][..], |peer| peer.programs);
        let places = |file| std::env::split_paths(&path).map(move |folder| folder.join(file));
        let found = programs.iter().flat_map(places).find(|path| path.is_file());
        let programs = programs.join(" or ");
        let option = self.peer().map_or("--etcd", |_| name);
        found.ok_or(Error::Usage(format!(
            "{name} is not installed: no {programs} in PATH. Install it, or write {option}=PATH"
        )))
    }
}

/// A system on the command line: `NAME`, or `NAME=PATH` of its program, and then any flags for its
/// nodes.
#[derive(Debug, Clone)]
pub(crate) struct System {
    pub(crate) target: TargetKind,
    pub(crate) binary: Option<PathBuf>,
    pub(crate) flags: Vec<String>,
}

impl From<TargetKind> for System {
    fn from(target: TargetKind) -> Self {
        Self {
            target,
            binary: None,
            flags: Vec::new(),
        }
    }
}

impl std::str::FromStr for System {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Self, String> {
        // A path may have spaces, so the flags begin at the first word with two dashes.
        let (program, flags) = text.split_at(text.find(" --").unwrap_or(text.len()));
        let flags = Vec::from_iter(flags.split_whitespace().map(str::to_owned));
        let mut parts = program.trim_end().splitn(2, '=');
        let name = parts.next();
        let binary = parts.next().map(PathBuf::from);
        let names: Vec<_> = TargetKind::ALL.iter().map(|it| it.name()).collect();
        let found = TargetKind::ALL.iter().find(|it| Some(it.name()) == name);
        let target = *found.ok_or(format!("expected one of {}", names.join(", ")))?;
        if !target.speaks_etcd() && !flags.is_empty() {
            return Err("only Varve and etcd take flags".to_owned());
        }
        Ok(Self {
            target,
            binary,
            flags,
        })
    }
}

/// A system whose program was found.
#[derive(Debug, Clone)]
pub(crate) struct Program {
    pub(crate) target: TargetKind,
    pub(crate) binary: PathBuf,
    /// The program's name in tables, plots and JSON.
    pub(crate) name: &'static str,
    /// The flags that only the nodes of this program get.
    pub(crate) flags: Vec<String>,
}

impl Program {
    pub(crate) fn new(target: TargetKind, binary: PathBuf) -> Self {
        Self {
            target,
            binary,
            name: target.name(),
            flags: Vec::new(),
        }
    }

    /// Returns the first line that the program prints about its version.
    pub(crate) fn version(&self) -> String {
        let peer = self.target.peer();
        let argument = peer.map_or("--version", |peer| peer.version_argument);
        let output = Command::new(&self.binary).arg(argument).output();
        let output = output.map(|output| output.stdout).unwrap_or_default();
        let text = String::from_utf8_lossy(&output);
        let line = text.lines().find(|line| line.contains(char::is_numeric));
        line.unwrap_or("version unknown").trim().to_owned()
    }
}
