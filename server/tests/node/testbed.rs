//! A node as a testbed for storage engines: with an engine written in C, and with a trace of the
//! engine's calls.

use varve_engine::trace::{Call, Trace};
use varve_testing::programs::c_engine;

use crate::common::{Cluster, get, put, run_to_end};

const TEMPLATE: &str = include_str!("../../../engine/c/template.c");

#[tokio::test(flavor = "multi_thread")]
async fn a_c_storage_engine_serves_requests_and_other_engines_refuse_to_open_its_store() {
    let folder = tempfile::tempdir().unwrap();
    // This destructor imitates those of RocksDB, which abort a process whose database is still
    // open.
    let destructor = "__attribute__((destructor)) static void end(void) { abort(); }";
    let library = c_engine(folder.path(), "mine", &format!("{TEMPLATE}{destructor}"));
    let mut cluster = Cluster::start(1, &["--engine", library.to_str().unwrap()]);
    put(&cluster.client(), "a", "1").await.unwrap();
    assert!(cluster.members[0].signal("TERM").success());

    let flags = std::mem::take(&mut cluster.flags);
    cluster.spawn(0);
    assert!(!cluster.members[0].ended().success());
    cluster.members[0].wait_for_log(r#"engine "template", not to "btree"; set --engine"#);
    cluster.flags = vec!["--engine=memory".to_owned()];
    cluster.spawn(0);
    assert!(!cluster.members[0].ended().success());
    cluster.members[0].wait_for_log(r#"engine "template", not to "memory"; set --engine"#);
    cluster.flags = flags;
    cluster.spawn(0);
    cluster.wait_healthy();
    assert_eq!(get(&cluster.client(), "a").await.as_deref(), Some("1"));

    assert!(cluster.members[0].signal("TERM").success());
    let data_dir = cluster.members[0].data_dir.to_str().unwrap();
    let export = ["export", "--from", data_dir, "--to", "snapshot"];
    let (code, text) = run_to_end(&export, folder.path());
    assert!(code != Some(0) && text.contains("set --engine"), "{text}");
    // An export closes its store and runs the library's destructors, so it gets an engine without
    // the aborting one.
    c_engine(folder.path(), "plain", TEMPLATE);
    let export = [&export[..], &["--engine", "plain.so"]].concat();
    let (code, text) = run_to_end(&export, folder.path());
    assert!(
        code == Some(0) && text.contains("exported 1 change"),
        "{text}"
    );

    let (code, text) = run_to_end(&["--engine", "none.so"], folder.path());
    assert!(
        code != Some(0) && text.contains("cannot load the engine in none.so"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_engine_trace_records_value_sizes_and_is_not_overwritten_by_a_restart() {
    for hides_keys in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("trace");
        let flags = [
            &*format!("--engine-trace={}", file.display()),
            &format!("--engine-trace-hide-keys={hides_keys}"),
            "--value-compression=none",
        ];
        let mut cluster = Cluster::start(1, &flags);
        put(&cluster.client(), "/secret/name", &"v".repeat(5000))
            .await
            .unwrap();
        assert!(cluster.members[0].signal("TERM").success());

        let trace = Trace::read(&file).unwrap();
        let key = trace.calls().find_map(|call| match call {
            Call::Put {
                key,
                length: 5000..,
                ..
            } => Some(key),
            _ => None,
        });
        assert_eq!(key.map(<[u8]>::len), Some(12));
        assert_eq!(key != Some(b"/secret/name"), hides_keys);
        let bytes = std::fs::read(&file).unwrap();

        cluster.spawn(0);
        cluster.wait_healthy();
        cluster.members[0].wait_for_log("going on without the trace");
        assert!(cluster.members[0].signal("TERM").success());
        assert_eq!(std::fs::read(&file).unwrap(), bytes);
    }
}
