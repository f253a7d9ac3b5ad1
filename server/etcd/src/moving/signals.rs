//! How the commands of a move signal each other through etcd.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use varve_etcd_api::{
    AlarmRequest, AlarmResponse, AlarmType, Enum, LeaseGrantRequest, LeaseIdRequest,
    LeaseKeepAliveResponse, StatusResponse,
};
use varve_migrate::in_place::Signal;
use varve_types::{AlarmAction, ApiError};

use super::error::{Result, refuse};
use super::etcd::Etcd;
use crate::tuning::READY_LEASE_TTL;

/// The id of the write fence that `move snapshot` raises. `move undo` lifts this fence only with
/// `--snapshot-unused`, because etcd cannot show whether another cluster runs from that snapshot.
pub(super) const SNAPSHOT_FENCE: u32 = 0;

/// The alarms of etcd.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Alarms {
    /// The alarms that are signals of a move, with the write fences first.
    pub(super) signals: BTreeSet<Signal>,
    /// Whether etcd has a real alarm, which is not a signal of a move.
    pub(super) has_others: bool,
}

impl Alarms {
    fn of_ids(ids: impl Iterator<Item = u64>) -> Self {
        let signals: Vec<_> = ids.map(Signal::of).collect();
        Self {
            has_others: signals.contains(&None),
            signals: signals.into_iter().flatten().collect(),
        }
    }

    /// Returns the alarms that a member has applied, from its status. Unlike listing alarms, a
    /// status request does not write to etcd's log.
    pub(super) fn of_status(status: &StatusResponse) -> Self {
        let id = |line: &String| {
            let rest = line.strip_prefix("memberID:")?;
            rest.split_whitespace().next()?.parse().ok()
        };
        let alarms = status.errors.iter().filter(|line| line.contains("alarm:"));
        Self::of_ids(alarms.map(|line| id(line).unwrap_or(0)))
    }

    /// Returns whether the switch to Varve is committed, so that the hosts may replace etcd.
    pub(super) fn is_decided(&self) -> bool {
        matches!(self.signals.last(), Some(Signal::Go(_)))
    }

    /// Returns the id of etcd's write fence. If there are several fences, returns the lowest id.
    pub(super) fn fence(&self) -> Option<u32> {
        match self.signals.first()? {
            Signal::Fence(number) => Some(*number),
            _ => None,
        }
    }
}

/// The party that replaces etcd on a host after the switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Replacer {
    /// A script of the operator, after `move copy`. It may itself wait for `move switch`.
    Operator,
    Prepare,
}

impl Replacer {
    pub(super) const ALL: [Self; 2] = [Self::Operator, Self::Prepare];

    /// Returns the id of the lease that the copy of a member keeps alive while it is ready.
    pub(super) fn ready_lease(self, member_id: u64) -> i64 {
        let prefix = match self {
            Self::Operator => b"mov\0\0\0\0\0",
            Self::Prepare => b"mop\0\0\0\0\0",
        };
        i64::from_be_bytes(*prefix) | (member_id >> 24) as i64
    }
}

impl Etcd {
    fn alarm(&self, action: AlarmAction, signal: Option<Signal>) -> Result<AlarmResponse> {
        let request = AlarmRequest {
            action: Enum::of(action),
            member_id: signal.map_or(0, Signal::member_id),
            alarm: Enum::of(signal.map_or(AlarmType::None, |_| AlarmType::Corrupt)),
        };
        self.call("Maintenance/Alarm", request)
    }

    /// Returns etcd's alarms, as of a point after all entries that are already in its log.
    pub(super) fn alarms(&self) -> Result<Alarms> {
        let alarms = self.alarm(AlarmAction::Get, None)?.alarms;
        Ok(Alarms::of_ids(alarms.iter().map(|alarm| alarm.member_id)))
    }

    /// Returns the median time of three calls that pass through etcd's log, as each signal does.
    pub(super) fn write_time(&self) -> Result<Duration> {
        let mut times = [Duration::ZERO; 3];
        for time in &mut times {
            let began = Instant::now();
            self.alarms()?;
            *time = began.elapsed();
        }
        times.sort();
        Ok(times[1])
    }

    pub(super) fn raise(&self, signal: Signal) -> Result<()> {
        self.alarm(AlarmAction::Activate, Some(signal)).map(drop)
    }

