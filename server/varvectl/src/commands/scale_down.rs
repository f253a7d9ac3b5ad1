//! `member keep`: prepares a cluster for the stop of several members at once, as when it is scaled down.
//!
//! The command connects to peer ports, so it needs a member's credentials, not a user's.

use serde::Deserialize;
use varve_client::display::printable;
use varve_client::http::Method;

use super::http;
use crate::arguments::MemberKeepArgs;
use crate::failure::{CtlResult, bail, bail_args, failed};
use crate::output::{note, say};
use crate::settings::Settings;

/// An entry of `/members`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ListedMember {
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    is_learner: bool,
}

pub(super) async fn run(args: &MemberKeepArgs, settings: &Settings) -> CtlResult {
    let members = match list(&settings.endpoints, settings).await {
        Err(error) if args.if_running => {
            note!("No member answers: {error}");
            return Ok(());
        }
        members => members?,
    };
    let (kept, others): (Vec<_>, Vec<_>) =
        members.iter().partition(|it| args.names.contains(&it.name));
    for url in kept.iter().flat_map(|member| &member.peer_urls) {
        // Cancel any request to retire that an earlier `member keep` has sent to this member.
        // Errors are ignored, because a member that is down has already forgotten that request.
        let _ = http::send(settings, url, (Method::DELETE, "/members/retire"), "").await;
    }
    if others.is_empty() {
        return say!("All members stay");
    } else if kept.is_empty() {
        bail_args!("no member has one of these names: see `member list`");
    }
    let mut leaving = Vec::new();
    let mut running = 0;
    let mut silent = Vec::new();
    for member in &members {
        match list(&member.peer_urls, settings).await {
            Ok(_) if !args.names.contains(&member.name) => leaving.push(member),
            _ if member.is_learner => {}
            Ok(_) => running += 1,
            Err(_) => silent.push(member.name.as_str()),
        }
    }
    if running <= silent.len() {
        bail!(
            "the rest would have no quorum: first start or remove the silent members [{}]",
            silent.join(", ")
        );
    }
    for member in leaving {
        retire(member, settings).await?;
        say!(
            "Member {} leaves when it is stopped",
            printable(&member.name)
        )?;
    }
    Ok(())
}

/// Returns the member list from the first of these peer URLs that answers.
async fn list(urls: &[String], settings: &Settings) -> CtlResult<Vec<ListedMember>> {
    let mut last = failed("no peer URL");
    for url in urls {
        let reply = http::send(settings, url, (Method::GET, "/members"), "").await;
        match reply.map(|reply| serde_json::from_slice(&reply.body)) {
            Ok(Ok(members)) => return Ok(members),
            Ok(Err(_)) => last = failed(format!("{url} is not the peer URL of a running member")),
            Err(error) => last = error,
        }
    }
    Err(last)
}

async fn retire(member: &ListedMember, settings: &Settings) -> CtlResult {
    let name = &member.name;
    for url in &member.peer_urls {
        let Ok(reply) = http::send(settings, url, (Method::POST, "/members/retire"), "").await
        else {
            continue;
        };
        match reply.status {
            200 => return Ok(()),
            _ => bail!(
                "member {name} refuses: {}",
                String::from_utf8_lossy(&reply.body).trim()
            ),
        }
    }
    bail!("member {name} does not answer")
}
