//! `/livez` and `/readyz`: etcd's probes for service managers.
//!
//! A probe is a list of checks. `?verbose` shows them, `?exclude=NAME` skips one, and
//! `/readyz/NAME` runs a single one. A full disk fails `/readyz` if the other members have
//! room, or once the store has no space for an entry.

use hyper::StatusCode;
use varve_types::AlarmKind;

use super::health::{self, Unhealthy};
use super::response::{PLAIN, Reply, ok, reply};
use crate::service::Service;

/// A single check that `/livez` or `/readyz` runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Check {
    /// The members have the same state, and no damage was found.
    DataCorruption,
    /// Writes to the disk complete.
    Disk,
    /// This member can read its store.
    SerializableRead,
    /// This member can do a linearizable read.
    LinearizableRead,
    /// This member is a voter, not a learner.
    NonLearner,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::Disk => "disk",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    async fn run(self, service: &Service) -> Result<(), Unhealthy> {
        match self {
            Self::Disk if service.node.is_disk_stuck() => Err(Unhealthy::DiskStuck),
            Self::NonLearner if service.node.is_learner() => Err(Unhealthy::Learner),
            Self::DataCorruption if service.node.members().is_on(AlarmKind::Corrupt) => {
                Err(Unhealthy::CorruptAlarm)
            }
            Self::DataCorruption => health::check_damage(service),
            Self::Disk | Self::NonLearner => Ok(()),
            Self::SerializableRead => health::check(service, true).await,
            Self::LinearizableRead => match service.cluster.presence.doubt() {
                Some(doubt) => Err(Unhealthy::Absent { doubt: doubt.why }),
                None => health::check(service, false).await,
            },
        }
    }
}

/// A probe, or one check of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Probe {
    name: &'static str,
    checks: &'static [Check],
}

impl Probe {
    const LIVE: Self = Self {
        name: "livez",
        checks: &[Check::SerializableRead],
    };
    /// The readiness probe. It checks the disk first, so that a hung disk fails it without waiting for a read
    /// to time out.
    const READY: Self = Self {
        name: "readyz",
        checks: &[
            Check::DataCorruption,
            Check::Disk,
            Check::SerializableRead,
            Check::LinearizableRead,
            Check::NonLearner,
        ],
    };

    /// Returns the probe for a path.
    pub(super) fn of(path: &str) -> Option<Self> {
        let mut parts = path.strip_prefix('/')?.splitn(2, '/');
        let name = parts.next()?;
        let check = parts.next();
        let whole = [Self::LIVE, Self::READY]
            .into_iter()
            .find(|probe| probe.name == name)?;
        let Some(check) = check else {
            return Some(whole);
        };
        let position = whole.checks.iter().position(|c| c.name() == check)?;
        Some(Self {
            checks: &whole.checks[position..=position],
            ..whole
        })
    }

    /// Runs the checks and stops at the first failure, so that a missing leader or a
    /// hanging disk causes only one timeout.
    pub(super) async fn answer(self, service: &Service, query: &str) -> Reply {
        let mut lines = String::new();
        let options = ProbeOptions::of(query);
        for check in self.checks {
            let name = check.name();
            if options.excluded.contains(&name) {
                lines += &format!("[+]{name} excluded: ok\n");
                continue;
            }
            let outcome = check.run(service).await;
            let checks = &service.metrics.checks;
            checks.count(self.name, name, outcome.is_ok());
            match outcome {
                Ok(()) => lines += &format!("[+]{name} ok\n"),
                Err(reason) => {
                    lines += &format!("[-]{name} failed: {reason}\n");
                    if let Some(suppressed) = service.http.health_log.pass() {
                        tracing::warn!(suppressed, "/{} failed: {}", self.name, lines.trim_end());
                    }
                    let body = format!("{lines}{} check failed\n", self.name);
                    return reply(StatusCode::SERVICE_UNAVAILABLE, PLAIN, body);
                }
            }
        }
        let body = if options.is_verbose {
            format!("{lines}{} check passed\n", self.name)
        } else {
            "ok\n".to_owned()
        };
        ok(PLAIN, body)
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct ProbeOptions<'a> {
    is_verbose: bool,
    excluded: Vec<&'a str>,
}

impl<'a> ProbeOptions<'a> {
    fn of(query: &'a str) -> Self {
        let mut found = Self::default();
        for pair in query.split('&') {
            match pair.split_once('=').unwrap_or((pair, "")) {
                ("verbose", _) => found.is_verbose = true,
                ("exclude", name) => found.excluded.push(name),
                _ => {}
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_selects_livez_readyz_or_a_single_check() {
        assert_eq!(Probe::of("/livez"), Some(Probe::LIVE));
        assert_eq!(Probe::of("/readyz"), Some(Probe::READY));
        let one = Probe::of("/readyz/linearizable_read").unwrap();
        assert_eq!(one.checks, [Check::LinearizableRead]);
        for path in ["", "/", "/ready", "/livez/", "/livez/disk", "/readyz/a/b"] {
            assert_eq!(Probe::of(path), None, "{path}");
        }
    }

    #[test]
    fn a_probes_query_string_sets_verbose_output_and_the_excluded_checks() {
        let found = ProbeOptions::of("verbose&exclude=disk&exclude=non_learner&x=y");
        assert!(found.is_verbose);
        assert_eq!(found.excluded, ["disk", "non_learner"]);
        assert!(!ProbeOptions::of("").is_verbose);
    }
}
