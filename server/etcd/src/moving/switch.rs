//! `move switch`: the coordinator of a two-phase commit. It blocks etcd's writes with a fence,
//! waits for the vote of each host, and decides. All of its state is in etcd's alarms, so if the
//! command is killed, a second run resumes the switch.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use varve_etcd_api::Member;
use varve_migrate::in_place::Signal;

use super::arguments::Access;
use super::error::{MoveError, Result, refuse, say};
use super::etcd::Etcd;
use super::signals::{Replacer, SNAPSHOT_FENCE};
use super::successor::Successors;
use crate::tuning::{
    ETCD_CALL_TIMEOUT, ETCD_RETRY_INTERVAL, INQUIRY_TIMEOUT, READY_LEASE_TTL, SIGNAL_POLL_INTERVAL,
    SUCCESSOR_TIMEOUT, SWITCH_TIMEOUT, SWITCH_TIMEOUT_WRITES,
};

const COPIES_DIFFER: &str = "the copies differ, and the checksums that they print show in which part. For users, \
    set each password again, because etcd 3.4 gave it another hash on each member. For any other part, stop \
    the copies, remove `member.move` on all hosts, and copy again";

pub(super) fn run(
    access: &Access,
    timeout: Option<Duration>,
    wait: Option<Duration>,
) -> Result<()> {
    let etcd = Etcd::connect(access, None)?;
    let cluster_id = etcd.identity()?.cluster_id;
    let timeout = match timeout {
        Some(given) => given,
        None => SWITCH_TIMEOUT + SWITCH_TIMEOUT_WRITES * etcd.write_time()?,
    };
    let members = etcd.members()?;
    let alarms = etcd.alarms()?;
    if alarms.fence() == Some(SNAPSHOT_FENCE) {
        refuse!("`move snapshot` has ended etcd's writes: run `varve-etcd move undo` first");
    }
    let is_new = alarms.fence().is_none();
    let mut successors = Successors::at(access, cluster_id);
    // A copy that is late counts too, because the switch waits for it.
    let is_prepared = replacers(&etcd, &members, true)?.contains(&Some(Replacer::Prepare));
    let usual_wait = is_prepared.then(|| SUCCESSOR_TIMEOUT.saturating_add(timeout));
    let wait = wait.or(usual_wait).filter(|it| !it.is_zero());
    if wait.is_some() {
        successors.add_members(access, &members);
    }
    if is_new {
        // There is no fence, but clear any other signals that an interrupted undo has left.
        etcd.lift_fence()?;
        if alarms.has_others {
            refuse!("etcd has an alarm of its own: see `etcdctl alarm list`. Nothing was changed");
        }
        expect_ready(&etcd, &members)?;
        if is_prepared {
            check_units(&etcd, &members)?;
            expect_ready(&etcd, &members)?;
        }
    } else {
        say!("an earlier run has ended etcd's writes, and this one continues");
    }
    let fenced = if is_new { etcd.raise_fence() } else { Ok(()) };
    let revision = commit(access, (&etcd, cluster_id), &members, fenced, timeout)?;
    match wait {
        Some(limit) => successors.wait(revision, limit),
        None => {
            say!(
                "this run does not wait for that: check it with `varvectl endpoint health --cluster`"
            );
            Ok(())
        }
    }
}

/// Decides the switch after the attempt to raise the fence. Returns etcd's last revision.
fn commit(
    access: &Access,
    (etcd, cluster_id): (&Etcd, u64),
    members: &[Member],
    fenced: Result<()>,
    timeout: Duration,
) -> Result<i64> {
    let due = Instant::now() + timeout.min(Duration::from_secs(u32::MAX.into()));
    let mut outcome = fenced.and_then(|()| decide(etcd, members, due));
    let failed_at = Instant::now();
    // Retry the decision at any member, so that neither an election in etcd nor the failure of one
    // member leaves etcd fenced.
    let access = access.with(members.iter().flat_map(|it| it.client_urls.clone()));
    while outcome.as_ref().is_err_and(MoveError::is_temporary)
        && failed_at.elapsed() < ETCD_CALL_TIMEOUT
    {
        sleep(ETCD_RETRY_INTERVAL);
        let etcd = Etcd::connect_to_quorum(&access, cluster_id);
        outcome = etcd.and_then(|etcd| decide(&etcd, members, due));
    }
    match outcome {
        Err(error @ (MoveError::Unreachable(_) | MoveError::Status { .. })) => refuse!(
            "{error}. It may refuse writes now: run `varve-etcd move switch` again, or `varve-etcd move undo`"
        ),
        decided => decided,
    }
}

fn replacers(etcd: &Etcd, members: &[Member], may_be_late: bool) -> Result<Vec<Option<Replacer>>> {
    (members.iter().map(|it| etcd.replacer(it.id, may_be_late))).collect()
}

