//! `backup`: a copy of a running node's data, in a data directory of its own.
//!
//! etcdctl copies the files. This command asks the node for a snapshot instead, because that is
//! consistent. The copy gets new ids, so that it cannot take the place of the original.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use varve_client::{Client, ClientConfig};
use varve_engine::engines::registry;
use varve_migrate::new_member::NewMember;

use super::cli::BackupArgs;
use super::session::V2Session;
use crate::commands::snapshot::fetch;
use crate::failure::{CtlResult, bail, failed};
use crate::output::note;
use crate::password::prompt;
use crate::restore::{RestoreOptions, restore};

/// Amount that `backup` adds to the store's revision in the copy, as `snapshot restore` does by default.
const BUMP: i64 = 1_000_000_000;

pub(super) async fn run(args: &BackupArgs, session: &V2Session) -> CtlResult {
    let (Some(data_dir), Some(backup_dir)) = (&args.data_dir, &args.backup_dir) else {
        bail!("backup needs --data-dir and --backup-dir");
    };
    let mut name = backup_dir.components().as_path().as_os_str().to_owned();
    // The suffix is unlikely to match a user's file, so a leftover of a killed run can be deleted
    // safely.
    name.push(".snapshot.partial");
    let snapshot = PathBuf::from(name);
    let config = ClientConfig {
        dial_timeout: session.global.timeout,
        command_timeout: session.global.total_timeout,
        tls: session.tls.clone(),
        credentials: session.connection.credentials(prompt)?,
        ..ClientConfig::default()
    };
    let endpoints = session.endpoints().await?;
    let client = Client::new(&endpoints, config)?;
    let (endpoint, member_id) = node_of(data_dir, &endpoints, &client).await?;
    let members = client.member_list(false).await?.body.members;
    let member = members.into_iter().find(|member| member.id == member_id);
    let member = member.ok_or_else(|| failed("the node is no longer a member of its cluster"))?;

    let options = RestoreOptions {
        file: snapshot.clone(),
        increments: Vec::new(),
        until: None,
        wal_dir: args.backup_wal_dir.as_ref().map(PathBuf::from),
        member: NewMember {
            data_dir: backup_dir.clone(),
            engine: registry::default_name(),
            initial_cluster: {
                let urls = member.peer_urls.iter();
                let pairs = urls.map(|url| format!("{}={url}", member.name));
                pairs.collect::<Vec<_>>().join(",")
            },
            name: member.name,
            initial_cluster_token: "backup".to_owned(),
            advertise_peer_urls: member.peer_urls.join(","),
            bump_revision: BUMP,
        },
    };
    let saved = save(&snapshot, &endpoint, &client).await;
    let restored = saved.and_then(|()| restore(&options));
    // Remove the temporary snapshot. A failure is ignored: the backup does not need the file, and a
    // failed backup reports its own error.
    let _ = std::fs::remove_file(&snapshot);
    let restored = restored?;
    note!(
        "saved {} at revision {} in {}; start it with --force-new-cluster",
        data_dir.display(),
        restored.snapshot.revision,
        backup_dir.display()
    );
    Ok(())
}

async fn save(path: &Path, endpoint: &str, client: &Client) -> CtlResult {
    // Remove any leftover file. If that fails, creating the file fails too, and reports the error.
    let _ = std::fs::remove_file(path);
    let mut options = File::options();
    let file = options.write(true).create_new(true).mode(0o600).open(path);
    let file = file.map_err(|error| failed(format!("create {}: {error}", path.display())))?;
    fetch(&file, endpoint, client, None).await
}

/// Returns the endpoint of the node that uses the directory, and its member id.
async fn node_of(
    data_dir: &Path,
    endpoints: &[String],
    client: &Client,
) -> CtlResult<(String, u64)> {
    let path = varve_raft::layout::member_dir(data_dir).join(varve_raft::MEMBER_FILE);
    let text = std::fs::read_to_string(&path);
    let text = text.map_err(|error| failed(format!("read {}: {error}", path.display())))?;
    let id = |name: &str| {
        let found = text.lines().find_map(|line| line.strip_prefix(name));
        found.and_then(|id| u64::from_str_radix(id.trim(), 16).ok())
    };
    let wanted = (id("cluster "), id("member "));
    for endpoint in endpoints {
        if let Ok(status) = client.status(endpoint).await {
            let header = status.header;
            if wanted == (Some(header.cluster_id), Some(header.member_id)) {
                return Ok((endpoint.clone(), header.member_id));
            }
        }
    }
    Err(failed(format!(
        "no node at {} uses {}; give its address with --endpoints. If the node is stopped, copy \
         the directory with `cp -a`, and start the copy with --force-new-cluster",
        endpoints.join(","),
        data_dir.display()
    )))
}
