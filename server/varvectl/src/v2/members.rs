//! `member`.

use varve_client::V2Error;

use super::Session;
use super::cli::{KeyArgs, MemberCommand};
use crate::called::Called;
use crate::failure::{EXIT_ERROR, Failure};
use crate::go_format::quote;
use crate::output::{to_stderr, to_stdout};

pub(super) async fn run(command: &MemberCommand, session: &Session) -> Result<(), Failure> {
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

/// Prints an error without the word `Error`, as these commands do.
pub(super) fn failed(message: impl std::fmt::Display) -> Failure {
    to_stderr(&message.to_string());
    Failure::silent(EXIT_ERROR)
}

async fn list(args: &KeyArgs, session: &Session) -> Result<(), Failure> {
    if !args.args.is_empty() {
        return Err(failed("No arguments accepted"));
    }
    let client = session.client().await?;
    let members = client.members().await.map_err(failed)?;
    let leader = client.leader().await;
    let leader = leader.map_err(|error| failed(format!("Failed to get leader:  {error}")))?;
    let mut text = String::new();
    for member in members {
        let (id, peers) = (&member.id, member.peer_urls.join(","));
        text += &match member.name.as_str() {
            "" => format!("{id}[unstarted]: peerURLs={peers}\n"),
            name => format!(
                "{id}: name={name} peerURLs={peers} clientURLs={} isLeader={}\n",
                member.client_urls.join(","),
                *id == leader.id
            ),
        };
    }
    to_stdout(text.as_bytes())
}

async fn add(args: &KeyArgs, session: &Session) -> Result<(), Failure> {
    let [name, url] = args.args.as_slice() else {
        return Err(failed("Provide a name and a single member peerURL"));
    };
    let client = session.client().await?;
    let added = client.member_add(url).await.map_err(failed)?;
    let text = format!(
        "Added member named {name} with ID {} to cluster\n",
        added.id
    );
    to_stdout(text.as_bytes())?;
    let members = client.members().await.map_err(failed)?;
    let pairs = members.iter().flat_map(|member| {
        let is_new = member.id == added.id;
        let name = if is_new { name } else { &member.name };
        member
            .peer_urls
            .iter()
            .map(move |url| format!("{name}={url}"))
    });
    let cluster = pairs.collect::<Vec<_>>().join(",");
    let (name, cluster) = (quote(name.as_bytes()), quote(cluster.as_bytes()));
    let text = format!(
        "\nETCD_NAME={name}\nETCD_INITIAL_CLUSTER={cluster}\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n"
    );
    to_stdout(text.as_bytes())
}

async fn remove(args: &KeyArgs, session: &Session) -> Result<(), Failure> {
    let [id] = args.args.as_slice() else {
        return Err(failed("Provide a single member ID"));
    };
    let client = session.client().await?;
    let members = client.members().await;
    let members = members.map_err(|error: V2Error| {
        failed(format!(
            "Error while verifying ID against known members: {error}"
        ))
    })?;
    for member in members.iter().filter(|member| member.name == *id) {
        to_stderr(&format!(
            "Found a member named {id}; if this is correct, please use its ID, eg:\n\
             \t{} member remove {}",
            Called::now().name(),
            member.id
        ));
    }
    if members.iter().all(|member| member.id != *id) {
        let text = format!("Couldn't find a member in the cluster with an ID of {id}.");
        return Err(failed(text));
    }
    client.member_remove(id).await.map_err(|error| {
        failed(format!(
            "Received an error trying to remove member {id}: {error}"
        ))
    })?;
    to_stdout(format!("Removed member {id} from cluster\n").as_bytes())
}

async fn update(args: &KeyArgs, session: &Session) -> Result<(), Failure> {
    let [id, urls] = args.args.as_slice() else {
        return Err(failed(
            "Provide an ID and a list of comma separated peerURL (0xabcd \
             http://example.com,http://example1.com)",
        ));
    };
    let client = session.client().await?;
    let urls = varve_client::url_list::plain(urls);
    let urls: Vec<_> = urls.split(',').collect();
    client.member_update(id, &urls).await.map_err(failed)?;
    to_stdout(format!("Updated member with ID {id} in cluster\n").as_bytes())
}
