//! `top`: shows the web console's statistics in a terminal.

mod keyboard;
mod screen;

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use varve_client::{Client, ClientError};
use varve_protocol::{SpaceLine, SpaceRequest, WatchRequest};
use varve_types::{counted, parse_duration};

use self::keyboard::Keyboard;
use self::screen::{Screen, sparkline, time};
use super::http;
use super::load::{self, ClusterLoad, READS, Traffic, WRITES};
use super::signals::{Signals, ended_by};
use crate::failure::{CtlError, CtlResult, failed};
use crate::flags::{GoFlag, switches};
use crate::go_format::size;
use crate::settings::Settings;
use crate::tuning::{TOP_CHANGES_TIMEOUT, TOP_INTERVAL_MIN};

/// Number of samples in a throughput sparkline of `top`, one for each refresh.
const SPARKS: usize = 40;
/// Maximum number of rows in `top`'s tables of largest key directories and of recent changes.
const LISTED: usize = 8;

switches! {
    /// Arguments of `top`.
    TopArgs {
        /// Print one update and exit
        once,
    } {
        /// Time between two updates, at least 1s
        #[arg(long, default_value = "2s", value_parser = parse_duration)]
        interval: Duration,
    }
}

pub(super) async fn run(args: &TopArgs, settings: &Settings) -> CtlResult {
    // This may prompt for a password, so it must run before the terminal's echo is disabled.
    let client = settings.client()?;
    let mut signals = Signals::catch()?;
    let keyboard = (!args.once).then(Keyboard::take).flatten();
    let quit = async {
        match &keyboard {
            Some(keyboard) => keyboard.quit().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        shown = show(args, settings, &client) => shown,
        signal = signals.next() => Err(ended_by(signal)),
        () = quit => Ok(()),
    }
}

async fn show(args: &TopArgs, settings: &Settings, client: &Client) -> CtlResult {
    let mut before = ask(settings).await?;
    let mut sparks = [VecDeque::new(), VecDeque::new()];
    let mut screen = Screen::default();
    loop {
        sleep(args.interval.max(TOP_INTERVAL_MIN)).await;
        match ask(settings).await {
            Ok(after) => {
                overview(&mut screen, &before, &after, &mut sparks);
                problems(&mut screen, &after);
                keys(&mut screen, client, &after).await;
                before = after;
            }
            Err(error) if args.once => return Err(error),
            Err(error) => screen.line(error.to_string()),
        }
        screen.draw()?;
        if args.once {
            return Ok(());
        }
    }
}

/// Asks for the load of all members at the first endpoint that answers.
async fn ask(settings: &Settings) -> CtlResult<ClusterLoad> {
    let mut failure = CtlError::bad_args("no endpoint is given");
    for endpoint in &settings.endpoints {
        match http::send(settings, endpoint, load::REQUEST, "").await {
            Ok(reply) if reply.status == 200 => return ClusterLoad::parse(&reply.body),
            Ok(reply) => {
                let text = load::error_in(&reply.body);
                let body = || String::from_utf8_lossy(&reply.body).trim().to_owned();
                let text = text.unwrap_or_else(body);
                failure = failed(format!("{endpoint}: {text}"));
            }
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Returns the rows of a table that has only its headings so far.
fn headed(headings: &[&str]) -> Vec<Vec<String>> {
    vec![headings.iter().map(ToString::to_string).collect()]
}

fn overview(
    screen: &mut Screen,
    before: &ClusterLoad,
    after: &ClusterLoad,
    sparks: &mut [VecDeque<f64>; 2],
) {
    let leader = after.leader();
    screen.line(format!(
        "members {}   leader {}   revision {}   term {}   {} of {} in use",
        after.members.len(),
        leader.map_or("none", load::name),
        after.highest(|it| it.revision),
        after.highest(|it| it.raft_term),
        size(after.highest(|it| it.quota_used)),
        match after.highest(|it| it.quota) {
            0 => "any space".to_owned(),
            quota => size(quota.unsigned_abs()),
        },
    ));
    let mut rows = headed(&["", "PER SECOND", "P50", "P99", ""]);
    for ((name, kinds), past) in [("writes", WRITES), ("reads", READS)]
        .into_iter()
        .zip(sparks)
    {
        let traffic = after.members.iter().map(|it| before.traffic(it, kinds));
        let traffic: Traffic = traffic.sum();
        past.push_back(traffic.per_second);
        if past.len() > SPARKS {
            past.pop_front();
        }
        rows.push(vec![
            name.to_owned(),
            format!("{:.0}", traffic.per_second),
            time(after.quantile(&traffic, 0.5)),
            time(after.quantile(&traffic, 0.99)),
            sparkline(past),
        ]);
    }
    screen.table(1, rows);
    let mut rows = headed(&[
        "MEMBER",
        "ROLE",
        "PER SECOND",
        "P99",
        "BEHIND",
        "STORE",
        "MEMORY",
        "CLIENTS",
        "WATCHES",
    ]);
    for member in &after.members {
        let traffic = before.traffic(member, &[READS, WRITES].concat());
        let leads = leader.is_some_and(|leader| leader.id == member.id);
        let mut row = vec![load::name(member).to_owned()];
        if !member.unreachable.is_empty() {
            row.push("no answer".to_owned());
        } else {
            let role = match (leads, member.is_learner) {
                (true, _) => "leader",
                (_, true) => "learner",
                _ => "follower",
            };
            let behind = after.highest(|it| it.raft_applied_index) - member.raft_applied_index;
            row.extend([
                role.to_owned(),
                format!("{:.0}", traffic.per_second),
                time(after.quantile(&traffic, 0.99)),
                behind.to_string(),
                size(member.db_size.unsigned_abs()),
                size(member.memory),
                member.connections.to_string(),
                member.watchers.to_string(),
            ]);
        }
        rows.push(row);
    }
    screen.table(2, rows);
}

fn problems(screen: &mut Screen, load: &ClusterLoad) {
    let problems = load.problems();
    if !problems.is_empty() {
        screen.heading("PROBLEMS");
        for (problem, remedy) in problems {
            screen.line(problem);
            if !remedy.is_empty() {
                screen.line(format!("  -> {remedy}"));
            }
        }
    }
}

/// Shows space, leases and changes, as far as the user may read them.
async fn keys(screen: &mut Screen, client: &Client, load: &ClusterLoad) {
    match largest(client).await {
        Ok(lines) => {
            let mut rows = headed(&["SPACE", "KEYS", "SIZE"]);
            for line in lines {
                let name = String::from_utf8_lossy(&line.name).into_owned();
                rows.push(vec![name, line.keys.to_string(), size(line.bytes)]);
            }
            screen.table(1, rows);
        }
        Err(error) => screen.line(format!("space: {error}")),
    }
    if let Ok(leases) = client.lease_list().await {
        screen.line(String::new());
        screen.line(counted(leases.body.ids.len(), "lease"));
    }
    if let Ok(rows) = timeout(TOP_CHANGES_TIMEOUT, changes(client, load)).await {
        screen.table(3, rows);
    }
}

/// Returns the largest directories and keys. Descends into a directory if it is the only one, or if
/// it holds all keys that begin with a slash.
async fn largest(client: &Client) -> Result<Vec<SpaceLine>, ClientError> {
    let mut lines = children(client, b"").await?;
    while let Some(place) = lines
        .iter()
        .position(|line| line.is_directory && (lines.len() == 1 || line.name == b"/"))
    {
        let parent = lines.swap_remove(place);
        lines.extend(children(client, &parent.name).await?);
    }
    lines.sort_by_key(|line| std::cmp::Reverse(line.bytes));
    lines.truncate(LISTED);
    Ok(lines)
}

async fn children(client: &Client, prefix: &[u8]) -> Result<Vec<SpaceLine>, ClientError> {
    let request = SpaceRequest {
        prefix,
        separator: b"/",
        depth: 1,
        ..SpaceRequest::default()
    };
    Ok(client.space(&request).await?.body.lines)
}

/// Waits for the newest changes, and returns a row for each.
async fn changes(client: &Client, load: &ClusterLoad) -> Vec<Vec<String>> {
    let compacted = load.highest(|it| it.compact_revision).max(0);
    let mut watch = client.watch(&WatchRequest {
        start_revision: 1 + compacted.max(load.highest(|it| it.revision) - LISTED as i64),
        ..WatchRequest::new(b"\0", b"\0")
    });
    let mut rows = headed(&["REVISION", "CHANGE", "KEY"]);
    if let Some(Ok(update)) = watch.next().await {
        for event in update.events.iter().rev().take(LISTED) {
            let kind = event.kind.name().to_lowercase();
            let key = String::from_utf8_lossy(&event.kv.key).into_owned();
            rows.push(vec![event.kv.mod_revision.to_string(), kind, key]);
        }
    }
    rows
}
