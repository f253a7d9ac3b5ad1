//! `replay`, with traces of the conformance suite and with the one in `bench/traces`.

use std::path::Path;
use std::sync::Arc;

use varve_engine::backend::conformance::{KeyShape, Session, Traits, check_readers, operations};
use varve_engine::backend::memory::Memory;
use varve_engine::backend::{Applied, Backend, TreeId};
use varve_engine::trace::{Recorder, TraceOptions};
use varve_testing::programs::c_engine;

use crate::in_c::TEMPLATE;
use crate::{fail, read, succeed};

/// Records the file `trace` in `folder`.
fn record(folder: &Path, hides_keys: bool, work: impl FnOnce(Arc<dyn Backend>)) {
    let options = TraceOptions {
        path: folder.join("trace"),
        max_bytes: 8 << 20,
        hides_keys,
    };
    let recorder = Recorder::new();
    work(recorder.record(Arc::new(Memory::new()), &options));
    recorder.finish();
}

fn random_operations(backend: Arc<dyn Backend>) {
    let traits = Traits {
        durable: false,
        max_key_bytes: usize::MAX,
    };
    let operations = operations(1, 1500, KeyShape::Mixed { max: 300 }, 200, false);
    let open = &mut || Ok(Arc::clone(&backend));
    Session::new(open, traits)
        .unwrap()
        .run(&operations)
        .unwrap();
}

#[test]
fn random_operations_get_their_recorded_answers_on_all_engines() {
    for (hides_keys, flags) in [(false, "--plots plots"), (true, "--keys 1000")] {
        let folder = tempfile::tempdir().unwrap();
        c_engine(folder.path(), "mine", TEMPLATE);
        record(folder.path(), hides_keys, random_operations);
        let line = format!("replay trace btree memory ./mine.so --repeats 1 {flags}");
        let printed = succeed(folder.path(), &line);
        assert!(printed.contains("multiples of btree's"), "{printed}");
    }
}

#[test]
fn readers_beside_the_writer_get_their_recorded_answers() {
    let folder = tempfile::tempdir().unwrap();
    record(folder.path(), false, |backend| {
        check_readers(&*backend).unwrap()
    });
    succeed(folder.path(), "replay trace memory --repeats 1");
}

#[test]
fn wrong_lengths_and_wrong_bytes_are_found() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    record(folder, false, |backend| {
        let mut batch = backend.begin().unwrap();
        batch.put(TreeId(1), b"key", &[0; 100]).unwrap();
        batch.publish(Applied::default()).unwrap();
        backend.snapshot().unwrap().get(TreeId(1), b"key").unwrap();
    });
    let short = "it->lengths[1] == 100 ? 99 : it->lengths[1]};";
    c_engine(
        folder,
        "short",
        &TEMPLATE.replace("it->lengths[1]};", short),
    );
    assert!(fail(folder, "replay trace short.so").contains("of the trace is Get"));
    let shifted = "{it->bytes + it->lengths[0] - (it->lengths[1] == 100),";
    c_engine(
        folder,
        "shifted",
        &TEMPLATE.replace("{it->bytes + it->lengths[0],", shifted),
    );
    let printed = fail(folder, "replay trace btree shifted.so");
    assert!(
        printed.contains("shifted.so has read other keys or values than btree"),
        "{printed}"
    );
}

#[test]
fn a_replay_in_time_takes_the_recorded_time() {
    let folder = tempfile::tempdir().unwrap();
    record(folder.path(), false, |backend| {
        std::thread::sleep(std::time::Duration::from_millis(300));
        let mut batch = backend.begin().unwrap();
        batch.put(TreeId(1), b"key", b"value").unwrap();
        batch.publish(Applied::default()).unwrap();
    });
    succeed(
        folder.path(),
        "replay trace memory --in-time --repeats 1 --json all.json",
    );
    let outcome = &read(&folder.path().join("all.json"))["trials"][0]["outcome"];
    assert!(outcome["replay"]["seconds"].as_f64() >= Some(0.3) && outcome["late_ms"].is_number());
}

/// It is also the fixture of format 1.
#[test]
fn the_trace_of_kubernetes_plays_unless_it_is_cut() {
    let folder = tempfile::tempdir().unwrap();
    let trace = include_bytes!("../../traces/kubernetes.trace");
    std::fs::write(folder.path().join("whole"), trace).unwrap();
    succeed(folder.path(), "replay whole btree --repeats 1");
    std::fs::write(folder.path().join("cut"), &trace[..100]).unwrap();
    assert!(fail(folder.path(), "replay cut").contains("cut: at byte 12: the trace is cut"));
}
