//! etcd's checks that involve several settings, with its error texts.

use std::time::Duration;

use varve_raft::{InitialClusterError, MAX_NAME_BYTES};

use super::tls::TlsConflict;
use super::{Config, MAX_USER_BYTES, Url, join, tls};
use crate::telemetry::logging::LogOptionError;
use crate::tuning::WATCH_PROGRESS_INTERVAL_MIN;

/// Longest election timeout.
const MAX_ELECTION_MS: u64 = 50_000;

/// The highest value in bytes that the request size limit (`--max-request-bytes`) may have.
pub(super) const MAX_REQUEST_BYTES: u32 = 32 << 20;
// Checks that the largest request fits into one Raft proposal, together with its length, its opcode
// and its sender's user name.
const _: () =
    assert!(MAX_REQUEST_BYTES as usize + MAX_USER_BYTES + 128 <= varve_raft::MAX_PROPOSAL_BYTES);

/// Why the complete settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum ValidationError {
    /// A listen URL has no address to bind.
    #[error("{0}")]
    ListenUrl(String),
    #[error("--initial-cluster: {why}")]
    ListedUrl { why: String },
    #[error(transparent)]
    Tls(#[from] TlsConflict),
    #[error(transparent)]
    Log(#[from] LogOptionError),
    #[error(transparent)]
    Timing(#[from] TimingError),
    #[error("{flag} {list:?} must be \"host:port\" (unexpected empty host ({url}))")]
    EmptyHost {
        flag: &'static str,
        list: String,
        url: Url,
    },
    #[error("{flag}: {error}")]
    AdvertisedUrls {
        flag: &'static str,
        error: InitialClusterError,
    },
    #[error("--advertise-client-urls is required when --listen-client-urls is set explicitly")]
    NotAdvertised,
    #[error(
        "--watch-progress-notify-interval {progress:?} must be at least \
         {WATCH_PROGRESS_INTERVAL_MIN:?}"
    )]
    ShortProgressInterval { progress: Duration },
    #[error("--name must not be empty")]
    EmptyName,
    #[error("--name must have at most {MAX_NAME_BYTES} bytes")]
    LongName,
}

/// Checks the settings against each other, and returns warnings.
pub(super) fn check(config: &Config, given: &[&str]) -> Result<Vec<String>, ValidationError> {
    for url in config
        .listen_peer_urls
        .iter()
        .chain(&config.listen_client_urls)
        .chain(&config.listen_client_http_urls)
        .chain(&config.listen_metrics_urls)
        .filter(|url| url.socket_file().is_none())
    {
        url.bind_address().map_err(ValidationError::ListenUrl)?;
    }
    let listed = config.initial_cluster.members().flat_map(|(_, urls)| urls);
    for url in listed.filter(|url| url.starts_with("unix")) {
        Url::parse(url).map_err(|why| ValidationError::ListedUrl { why })?;
    }
    let warnings = tls::check(config)?;
    config.log.check()?;
    for (flag, urls) in [
        ("--initial-advertise-peer-urls", &config.advertise_peer_urls),
        ("--advertise-client-urls", &config.advertise_client_urls),
    ] {
        if let Some(url) = urls.iter().find(|url| url.host().is_empty()) {
            return Err(ValidationError::EmptyHost {
                flag,
                list: join(urls),
                url: url.clone(),
            });
        }
        varve_raft::parse_urls(&join(urls))
            .map_err(|error| ValidationError::AdvertisedUrls { flag, error })?;
    }
    check_timing(config.heartbeat_ms, config.election_ms)?;
    check_window(config.wal_group_window_us, config.election_ms)?;
    // With `--join dns:///HOST`, the URLs are derived from that host.
    if given.contains(&"listen-client-urls")
        && !given.contains(&"advertise-client-urls")
        && config.formation.host.is_none()
    {
        return Err(ValidationError::NotAdvertised);
    }
    let progress = config.watch_progress_interval;
    if progress < WATCH_PROGRESS_INTERVAL_MIN {
        return Err(ValidationError::ShortProgressInterval { progress });
    }
    if config.name.is_empty() {
        return Err(ValidationError::EmptyName);
    }
    if config.name.len() > MAX_NAME_BYTES {
        return Err(ValidationError::LongName);
    }
    Ok(warnings)
}

