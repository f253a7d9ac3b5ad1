//! Publishes an address for as long as this program lives. Start a node first:
//! `cargo run --release`.
//!
//! Run it with `cargo run -p varve-client --example session`.

use std::time::Duration;

use varve_client::{Client, ClientConfig, ClientError, PutRequest, Session};

#[tokio::main]
async fn main() -> Result<(), ClientError> {
    let client = Client::connect(&["127.0.0.1:2379"], ClientConfig::default()).await?;
    let session = Session::open(&client, Duration::from_secs(10)).await?;

    let request = PutRequest {
        lease: session.lease(),
        ..PutRequest::new(b"services/web/1", b"10.0.0.1:80")
    };
    client.put(&request).await?;

    tokio::select! {
        () = session.lost() => println!("the cluster has forgotten this program"),
        () = tokio::time::sleep(Duration::from_secs(30)) => session.close().await?,
    }
    Ok(())
}
