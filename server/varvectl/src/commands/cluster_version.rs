//! `cluster-version`, `cluster-version hold`, `cluster-version release`.

use clap::{Args, Subcommand};
use varve_client::{AuthChange, Client, ClientError};
use varve_types::ClusterVersion;

use crate::failure::{CtlResult, bail};
use crate::output;
use crate::settings::Settings;

/// Arguments of `cluster-version`.
#[derive(Debug, Args)]
pub(crate) struct ClusterVersionArgs {
    #[command(subcommand)]
    command: Option<VersionAction>,
}

#[derive(Debug, Subcommand)]
enum VersionAction {
    /// Pins the cluster version, so that an upgrade can be rolled back
    Hold {
        /// The highest version to allow; defaults to the current one
        #[arg(value_parser = clap::value_parser!(u8).range(1..))]
        version: Option<u8>,
    },
    /// Lets the version advance once all members support a newer one; this cannot be undone
    Release,
}

pub(super) async fn run(args: &ClusterVersionArgs, settings: &Settings) -> CtlResult {
    let client = settings.client()?;
    let wanted = match args.command {
        None => return show(&client, settings).await,
        Some(VersionAction::Release) => None,
        Some(VersionAction::Hold { version }) => {
            // A new cluster lists its roles only once it has its version.
            holds(&client).await?;
            let (present, _) = ask(&client, settings).await?;
            let version = version.map_or(present, ClusterVersion);
            check_hold(present, version)?;
            Some(version)
        }
    };
    let holds = holds(&client).await?;
    // Add the new hold before removing the old ones, so that the cluster version cannot rise in
    // between.
    if let Some(version) = wanted.filter(|version| !holds.contains(version)) {
        add_hold(&client, settings, version).await?;
    }
    for version in holds.into_iter().filter(|held| Some(*held) != wanted) {
        let name = version.hold_role();
        client.change_auth(AuthChange::DeleteRole { name }).await?;
    }
    show(&client, settings).await
}

/// Adds a hold, and takes it back if the version has risen meanwhile. It would otherwise pin each
/// cluster that is restored from this one.
async fn add_hold(client: &Client, settings: &Settings, version: ClusterVersion) -> CtlResult {
    let name = version.hold_role();
    client
        .change_auth(AuthChange::AddRole { name: name.clone() })
        .await?;
    let checked = check_hold(ask(client, settings).await?.0, version);
    if checked.is_err() {
        client.change_auth(AuthChange::DeleteRole { name }).await?;
    }
    checked
}

fn check_hold(present: ClusterVersion, hold: ClusterVersion) -> CtlResult {
    if present > hold {
        bail!(
            "the cluster version has risen to {present} already, and it never falls: only a \
             snapshot that was saved at version {hold} leads back"
        );
    }
    Ok(())
}

async fn holds(client: &Client) -> Result<Vec<ClusterVersion>, ClientError> {
    let roles = client.roles().await?.body.names;
    let holds = roles.iter().map(|role| ClusterVersion::held_by(role));
    Ok(holds.flatten().collect())
}

/// Returns the cluster version, and a status line for each endpoint. Fails if no endpoint reports it.
async fn ask(client: &Client, settings: &Settings) -> CtlResult<(ClusterVersion, String)> {
    // After a linearizable read, an endpoint knows of every version increase so far.
    client.member_list(true).await?;
    let mut version = None;
    let mut lines = String::new();
    for endpoint in &settings.endpoints {
        let told = match client.hello(endpoint).await {
            Ok(hello) => {
                version = version.max(ClusterVersion::of_tag(&hello.body.cluster_version));
                let newest = ClusterVersion::of_tag(&hello.body.server_version);
                format!("follows up to version {}", newest.unwrap_or_default())
            }
            Err(error) => format!("does not answer: {error}"),
        };
        lines.push_str(&format!("{endpoint} {told}\n"));
    }
    match version {
        Some(version) => Ok((version, lines)),
        None => bail!(
            "no endpoint tells the cluster version:\n{}",
            lines.trim_end()
        ),
    }
}

async fn show(client: &Client, settings: &Settings) -> CtlResult {
    let (version, endpoints) = ask(client, settings).await?;
    let hold = match holds(client).await.map(|holds| holds.into_iter().min()) {
        Ok(Some(hold)) => format!("held at {hold}"),
        Ok(None) => "not held".to_owned(),
        Err(error) => format!("cannot tell whether it is held: {error}"),
    };
    output::show(&format!("cluster version {version}, {hold}\n{endpoints}"))
}
