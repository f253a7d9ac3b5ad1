//! Takes part in an election, and shows its leader. Start a node first: `cargo run --release`.
//!
//! Run it with `cargo run -p varve-client --example election`, also several times at once.

use std::time::Duration;

use varve_client::{Client, ClientConfig, ClientError, Election, Session};

#[tokio::main]
async fn main() -> Result<(), ClientError> {
    let client = Client::connect(&["127.0.0.1:2379"], ClientConfig::default()).await?;
    let session = Session::open(&client, Duration::from_secs(10)).await?;
    let election = Election::new(&client, "scheduler");

    let name = format!("process {}", std::process::id());
    let leadership = election.campaign(&session, name).await?;
    println!("leading with token {}", leadership.token());
    let seen = election.observe().next().await?.body;
    println!("others see {}", String::from_utf8_lossy(&seen.value));
    tokio::time::sleep(Duration::from_secs(3)).await;
    leadership.resign().await
}
