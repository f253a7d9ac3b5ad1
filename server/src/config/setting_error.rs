//! The error that the parser of a single setting returns.

use varve_raft::InitialClusterError;

use super::auth::AuthTokenError;
use super::etcd::FeatureGateError;
use super::formation::JoinFlagError;
use super::values::ValueError;
use crate::telemetry::logging::LogOptionError;

/// Why a setting refuses a value.
#[derive(Debug, thiserror::Error)]
pub(super) enum SettingError {
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error(transparent)]
    AuthToken(#[from] AuthTokenError),
    #[error(transparent)]
    FeatureGate(#[from] FeatureGateError),
    #[error(transparent)]
    InitialCluster(#[from] InitialClusterError),
    #[error(transparent)]
    Join(#[from] JoinFlagError),
    #[error(transparent)]
    Log(#[from] LogOptionError),
    #[error("must be from {min} to {max}")]
    OutOfRange { min: u32, max: u32 },
    #[error("must be from 1s to 24h")]
    TimeoutOutOfRange,
    #[error("expected a period or a number")]
    NoRetention,
    #[error("must be at most {max}")]
    TooLarge { max: usize },
    #[error("must have at most {max} bytes")]
    TooLong { max: usize },
    #[error("unrecognized level: {0:?}")]
    UnknownLevel(String),
    /// A URL, an engine name or an etcd version is invalid. Their public parsers return errors as
    /// strings.
    #[error("{0}")]
    Unparsed(String),
}

impl From<String> for SettingError {
    fn from(why: String) -> Self {
        Self::Unparsed(why)
    }
}
