//! `replay`, with traces of the conformance suite, the one in `bench/traces`, and cache traces.

use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use varve_engine::backend::{Applied, Backend, TreeId};
use varve_engine::conformance::{KeyShape, Session, Traits, check_readers, operations};
use varve_engine::engines::memory::Memory;
use varve_engine::trace::{Recorder, TraceOptions};
use varve_testing::programs::c_engine;

use crate::in_c::TEMPLATE;
use crate::{bench, fail, read, succeed, text};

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
fn a_trace_of_random_operations_replays_with_the_recorded_answers_on_each_engine() {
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
fn reads_concurrent_with_writes_replay_with_their_recorded_answers() {
    let folder = tempfile::tempdir().unwrap();
    record(folder.path(), false, |backend| {
        check_readers(&*backend).unwrap()
    });
    succeed(folder.path(), "replay trace memory --repeats 1");
}

#[test]
fn a_replay_detects_values_with_wrong_lengths_or_wrong_bytes() {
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
fn a_real_time_replay_lasts_as_long_as_the_recording() {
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

/// The Kubernetes trace is also the test fixture for version 1 of the trace format.
#[test]
fn the_kubernetes_trace_replays_unless_it_is_truncated() {
    let folder = tempfile::tempdir().unwrap();
    let trace = include_bytes!("../../traces/kubernetes.trace");
    std::fs::write(folder.path().join("whole"), trace).unwrap();
    succeed(folder.path(), "replay whole btree --repeats 1");
    std::fs::write(folder.path().join("cut"), &trace[..100]).unwrap();
    assert!(fail(folder.path(), "replay cut").contains("cut: at byte 12: the trace is cut"));
}

/// Returns 2,000 requests of all kinds over one second.
fn cache_trace() -> String {
    let operations = "get gets set add replace cas append prepend delete incr decr";
    let mut random = varve_bench::random::Random::new(1);
    let lines = (0..2000)
        .zip(operations.split(' ').cycle())
        .map(|(number, operation)| {
            let [key, size, ttl] = [200, 5, 3].map(|bound| random.below(bound));
            let time = 1_583_020_800 + number / 1000;
            format!("{time},user,{key},12,{},1,{operation},{ttl}\n", size * 150)
        });
    lines.collect()
}

#[test]
fn a_cache_trace_replays_at_full_speed_or_in_real_time_or_scaled_up_to_more_keys() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    c_engine(folder, "mine", TEMPLATE);
    std::fs::write(folder.join("trace"), cache_trace()).unwrap();
    let replay = |flags| {
        succeed(
            folder,
            &format!("replay trace --repeats 1 --json all.json {flags}"),
        );
        read(&folder.join("all.json"))["trials"][0]["outcome"]["replay"].take()
    };
    assert_eq!(replay("btree ./mine.so --plots plots")["count"], 2000);
    assert!(folder.join("plots").read_dir().unwrap().count() > 0);
    assert!(replay("memory --in-time")["seconds"].as_f64() >= Some(1.0));
    assert!(replay("--keys 500")["count"].as_u64() >= Some(6000));
    replay("--settle 200ms");
}

#[test]
fn the_replay_of_a_piped_cache_trace_resumes_only_if_the_trace_has_the_same_requests() {
    let folder = tempfile::tempdir().unwrap();
    let replay = |repeats, trace: &[u8]| {
        let line = format!("replay - memory --dir . --json all.json --resume --repeats {repeats}");
        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(trace).unwrap();
        drop(writer);
        text(
            &bench(folder.path(), &line)
                .stdin(Stdio::from(reader))
                .output()
                .unwrap(),
        )
    };
    assert!(replay(1, b"0,a,1,5,1,set,0\n").contains("1/1 memory"));
    let printed = replay(2, b"# saved again\r\n0, a, 1, 5, 1, SET, 0");
    assert!(
        printed.contains("2/2 memory") && !printed.contains("1/2 memory"),
        "{printed}"
    );
    for (trace, error) in [
        (&b"0,b,1,5,1,set,0\n"[..], "cannot resume"),
        (b"0,a,1,5,1,set,0\n0,a", "line 2: "),
        (b"", "has no requests"),
        (b"\x28\xb5\x2f\xfd", "zstd -dc"),
        (b"VARVETRC", "cannot come from a pipe"),
    ] {
        let printed = replay(2, trace);
        assert!(printed.contains(error), "{printed}");
    }
    assert_eq!(folder.path().read_dir().unwrap().count(), 1);
}

#[test]
fn a_cache_trace_replay_detects_corrupt_values_without_a_reference_engine() {
    let folder = tempfile::tempdir().unwrap();
    let shifted = "{it->bytes + it->lengths[0] - (it->lengths[1] == 100),";
    let source = TEMPLATE.replace("{it->bytes + it->lengths[0],", shifted);
    c_engine(folder.path(), "shifted", &source);
    for rest in ["", "0,a,1,100,1,get,0\n0,a,1,0,1,delete,0"] {
        let trace = format!("0,a,1,100,1,set,0\n{rest}");
        std::fs::write(folder.path().join("trace"), trace).unwrap();
        let printed = fail(folder.path(), "replay trace shifted.so");
        assert!(printed.contains("`a` returns other bytes"), "{printed}");
    }
}