/// Fails unless all copies are ready. A copy on a slow host may be late in saying so again, so this waits
/// while each copy still has its lease.
fn expect_ready(etcd: &Etcd, members: &[Member]) -> Result<()> {
    let due = Instant::now() + Duration::from_secs(READY_LEASE_TTL.unsigned_abs());
    let mut fresh = replacers(etcd, members, false)?;
    while fresh.iter().any(Option::is_none)
        && Instant::now() < due
        && replacers(etcd, members, true)?.iter().all(Option::is_some)
    {
        sleep(SIGNAL_POLL_INTERVAL);
        fresh = replacers(etcd, members, false)?;
    }
    let all = members.iter().zip(fresh);
    let late = Vec::from_iter(all.filter(|it| it.1.is_none()).map(|it| it.0.name.as_str()));
    if !late.is_empty() {
        refuse!(
            "no copy is ready on {}: run `varve-etcd move prepare` or `move copy` there, and wait until it says so. \
             Nothing was changed",
            late.join(", ")
        );
    }
    Ok(())
}

/// Makes each prepared host try Varve in its unit again, because the settings may have changed. This
/// revokes the ready leases, and a host grants its own anew only after that check.
fn check_units(etcd: &Etcd, members: &[Member]) -> Result<()> {
    say!("each prepared host checks its unit again, while etcd still takes writes");
    for member in members {
        etcd.revoke_ready(Replacer::Prepare.ready_lease(member.id))?;
    }
    let due = Instant::now() + INQUIRY_TIMEOUT;
    for Member { id, name, .. } in members {
        while etcd.replacer(*id, true)?.is_none() {
            if Instant::now() > due {
                refuse!(
                    "{name} has not confirmed that its unit can start Varve: see DATA/move.log there, mend the \
                     cause, and run `varve-etcd move prepare` again. Nothing was changed"
                );
            }
            sleep(SIGNAL_POLL_INTERVAL);
        }
    }
    Ok(())
}

/// Commits the switch if all copies are equal by the time `due`. Otherwise lifts etcd's write
/// fence.
fn decide(etcd: &Etcd, members: &[Member], due: Instant) -> Result<i64> {
    let began = Instant::now();
    let revision = etcd.revision()?;
    say!("etcd refuses writes after revision {revision}");
    loop {
        let alarms = etcd.alarms()?;
        if alarms.fence().is_none() {
            etcd.lift_fence()?;
            refuse!(
                "the fence is gone, so etcd takes writes again: a copy has given up and says why, or a job \
                 runs `etcdctl alarm disarm`"
            );
        }
        match tally(&alarms.signals, members) {
            Ok(digest) => {
                etcd.raise(Signal::Go(digest))?;
                say!(
                    "all copies are equal after {:.1?}: each host now replaces etcd by Varve",
                    began.elapsed()
                );
                return Ok(revision);
            }
            Err(_) if Instant::now() < due => sleep(SIGNAL_POLL_INTERVAL),
            Err(why) if alarms.is_decided() => {
                refuse!(
                    "{why}. But hosts may have started Varve. `varve-etcd move undo` leads back"
                );
            }
            Err(why) => {
                etcd.lift_fence()?;
                refuse!("the switch has timed out, so etcd takes writes again: {why}");
            }
        }
    }
}

/// Returns the digest of the data for which all members have voted. Fails with the reason if a vote
/// is missing or the digests differ.
fn tally(signals: &BTreeSet<Signal>, members: &[Member]) -> Result<u32, String> {
    let mut digests = BTreeSet::new();
    let mut missing: Vec<_> = (0..=u8::MAX).zip(members).collect();
    for signal in signals {
        if let Signal::Vote { member, digest } = signal {
            digests.insert(*digest);
            missing.retain(|(place, _)| place != member);
        }
    }
    let missing: Vec<_> = missing.iter().map(|(_, it)| it.name.as_str()).collect();
    match Vec::from_iter(digests)[..] {
        _ if !missing.is_empty() => Err(format!(
            "no copy is sealed on {}. If it is only slow, raise --timeout",
            missing.join(", ")
        )),
        [digest] => Ok(digest),
        _ => Err(COPIES_DIFFER.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_migration_switch_fails_unless_all_members_report_the_same_digest_of_their_copies() {
        let members = ["a", "b"].map(|name| Member {
            name: name.to_owned(),
            ..Member::default()
        });
        let of = |votes: &[(u8, u32)]| {
            let votes = votes
                .iter()
                .map(|&(member, digest)| Signal::Vote { member, digest });
            tally(&votes.chain([Signal::Fence(7)]).collect(), &members)
        };
        assert_eq!(of(&[(0, 7), (1, 7)]), Ok(7));
        assert!(of(&[(0, 7), (2, 7)]).unwrap_err().contains("sealed on b."));
        assert!(of(&[(0, 7), (1, 8)]).unwrap_err().contains("differ"));
    }
}
