//! Looks up the etcd version that a node reports. Invoked as `etcdctl`, the program prints tables
//! with the same columns as that version of etcdctl.

use varve_client::http::Method;
use varve_protocol::EtcdVersion;

use super::http;
use crate::settings::Settings;

/// Returns the version at an endpoint, or the default if it serves no HTTP.
pub(super) async fn ask(settings: &Settings, endpoint: &str) -> EtcdVersion {
    let reply = http::send(settings, endpoint, (Method::GET, "/version"), "").await;
    let read = || {
        let versions: serde_json::Value = serde_json::from_slice(&reply.ok()?.body).ok()?;
        versions["etcdserver"].as_str()?.parse().ok()
    };
    read().unwrap_or_default()
}
