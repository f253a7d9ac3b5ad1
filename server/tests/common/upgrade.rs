//! A mock member of an earlier release, which holds the cluster version back.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use super::{Cluster, wait_for_version};

const SEVENTH_VERSION: &str = "HTTP/1.0 200 OK\r\n\r\n{\"follows\":7}";
/// The mock's answer for a member that has never run.
const ABSENT: &str = "";

/// Listens on a peer port, and replies to each features request with the current `answer`.
fn stand_in(port: u16, answer: Arc<Mutex<&'static str>>) {
    std::thread::spawn(move || {
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 4096];
            let _ = stream.read(&mut request);
            if request.starts_with(b"GET /features") {
                let _ = stream.write_all(answer.lock().unwrap().as_bytes());
            }
        }
    });
}

/// Starts two of three members at cluster version 7. The returned function lets the version rise.
pub fn start_before_upgrade() -> (Cluster, impl Fn(&Cluster)) {
    let mut cluster = Cluster::prepare(3, &["--bcrypt-cost=4"]);
    let third = Arc::new(Mutex::new(SEVENTH_VERSION));
    stand_in(cluster.members[2].peer_port, Arc::clone(&third));
    cluster.spawn(0);
    cluster.spawn(1);
    cluster.wait_healthy();
    wait_for_version(&cluster.members[..2], 7);
    let upgrade = move |cluster: &Cluster| {
        *third.lock().unwrap() = ABSENT;
        wait_for_version(&cluster.members[..2], 8);
    };
    (cluster, upgrade)
}
