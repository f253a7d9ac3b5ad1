//! The command `member`.

use varve_client::V2Error;
use varve_client::display::printable;

use super::cli::{KeyArgs, MemberCommand};
use super::session::V2Session;
use crate::called::Called;
use crate::failure::{CtlError, CtlResult, EXIT_ERROR};
use crate::go_format::quote;
use crate::output::{note, say, show, to_stderr};

pub(super) async fn run(command: &MemberCommand, session: &V2Session) -> CtlResult {
    let done = async {
        match command {
            MemberCommand::List(args) => list(args, session).await,
            MemberCommand::Add(args) => add(args, session).await,
            MemberCommand::Remove(args) => remove(args, session).await,
            MemberCommand::Update(args) => update(args, session).await,
        }
    };
    session.limited(done).await?
}

/// Prints an error without the prefix `Error`, as etcd 2's `member` commands do. Returns a silent
/// failure.
pub(super) fn reported(message: impl std::fmt::Display) -> CtlError {
    to_stderr(&message.to_string());
    CtlError::silent(EXIT_ERROR)
}

pub(super) fn no_arguments(args: &KeyArgs) -> CtlResult {
    if args.args.is_empty() {
        Ok(())
    } else {
        Err(reported("No arguments accepted"))
    }
}

async fn list(args: &KeyArgs, session: &V2Session) -> CtlResult {
    no_arguments(args)?;
    let client = session.client().await?;
    let members = client.members().await.map_err(reported)?;
    let leader = client.leader().await;
    let leader = leader.map_err(|error| reported(format!("Failed to get leader:  {error}")))?;
    let mut text = String::new();
    for member in members {
        let id = &member.id;
        let peers = member.peer_urls.join(",");
        text += &match printable(&member.name).as_str() {
            "" => format!("{id}[unstarted]: peerURLs={peers}\n"),
            name => format!(
                "{id}: name={name} peerURLs={peers} clientURLs={} isLeader={}\n",
                member.client_urls.join(","),
                *id == leader.id
            ),
        };
    }
    show(&text)
}

async fn add(args: &KeyArgs, session: &V2Session) -> CtlResult {
    let [name, url] = args.args.as_slice() else {
        return Err(reported("Provide a name and a single member peerURL"));
    };
    let client = session.client().await?;
    let added = client.member_add(url).await.map_err(reported)?;
    say!("Added member named {name} with ID {} to cluster", added.id)?;
    let members = client.members().await.map_err(reported)?;
    let pairs = members.iter().flat_map(|member| {
        let is_new = member.id == added.id;
        let name = if is_new { name } else { &member.name };
        member
            .peer_urls
            .iter()
            .map(move |url| format!("{name}={url}"))
    });
    let cluster = pairs.collect::<Vec<_>>().join(",");
    let name = quote(name.as_bytes());
    let cluster = quote(cluster.as_bytes());
    say!(
        "\nETCD_NAME={name}\nETCD_INITIAL_CLUSTER={cluster}\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\""
    )
}

async fn remove(args: &KeyArgs, session: &V2Session) -> CtlResult {
    let [id] = args.args.as_slice() else {
        return Err(reported("Provide a single member ID"));
    };
    let client = session.client().await?;
    let members = client.members().await;
    let members = members.map_err(|error: V2Error| {
        reported(format!(
            "Error while verifying ID against known members: {error}"
        ))
    })?;
    for member in members.iter().filter(|member| member.name == *id) {
        note!(
            "Found a member named {id}; if this is correct, please use its ID, eg:\n\
             \t{} member remove {}",
            Called::now().name(),
            member.id
        );
    }
    if members.iter().all(|member| member.id != *id) {
        let text = format!("Couldn't find a member in the cluster with an ID of {id}.");
        return Err(reported(text));
    }
    client.member_remove(id).await.map_err(|error| {
        reported(format!(
            "Received an error trying to remove member {id}: {error}"
        ))
    })?;
    say!("Removed member {id} from cluster")
}

async fn update(args: &KeyArgs, session: &V2Session) -> CtlResult {
    let [id, urls] = args.args.as_slice() else {
        return Err(reported(
            "Provide an ID and a list of comma separated peerURL (0xabcd \
             http://example.com,http://example1.com)",
        ));
    };
    let client = session.client().await?;
    let urls = varve_client::url_list::plain(urls);
    let urls: Vec<_> = urls.split(',').collect();
    client.member_update(id, &urls).await.map_err(reported)?;
    say!("Updated member with ID {id} in cluster")
}
