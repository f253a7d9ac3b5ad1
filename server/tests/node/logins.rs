//! Tests of authenticated clients while users and passwords change.

use varve_client::{Client, ClientConfig, Credentials, Watch, WatchRequest};
use varve_types::{ApiError, AuthChange};

use crate::common::{Cluster, put};

async fn next_value(watch: &mut Watch) -> Vec<u8> {
    loop {
        let update = watch.next().await.unwrap().unwrap();
        if let Some(event) = update.events.into_iter().next() {
            return event.kv.value;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_logs_in_after_auth_enable_and_is_rejected_after_a_password_change() {
    let cluster = Cluster::start(1, &["--bcrypt-cost", "4"]);
    let endpoints = [cluster.members[0].endpoint()];
    let client = |password: &str| {
        let config = ClientConfig {
            credentials: Some(Credentials::new("root", password)),
            ..ClientConfig::default()
        };
        Client::new(&endpoints, config).unwrap()
    };
    let old = client("old");
    let request = WatchRequest {
        key: b"k",
        ..WatchRequest::default()
    };
    let mut watch = old.watch(&request);
    watch.opened().await.unwrap();
    let root = || "root".to_owned();
    for change in [
        AuthChange::AddUser {
            name: root(),
            password: "old".to_owned(),
        },
        AuthChange::GrantRole {
            user: root(),
            role: root(),
        },
        AuthChange::Enable { secret: Vec::new() },
    ] {
        old.change_auth(change).await.unwrap();
    }
    // The client and its watch began without a login, and keep working after `auth enable`.
    put(&old, "k", "1").await.unwrap();
    assert_eq!(next_value(&mut watch).await, b"1");

    // A program that only has a caller's token acts as that caller.
    let bearer = |token: &str| {
        let config = ClientConfig {
            credentials: Some(Credentials::from_token(token)),
            ..ClientConfig::default()
        };
        Client::new(&endpoints, config).unwrap()
    };
    let login = old.authenticate("root", "old").await.unwrap();
    put(&bearer(&login.body.token), "other", "1").await.unwrap();
    let refused = put(&bearer("forged"), "other", "2").await.unwrap_err();
    assert_eq!(refused.api(), Some(ApiError::InvalidAuthToken));

    let change = AuthChange::ChangePassword {
        name: root(),
        password: "new".to_owned(),
    };
    old.change_auth(change).await.unwrap();
    let refused = put(&old, "k", "2").await.unwrap_err();
    assert_eq!(refused.api(), Some(ApiError::AuthFailed));
    let ended = watch.next().await.unwrap().unwrap_err();
    assert_eq!(ended.api(), Some(ApiError::AuthFailed));
    put(&client("new"), "k", "3").await.unwrap();
}
