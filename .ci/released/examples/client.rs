//! Writes, reads and watches a key. Start a node first: `cargo run --release`.
//!
//! Run it with `cargo run -p varve-client --example client`.

use varve_client::{Client, ClientConfig, ClientError, PutRequest, WatchRequest};

#[tokio::main]
async fn main() -> Result<(), ClientError> {
    let client = Client::connect(&["127.0.0.1:2379"], ClientConfig::default()).await?;
    let key = b"greeting";
    let value = b"hello";

    let request = PutRequest::new(key, value);
    let revision = client.put(&request).await?.header.revision;
    println!("put at revision {revision}");

    let found = client.get(key).await?.expect("the key was just written");
    println!("get: {}", String::from_utf8_lossy(&found.value));

    let request = WatchRequest {
        key,
        start_revision: revision,
        ..WatchRequest::default()
    };
    if let Some(update) = client.watch(&request).next().await {
        println!("watch: {:?}", update?.events);
    }
    Ok(())
}
