//! Holds a lock, and shows its fencing token. Start a node first: `cargo run --release`.
//!
//! Run it with `cargo run -p varve-client --example lock`, also several times at once.

use std::time::Duration;

use varve_client::{Client, ClientConfig, ClientError, Lock, Session};

#[tokio::main]
async fn main() -> Result<(), ClientError> {
    let client = Client::connect(&["127.0.0.1:2379"], ClientConfig::default()).await?;
    let session = Session::open(&client, Duration::from_secs(10)).await?;

    println!("waiting");
    let lock = Lock::acquire(&session, "reports").await?;
    println!("holding the lock with token {}", lock.token());
    tokio::time::sleep(Duration::from_secs(3)).await;
    lock.release().await?;
    session.close().await
}
