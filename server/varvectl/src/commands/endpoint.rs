//! `endpoint health`, `endpoint status`, `endpoint hashkv`.

use std::time::Instant;

use varve_client::{Answer, Client, ClientConfig, ClientError};
use varve_types::ApiError;

use super::etcd_version;
use crate::arguments::{EndpointArgs, EndpointCommand};
use crate::failure::{CtlError, CtlResult, exit_unless, failed};
use crate::go_format::duration;
use crate::output::{note, to_stderr, to_stdout};
use crate::printer::{At, Health};
use crate::settings::Settings;

pub(super) async fn run(args: &EndpointArgs, settings: &Settings) -> CtlResult {
    let printer = settings.printer()?;
    let endpoints = asked_endpoints(args.cluster, settings).await?;
    match &args.command {
        EndpointCommand::Health(_) => {
            let list = health(endpoints, &settings.config()?).await;
            for line in printer.unhealthy(&list) {
                to_stderr(&line);
            }
            to_stdout(&printer.health(&list))?;
            if list.iter().all(|health| health.error.is_empty()) {
                Ok(())
            } else {
                Err(failed("unhealthy cluster").unanswered())
            }
        }
        EndpointCommand::Status(_) => {
            let client = settings.client()?;
            let status = async |endpoint: &str| client.status(endpoint).await;
            let (mut list, failure) = ask_each(endpoints, "status", status).await;
            if printer.is_etcdctl {
                for At { endpoint, answer } in &mut list {
                    let etcd = etcd_version::ask(settings, endpoint).await;
                    etcd.restate(&mut answer.body);
                }
            }
            to_stdout(&printer.status(&list))?;
            exit_unless(failure.is_none()).map_err(CtlError::unanswered)
        }
        EndpointCommand::Hashkv(args) => {
            let client = settings.client()?;
            let hash = async |endpoint: &str| client.hash_kv(endpoint, args.rev).await;
            let (list, failure) = ask_each(endpoints, "hash", hash).await;
            let mut has_revision = printer.is_etcdctl;
            if has_revision && let Some(first) = list.first() {
                let etcd = etcd_version::ask(settings, &first.endpoint).await;
                has_revision = etcd.storage().is_some();
            }
            to_stdout(&printer.hash_kv(&list, has_revision))?;
            failure.map_or(Ok(()), |error| Err(failed(error).unanswered()))
        }
    }
}

/// Returns the given endpoints, or with `--cluster` the client URLs of all members.
pub(super) async fn asked_endpoints(cluster: bool, settings: &Settings) -> CtlResult<Vec<String>> {
    if !cluster {
        return Ok(settings.endpoints.clone());
    }
    let client = settings.client()?;
    // Not linearizable, because the list is also needed when there is no quorum.
    let list = client.member_list(false).await.map_err(|error| {
        let message = format!("failed to fetch endpoints from etcd cluster member list: {error}");
        failed(message)
    })?;
    let urls = list.body.members.into_iter().flat_map(|m| m.client_urls);
    Ok(urls.filter(|url| settings.may_log_in_at(url)).collect())
}

/// Asks one endpoint after the other and reports failures. Returns the last failure, if
/// any.
async fn ask_each<T>(
    endpoints: Vec<String>,
    what: &str,
    ask: impl AsyncFn(&str) -> Result<Answer<T>, ClientError>,
) -> (Vec<At<T>>, Option<ClientError>) {
    let mut list = Vec::new();
    let mut failed = None;
    for endpoint in endpoints {
        match ask(&endpoint).await {
            Ok(answer) => list.push(At { endpoint, answer }),
            Err(error) => {
                note!("Failed to get the {what} of endpoint {endpoint} ({error})");
                failed = Some(error);
            }
        }
    }
    (list, failed)
}

/// Returns the endpoint's problem, or an empty string if it answers a linearizable read, no
/// alarm is active, and its status has no error.
async fn problem(client: &Client, endpoint: &str) -> String {
    let read = match client.get(b"health").await {
        // The user may not read the key, so request a linearizable member list instead. Any user
        // may do that, and it also needs a quorum.
        Err(error) if error.api() == Some(ApiError::PermissionDenied) => {
            client.member_list(true).await.map(drop)
        }
        read => read.map(drop),
    };
    if let Err(error) = read {
        return error.to_string();
    }
    let Ok(list) = client.alarm_list().await else {
        return "Unable to fetch the alarm list".to_owned();
    };
    let alarms = &list.body.alarms;
    if !alarms.is_empty() {
        let names = alarms.iter().map(|alarm| format!("{} ", alarm.kind.name()));
        return format!("Active Alarm(s): {}", names.collect::<String>());
    }
    // A member with damaged or vanished files still answers reads.
    match client.status(endpoint).await {
        Ok(status) => status.body.errors.join("; "),
        Err(error) => error.to_string(),
    }
}

/// Checks all endpoints at once.
async fn health(endpoints: Vec<String>, config: &ClientConfig) -> Vec<Health> {
    let mut checks = Vec::new();
    for endpoint in endpoints {
        let client = Client::new(&[&endpoint], config.clone());
        checks.push(tokio::spawn(async move {
            let start = Instant::now();
            let error = match client {
                Ok(client) => problem(&client, &endpoint).await,
                Err(error) => error.to_string(),
            };
            Health {
                endpoint,
                took: duration(start.elapsed()),
                error,
            }
        }));
    }
    let mut list = Vec::new();
    for check in checks {
        // Skip a check whose task was cancelled, which happens when the runtime is stopping.
        list.extend(check.await.ok());
    }
    list
}
