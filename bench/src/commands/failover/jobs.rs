//! The failover scenarios (*jobs*): each starts a load, injects its fault, and computes its results
//! from the clients' calls.

use std::cell::Cell;
use std::ops::Range;
use std::time::Instant;

use futures_util::FutureExt;
use tokio::time::sleep;
use varve_harness::cluster::{Fault, both_ways};
use varve_harness::{Error, Result};

use super::outcome::{FailoverJob, FailoverOutcome, LeaderLoss};
use super::traffic::{TimedCall, Traffic, longest_pause, millis, p50_millis};
use super::trial::{FailoverTrial, MEMBERS};
use super::watcher::TimedWatcher;
use super::{FailoverArgs, leader_watches};
use crate::drivers::balancer::Repeats;
use crate::drivers::system::Program;
use crate::tuning::{
    CUT_TIME, DISTANT_GET_INTERVAL, DISTANT_GET_TIME, FAILOVER_PUT_INTERVAL, ISOLATION_TIME,
    LATE_AFTER, LOAD_AFTER_ELECTION, MIN_LOAD_AFTER_KILL, NEW_LEADER_TIMEOUT, SLOW_DISK_SPAN,
    SLOW_SYNC_TIME,
};
use crate::workload::open_loop::open_loop;

/// Number of sequential puts, and of sequential gets, that measure the latency at each member of a cluster
/// with long round trips.
const SINGLE_CALLS: usize = 21;

/// Runs a failover scenario on one store. Fails if the store does not start, or its keys cannot be
/// read back.
pub(super) async fn measure(
    job: FailoverJob,
    program: &Program,
    args: &FailoverArgs,
) -> Result<FailoverOutcome> {
    let mut outcome = FailoverOutcome::new(job, program.name);
    let start = || FailoverTrial::start(job, program, &args.spawn);
    match job {
        FailoverJob::Kill | FailoverJob::Pause | FailoverJob::LostHost => {
            for _ in 0..args.repeats {
                lose_leader(start().await?, &mut outcome).await?;
            }
            outcome.sum_up_losses();
        }
        FailoverJob::SlowDisk => slow_disk(start().await?, &mut outcome).await?,
        FailoverJob::CutLink => cut_link(start().await?, &mut outcome).await?,
        FailoverJob::Isolated => isolate_follower(start().await?, &mut outcome).await?,
        FailoverJob::Distance => distance(start().await?, &mut outcome).await?,
    }
    Ok(outcome)
}

async fn lose_leader(mut trial: FailoverTrial, outcome: &mut FailoverOutcome) -> Result<()> {
    let traffic = Traffic::default();
    let client = trial.client(&MEMBERS).await?;
    let watching = trial.client(&MEMBERS).await?;
    let script = async {
        trial.await_fault_time().await?;
        let fault = match outcome.job {
            FailoverJob::Kill => Fault::Kill(vec![trial.leader]),
            FailoverJob::Pause => Fault::Pause(vec![trial.leader]),
            _ => trial.cluster.local.isolation(trial.leader),
        };
        let lost = Instant::now();
        trial.inject(fault).await?;
        if outcome.job == FailoverJob::Kill {
            sleep(MIN_LOAD_AFTER_KILL).await;
        }
        let what = format!("neither leads within {NEW_LEADER_TIMEOUT:?}");
        let elected = trial.await_new_leader().await;
        elected.ok_or_else(|| Error::failed("the followers", what))?;
        sleep(LOAD_AFTER_ELECTION).await;
        Ok::<_, Error>(lost..Instant::now())
    };
    let ended_watches = Cell::new(0);
    let (puts, span) = tokio::select! {
        ended = open_loop(FAILOVER_PUT_INTERVAL, || traffic.put(&client), script) => ended,
        never = leader_watches::run(&watching, &ended_watches) => never,
    };
    let loss = LeaderLoss::new(&puts, trial.leader, &span?, ended_watches.get());
    outcome.losses.push(loss);
    let followers = trial.followers;
    trial.finish(&followers, &traffic, outcome).await
}

async fn slow_disk(mut trial: FailoverTrial, outcome: &mut FailoverOutcome) -> Result<()> {
    let traffic = Traffic::default();
    let client = trial.client(&MEMBERS).await?;
    let script = async {
        trial.await_fault_time().await?;
        let fault = Fault::SlowSyncs(vec![trial.leader], SLOW_SYNC_TIME);
        trial.inject(fault).await?;
        let moved = trial.await_new_leader().await;
        if moved.is_some() {
            sleep(LOAD_AFTER_ELECTION + SLOW_DISK_SPAN).await;
        }
        Ok::<_, Error>((moved, Instant::now() - SLOW_DISK_SPAN))
    };
    let (puts, ended) = open_loop(FAILOVER_PUT_INTERVAL, || traffic.put(&client), script).await;
    let (moved, last_part) = ended?;
    let seconds = moved.map_or(f64::INFINITY, |time| time.as_secs_f64());
    outcome.add("until another member leads, s", seconds);
    let counts = |put: &&TimedCall| put.began >= last_part && put.member != Some(trial.leader);
    let p50 = p50_millis(puts.iter().filter(counts));
    outcome.add("put p50 at the others in the end, ms", p50);
    trial.finish(&MEMBERS, &traffic, outcome).await
}

