//! Measures many concurrent leases: their memory use, keep-alives, simultaneous expiry, and leader
//! changes.

use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::time::sleep;
use varve_client::Watch;
use varve_harness::{Error, Result};
use varve_types::EventKind;

use super::requests::{Attachments, EXPIRING, Grants, KeepAlives, LONG_TTL};
use super::trial::{LeaseTrial, shared};
use crate::drivers::leader::await_leader;
use crate::generator::Work;
use crate::tuning::{
    KEEP_ALIVE_BACKOFF, LEASE_ANSWER_TIMEOUT, MAX_PUTS_DURING_EXPIRY, PUTS_BEFORE_EXPIRY,
};

/// The time to live, in seconds, of the leases that the benchmark lets expire all at once.
const SHORT_TTL: i64 = 8;

/// The delays with which leases expired after their deadlines.
#[derive(Default)]
struct Expiries {
    latest: Duration,
    /// The number of leases that expired before their TTL had elapsed.
    early: usize,
}

pub(super) async fn measure(trial: &mut LeaseTrial<'_>) -> Result<()> {
    let args = trial.args;
    let empty = trial.cluster.memory_bytes();
    let ttl = LONG_TTL;
    let grants = shared(Grants { last: 0, ttl });
    let rate = trial.send("grant", args.leases, grants).await?;
    let memory = trial.cluster.memory_bytes().saturating_sub(empty);
    trial.note("live leases", "leases", args.leases);
    trial.note("grants/s", "grants_per_sec", rate);
    trial.note("memory of a node for them, MB", "memory_bytes", memory);
    let each = memory as f64 / args.leases as f64;
    trial.note("bytes for a lease", "bytes_per_lease", each);

    let ids = (1..1 + args.leases).cycle();
    let keep_alives = Work::Script(shared(KeepAlives { ids, times: None }), None);
    let shape = trial.shape(0.0, Duration::ZERO);
    let (done, rate) = trial.run("keep-alive", &shape, keep_alives).await?;
    trial.note("keep-alives/s", "keep_alives_per_sec", rate);
    trial.note("keep-alive p99, ms", "keep_alive_p99_ms", done.millis(0.99));

    let before = trial.puts("put", Duration::ZERO, args.duration).await?;
    let (during, expiries) = expire(trial).await?;
    let late = expiries.latest.as_secs_f64();
    *trial.violations.get_mut() += expiries.early as u64;
    trial.note("leases that ended together", "expiring", args.expiring);
    trial.note("the last one was late by, s", "latest_seconds", late);
    trial.note("ended early", "ended_early", expiries.early);
    trial.note("put p99 before, ms", "put_p99_before_ms", before);
    trial.note("put p99 meanwhile, ms", "put_p99_during_ms", during);
    trial.cluster.check_alive()?;
    trial.json["transfer_seconds"] = Value::Null;
    trial.json["crash_seconds"] = Value::Null;
    if trial.cluster.endpoints().len() > 1 {
        change_leader(trial).await?;
    }
    Ok(())
}

/// Lets many leases expire at once, and measures the p99 of puts meanwhile.
async fn expire(trial: &LeaseTrial<'_>) -> Result<(f64, Expiries)> {
    let last = trial.args.leases;
    let count = trial.args.expiring;
    let ttl = SHORT_TTL;
    let grants = shared(Grants { last, ttl });
    let keys = shared(Attachments(last));
    trial.send("grant short leases", count, grants).await?;
    trial.send("attach keys", count, keys).await?;
    let mut watch = trial.watch(EXPIRING).await?;
    // Renew all leases once, so that they expire at about the same time.
    let ids = (last + 1..last + 1 + count).cycle();
    let times = Some(Vec::new());
    let keep_alives = shared(KeepAlives { ids, times });
    trial.send("renew them", count, keep_alives.clone()).await?;
    let times = keep_alives.lock().times.take().unwrap_or_default();
    let warmup = Duration::from_secs(SHORT_TTL as u64).saturating_sub(PUTS_BEFORE_EXPIRY);
    let time = trial.args.duration.min(MAX_PUTS_DURING_EXPIRY);
    let puts = trial.puts("put while leases end", warmup, time);
    tokio::try_join!(puts, follow(&mut watch, last + 1, &times))
}

