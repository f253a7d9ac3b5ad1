//! All settings of the network and the disks of a run, and their description in results.

use std::fmt::{Display, Formatter};
use std::num::NonZeroU32;

use serde::{Serialize, Serializer};
use serde_json::json;

use crate::machine::Machine;
use crate::profile::Profile;

/// A [`Profile`] with an IOPS limit. The default adds no delay or limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Conditions {
    /// The simulated round-trip time, sync latency and disk bandwidth.
    pub profile: Profile,
    /// The operations per second of each member's disk, or `None` for no limit.
    pub disk_iops: Option<NonZeroU32>,
    /// Whether the kernel throttles reads to `disk_iops` and to the disk bandwidth. Otherwise reads
    /// are unlimited.
    pub limits_reads: bool,
}

impl From<Profile> for Conditions {
    fn from(profile: Profile) -> Self {
        Self {
            profile,
            ..Self::default()
        }
    }
}

impl Conditions {
    /// Returns whether these conditions add no delay or limit to this machine.
    pub fn is_native(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether these conditions slow the disks.
    pub fn slows_disks(&self) -> bool {
        self.profile.slows_disks() || self.disk_iops.is_some()
    }

    pub(crate) fn limits_writes(&self) -> bool {
        self.profile.disk_rate.is_some() || self.disk_iops.is_some()
    }

    /// Returns the flags that select these conditions.
    pub fn flags(&self) -> Vec<String> {
        let iops = self.disk_iops.map(|iops| format!("--disk-iops={iops}"));
        self.profile.flags().into_iter().chain(iops).collect()
    }
}

impl Display for Conditions {
    fn fmt(&self, out: &mut Formatter<'_>) -> std::fmt::Result {
        let Some(iops) = self.disk_iops else {
            return self.profile.fmt(out);
        };
        if !self.profile.is_native() {
            write!(out, "{}, ", self.profile)?;
        }
        if self.limits_reads {
            write!(out, "{iops} IOPS each for writes and reads")
        } else {
            write!(out, "{iops} IOPS for writes (reads are free)")
        }
    }
}

impl Serialize for Conditions {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut fields = json!(self.profile);
        if let Some(iops) = self.disk_iops {
            fields["disk_iops"] = json!(iops);
            fields["limits_reads"] = json!(self.limits_reads);
            fields["description"] = json!(self.to_string());
        }
        fields.serialize(to)
    }
}

/// A machine with its simulated network and disk conditions. Its text and JSON forms extend those
/// of [`Machine`].
#[derive(Debug, Clone, Serialize)]
pub struct Testbed {
    #[serde(flatten)]
    machine: Machine,
    /// The network and the disks with which the members ran.
    #[serde(rename = "profile", skip_serializing_if = "Conditions::is_native")]
    pub conditions: Conditions,
}

impl Machine {
    /// Returns this machine under `conditions`, which replace its profile.
    pub fn under(self, conditions: Conditions) -> Testbed {
        Testbed {
            machine: self.with(Profile::default()),
            conditions,
        }
    }
}

impl Display for Testbed {
    fn fmt(&self, out: &mut Formatter<'_>) -> std::fmt::Result {
        self.machine.fmt(out)?;
        if !self.conditions.is_native() {
            write!(out, ", with {}", self.conditions)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_an_iops_limit_a_testbed_has_the_same_text_and_json_as_its_machine_description() {
        for profile in [Profile::default(), Profile::CLOUD] {
            let machine = Machine::describe(None).with(profile);
            let testbed = machine.clone().under(profile.into());
            assert_eq!(json!(testbed), json!(machine));
            assert_eq!(testbed.to_string(), machine.to_string());
        }
    }
}