/// Why the election timeout, or a time that must fit into it, cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum TimingError {
    #[error("--heartbeat-interval must be >0 (set to 0ms)")]
    ZeroHeartbeat,
    #[error("--election-timeout must be >0 (set to 0ms)")]
    ZeroElection,
    #[error(
        "--election-timeout[{election}ms] should be at least as 5 times as \
         --heartbeat-interval[{heartbeat}ms]"
    )]
    ShortElection { election: u64, heartbeat: u64 },
    #[error(
        "--election-timeout[{election}ms] is too long, and should be set less than \
         {MAX_ELECTION_MS}ms"
    )]
    LongElection { election: u64 },
    #[error(
        "--wal-group-window-us[{window}us] would delay votes so long that no election ends: set at \
         most a fifth of --election-timeout[{election}ms]"
    )]
    LongWindow { window: u64, election: u64 },
}

/// Checks the heartbeat interval and the election timeout, both in milliseconds.
fn check_timing(heartbeat: u64, election: u64) -> Result<(), TimingError> {
    if heartbeat == 0 {
        return Err(TimingError::ZeroHeartbeat);
    }
    if election == 0 {
        return Err(TimingError::ZeroElection);
    }
    if heartbeat.saturating_mul(5) > election {
        return Err(TimingError::ShortElection {
            election,
            heartbeat,
        });
    }
    if election > MAX_ELECTION_MS {
        return Err(TimingError::LongElection { election });
    }
    Ok(())
}

/// Checks the window of a group commit, in microseconds. The candidate and its voters each wait for one.
fn check_window(window: u64, election: u64) -> Result<(), TimingError> {
    if window * 5 > election * 1000 {
        return Err(TimingError::LongWindow { window, election });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{Invocation, load};
    use super::*;

    fn config(line: &str) -> Result<Config, String> {
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        match load(&arguments, std::iter::empty()).map_err(|error| error.to_string())? {
            Invocation::Run(config) => Ok(*config),
            Invocation::Print(text) => Err(text),
        }
    }

    #[test]
    fn max_request_bytes_above_the_supported_size_is_capped_with_a_warning() {
        let config = config("--max-request-bytes 104857600").unwrap();
        assert_eq!(config.max_request_bytes, MAX_REQUEST_BYTES);
        let text = "using --max-request-bytes 33554432 instead of 104857600: ";
        assert!(
            config.warnings[0].starts_with(text),
            "{:?}",
            config.warnings
        );
    }

    #[test]
    fn a_window_of_group_commit_must_leave_time_for_an_election() {
        let timing = "--heartbeat-interval 10 --election-timeout 100";
        config(&format!("{timing} --wal-group-window-us 20000")).unwrap();
        let error = config(&format!("{timing} --wal-group-window-us 20001")).unwrap_err();
        assert!(error.contains("a fifth of --election-timeout"), "{error}");
        config("--wal-group-window-us 100000").unwrap();
    }

    #[test]
    fn invalid_settings_are_rejected_with_etcds_messages() {
        for (line, text) in [
            (
                "--election-timeout 100",
                "--election-timeout[100ms] should be at least as 5 times as \
                 --heartbeat-interval[100ms]",
            ),
            (
                "--election-timeout 60000",
                "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
            ),
            (
                "--heartbeat-interval 0",
                "--heartbeat-interval must be >0 (set to 0ms)",
            ),
            (
                "--election-timeout 0",
                "--election-timeout must be >0 (set to 0ms)",
            ),
            (
                "--listen-client-urls http://127.0.0.1:1",
                "--advertise-client-urls is required when --listen-client-urls is set explicitly",
            ),
            (
                "--listen-peer-urls http://foo.bar:1",
                "expected IP in URL for binding (http://foo.bar:1)",
            ),
            (
                "--advertise-client-urls http://:1",
                "--advertise-client-urls \"http://:1\" must be \"host:port\" (unexpected empty \
                 host (http://:1))",
            ),
        ] {
            assert_eq!(config(line).unwrap_err(), text, "{line}");
        }
    }
}