/// Transfers the leadership, then kills the new leader. Records for how long keep-alives went
/// unanswered each time.
async fn change_leader(trial: &mut LeaseTrial<'_>) -> Result<()> {
    let (leader, follower) = find_leader(trial).await?;
    let leader = &trial.cluster.endpoints()[leader];
    let started = Instant::now();
    let moved = trial.client.move_leader(leader, follower).await;
    moved.map_err(|error| Error::failed(leader, error))?;
    let label = "new leader serves after a transfer, s";
    trial.note(label, "transfer_seconds", renew_one(trial, started).await?);
    let (leader, _) = find_leader(trial).await?;
    let started = Instant::now();
    trial.cluster.local.members[leader].kill();
    let label = "new leader serves after a crash, s";
    trial.note(label, "crash_seconds", renew_one(trial, started).await?);
    Ok(())
}

/// Returns the leader's index among the endpoints, and the member id of a follower.
async fn find_leader(trial: &LeaseTrial<'_>) -> Result<(usize, u64)> {
    let endpoints = trial.cluster.endpoints();
    let leader = await_leader(trial.cluster.program.target, &endpoints).await;
    let leader = leader.ok_or_else(|| Error::failed("cluster", "no leader"))?;
    let follower = &endpoints[(leader + 1) % endpoints.len()];
    let status = trial.client.status(follower).await;
    let status = status.map_err(|error| Error::failed(follower, error))?;
    Ok((leader, status.header.member_id))
}

/// Waits until a lease is renewed, and returns the seconds since `started`.
async fn renew_one(trial: &LeaseTrial<'_>, started: Instant) -> Result<f64> {
    loop {
        match trial.client.lease_keep_alive(1).await {
            Ok(answer) => {
                let has_ended = answer.body.ttl == 0;
                trial.violations.update(|sum| sum + u64::from(has_ended));
                return Ok(started.elapsed().as_secs_f64());
            }
            Err(_) if started.elapsed() < LEASE_ANSWER_TIMEOUT => sleep(KEEP_ALIVE_BACKOFF).await,
            Err(error) => return Err(Error::failed("no renewal after a change of leader", error)),
        }
    }
}

/// Waits for the delete event of each lease's key, and compares its time with the lease's last
/// keep-alive.
async fn follow(watch: &mut Watch, first: i64, times: &[(Instant, Instant)]) -> Result<Expiries> {
    let ttl = Duration::from_secs(SHORT_TTL as u64);
    let mut expiries = Expiries::default();
    let mut left = times.len();
    while left > 0 {
        let update = tokio::time::timeout(ttl + LEASE_ANSWER_TIMEOUT, watch.next()).await;
        let update = update.map_err(|_| {
            Error::failed(
                "expiry",
                format!("{left} leases outlive their time by a minute"),
            )
        })?;
        let update = update.ok_or_else(|| Error::failed("watch", "it has ended"))?;
        let update = update.map_err(|error| Error::failed("watch", error))?;
        let now = Instant::now();
        for event in update
            .events
            .iter()
            .filter(|event| event.kind == EventKind::Delete)
        {
            let lease = event.kv.key.last_chunk().map(|id| i64::from_be_bytes(*id));
            let position = lease.unwrap_or_default() - first;
            let Some((sent, renewed)) = times.get(position as usize) else {
                continue;
            };
            left -= 1;
            expiries.early += usize::from(now < *sent + ttl);
            expiries.latest = expiries
                .latest
                .max(now.saturating_duration_since(*renewed + ttl));
        }
    }
    Ok(expiries)
}