async fn cut_link(mut trial: FailoverTrial, outcome: &mut FailoverOutcome) -> Result<()> {
    let traffic = Traffic::default();
    let [cut_off, other] = trial.followers;
    let client = trial.client(&[cut_off]).await?;
    // This client writes through the other two members, so that the watch has events to receive
    // while the writes at the cut-off follower are blocked.
    let elsewhere = trial.client(&[trial.leader, other]).await?;
    let watcher = TimedWatcher::new(&traffic);
    let script = async {
        trial.await_fault_time().await?;
        let cut = Instant::now();
        let fault = Fault::Cut(both_ways(&[(trial.leader, cut_off)]));
        trial.cluster.local.hold(fault, CUT_TIME).await?;
        Ok::<_, Error>(cut..Instant::now())
    };
    let load = async {
        let inner = open_loop(FAILOVER_PUT_INTERVAL, || traffic.put(&elsewhere), script);
        let inner = inner.map(|(_, span)| span);
        let ended = open_loop(FAILOVER_PUT_INTERVAL, || traffic.put(&client), inner).await;
        watcher.catch_up().await;
        ended
    };
    let (puts, span) = tokio::select! {
        ended = load => ended,
        never = watcher.run(&client) => never,
    };
    let span = span?;
    let pause = longest_pause(&puts, &span);
    outcome.add(
        "longest gap of the follower's puts, ms",
        millis(pause).round(),
    );
    let silence = watcher.longest_silence(&span);
    outcome.add("longest silence of its watch, ms", millis(silence).round());
    outcome.add("events over 1 s late", watcher.late() as f64);
    outcome.add("events missed", watcher.missed() as f64);
    trial.finish(&MEMBERS, &traffic, outcome).await
}

async fn isolate_follower(mut trial: FailoverTrial, outcome: &mut FailoverOutcome) -> Result<()> {
    let traffic = Traffic::default();
    let [isolated, other] = trial.followers;
    let mut client = trial.client(&MEMBERS).await?;
    client.repeats = Repeats::Refused;
    let script = async {
        trial.await_fault_time().await?;
        let cut = Instant::now();
        let fault = trial.cluster.local.isolation(isolated);
        trial.inject(fault).await?;
        sleep(ISOLATION_TIME).await;
        Ok::<_, Error>(cut..Instant::now())
    };
    let (puts, span) = open_loop(FAILOVER_PUT_INTERVAL, || traffic.put(&client), script).await;
    outcome.add(
        "until clients have left it, s",
        seconds_to_leave(&puts, &span?),
    );
    let others = [trial.leader, other];
    trial.finish(&others, &traffic, outcome).await
}

/// Returns the seconds from the network cut to the start of the last call that failed or was late.
/// The result is infinite if such calls continue to the end.
fn seconds_to_leave(calls: &[TimedCall], cut: &Range<Instant>) -> f64 {
    let is_bad = |call: &&TimedCall| call.is_failed() || call.latency() > LATE_AFTER;
    let last = calls.iter().filter(is_bad).map(|call| call.began).max();
    let last = last.unwrap_or(cut.start);
    if last + LATE_AFTER > cut.end {
        return f64::INFINITY;
    }
    last.saturating_duration_since(cut.start).as_secs_f64()
}

async fn distance(trial: FailoverTrial, outcome: &mut FailoverOutcome) -> Result<()> {
    let traffic = Traffic::default();
    trial.await_fault_time().await?;
    for (role, member) in [
        ("the leader", trial.leader),
        ("a follower", trial.followers[0]),
    ] {
        let client = trial.client(&[member]).await?;
        let puts = closed_loop(async || traffic.put(&client).await).await;
        outcome.add(&format!("put p50 at {role}, ms"), p50_millis(&puts));
        let gets = closed_loop(async || traffic.get(&client).await).await;
        outcome.add(&format!("get p50 at {role}, ms"), p50_millis(&gets));
        let time = sleep(DISTANT_GET_TIME);
        let (gets, ()) = open_loop(DISTANT_GET_INTERVAL, || traffic.get(&client), time).await;
        let name = format!("p50 of 500 gets/s at {role}, ms");
        outcome.add(&name, p50_millis(&gets));
    }
    trial.check_roles().await?;
    trial.finish(&MEMBERS, &traffic, outcome).await
}

/// Makes `SINGLE_CALLS` calls sequentially, and returns their timings.
async fn closed_loop(call: impl AsyncFn() -> TimedCall) -> Vec<TimedCall> {
    let mut calls = Vec::new();
    for _ in 0..SINGLE_CALLS {
        calls.push(call().await);
    }
    calls
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn failover_time_lasts_until_the_start_of_the_last_failed_or_slow_call() {
        let zero = Instant::now();
        let at = |millis| zero + Duration::from_millis(millis);
        let call = |began, latency, is_failed: bool| TimedCall {
            member: Some(0),
            began: at(began),
            ended: at(began + latency),
            error: is_failed.then(String::new),
        };
        let seconds = |calls: &[_]| seconds_to_leave(calls, &(at(1000)..at(7000)));
        let quick = || call(6900, 900, false);
        assert_eq!(seconds(&[quick()]), 0.0);
        assert_eq!(seconds(&[call(2500, 1, true), quick()]), 1.5);
        assert_eq!(seconds(&[call(3000, 1100, false), quick()]), 2.0);
        assert_eq!(seconds(&[call(6500, 3000, true)]), f64::INFINITY);
    }
}