    pub(super) fn clear(&self, signal: Signal) -> Result<()> {
        self.alarm(AlarmAction::Deactivate, Some(signal)).map(drop)
    }

    /// Blocks etcd's writes, with a fence number that no earlier switch used.
    pub(super) fn raise_fence(&self) -> Result<()> {
        self.raise(Signal::Fence(
            (RandomState::new().hash_one(0) as u32).max(SNAPSHOT_FENCE + 1),
        ))
    }

    /// Clears all signals, so that etcd accepts writes. Returns whether there were any.
    pub(super) fn lift_fence(&self) -> Result<bool> {
        let mut was_fenced = false;
        while let Some(signal) = self.alarms()?.signals.pop_first() {
            self.clear(signal)?;
            was_fenced = true;
        }
        Ok(was_fenced)
    }

    /// Returns whether etcd rejects a no-op write. The list of alarms does not prove this: another
    /// alarm can unblock writes while the write fence is still listed.
    pub(super) fn refuses_writes(&self) -> Result<bool> {
        match self.call::<()>("Lease/LeaseRevoke", LeaseIdRequest { id: 0 }) {
            Err(error) if error.is(ApiError::Corrupt) => Ok(true),
            Err(error) if !error.is(ApiError::LeaseNotFound) => Err(error),
            _ => Ok(false),
        }
    }

    /// Renews the [ready lease](Replacer::ready_lease) `id`. Returns false if it does not exist.
    pub(super) fn renew_ready(&self, id: i64) -> Result<bool> {
        // Renew the lease only if it has not expired. While etcd is fenced, a keep-alive of an
        // expired lease would wait forever for the lease's revocation.
        if self.runtime.block_on(self.lease(id))?.ttl > 0 {
            let renewed =
                self.call::<LeaseKeepAliveResponse>("Lease/LeaseKeepAlive", LeaseIdRequest { id });
            return renewed.map(|_| true);
        }
        Ok(false)
    }

    /// Revokes the ready lease `id`, so that its copy checks its host again.
    pub(super) fn revoke_ready(&self, id: i64) -> Result<()> {
        match self.call("Lease/LeaseRevoke", LeaseIdRequest { id }) {
            Err(error) if error.is(ApiError::LeaseNotFound) => Ok(()),
            revoked => revoked,
        }
    }

    /// Signals for a few seconds that the copy with the ready lease `id` is ready.
    pub(super) fn grant_ready(&self, id: i64) -> Result<()> {
        let ttl = READY_LEASE_TTL;
        match self.call("Lease/LeaseGrant", LeaseGrantRequest { id, ttl }) {
            Err(error) if error.is(ApiError::LeaseExists) || error.is(ApiError::Corrupt) => Ok(()),
            Err(error) if error.is(ApiError::NoSpace) => refuse!("etcd is full: {error}"),
            granted => granted,
        }
    }

    /// Returns the replacer of a member whose copy has been ready within about the last two seconds. If
    /// it `may_be_late`, any lease counts that has not expired, and none expires behind a fence.
    pub(super) fn replacer(&self, member_id: u64, may_be_late: bool) -> Result<Option<Replacer>> {
        for replacer in Replacer::ALL {
            let id = replacer.ready_lease(member_id);
            let lease = self.runtime.block_on(self.lease(id))?;
            let is_fresh = lease.ttl > 0 && lease.granted_ttl - lease.ttl <= 2;
            if is_fresh || may_be_late && lease.granted_ttl > 0 {
                return Ok(Some(replacer));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn migration_signals_and_real_alarms_are_told_apart_in_etcds_status_response(
            number: u32, gap in " {1,2}", other in "[^:]*", is_full: bool,
        ) {
            let signals = [Signal::Go(number), Signal::Fence(number)];
            let line = |it: &Signal| format!("memberID:{}{gap}alarm:CORRUPT ", it.member_id());
            let mut errors: Vec<_> = signals.iter().map(line).chain([other]).collect();
            errors.extend(is_full.then(|| "alarm:NOSPACE ".to_owned()));
            let alarms = Alarms::of_status(&StatusResponse { errors, ..StatusResponse::default() });
            assert_eq!(alarms.fence(), Some(number));
            assert_eq!(alarms, Alarms { signals: signals.into(), has_others: is_full });
        }
    }
}
