//! The clients that wait long for each answer, and repeat no failed request, as programs with etcd's
//! libraries do.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::interval;

use super::journal::HarmKind;
use super::scene::{Scene, ask};
use crate::drivers::balancer::Balancer;
use crate::drivers::etcd::{self, PUT, RANGE};
use crate::tuning::{PATIENT_CALL_INTERVAL, PATIENT_CALL_TIMEOUT};

const KEY: &[u8] = b"patient";

/// Starts a put and a linearizable get at each interval, whether or not earlier ones are answered.
pub(super) async fn write_and_read(scene: &Scene<'_>, client: &Balancer, name: String) -> ! {
    let call = async |harm, path, request| {
        let fault = scene.journal.fault_count();
        if let Err(error) = ask::<()>(client, PATIENT_CALL_TIMEOUT, path, request).await {
            scene.journal.note_failed_call(harm, fault, &name, error);
        }
    };
    let mut ticks = interval(PATIENT_CALL_INTERVAL);
    let mut open = FuturesUnordered::new();
    let mut number = 0_u64;
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                number += 1;
                let put = etcd::put_request(KEY, &number.to_le_bytes());
                let get = etcd::range_request(KEY, b"", 0, false);
                open.push(call(HarmKind::WriteFailed, PUT, put));
                open.push(call(HarmKind::ReadFailed, RANGE, get));
            }
            Some(()) = open.next() => {}
        }
    }
}
