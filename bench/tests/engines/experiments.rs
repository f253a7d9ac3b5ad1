//! Tests user-defined experiments: YCSB property files, engine settings, and `--vary`.

use crate::calibration::known_engine::{ENGINES, calls, laboratory};
use crate::{bench, fail, has_rocksdb, read, succeed, text};

const WORKLOAD: &str = "\u{feff}# Mine\r\nrecordcount = 200\r\noperationcount=1000\r\n\r\ncolour=red\r\n\
    readproportion=0.5\r\nupdateproportion=0.5\r\nrequestdistribution=zipfian\r\n";

#[test]
fn the_vary_flag_sweeps_and_plots_a_ycsb_property_a_flag_or_an_engine_setting() {
    let folder = laboratory();
    let folder = folder.path();
    std::fs::write(folder.join("mine"), WORKLOAD).unwrap();
    let vary = |what: &str| {
        let printed = succeed(
            folder,
            &format!("{ENGINES} known.so -P mine -p recordcount=300 --vary {what}"),
        );
        assert!(
            printed.contains("mine, line 5: the property \"colour\""),
            "{printed}"
        );
        let csv = std::fs::read_to_string(folder.join("varve-plots/workload-rate.csv")).unwrap();
        assert!(
            csv.contains("\nknown.so,1,") && csv.contains("\nknown.so,2,"),
            "{csv}"
        );
        read(&folder.join("all.json"))["results"][1].take()
    };
    assert_eq!(
        vary("known.so:cache_mib=1,2")["trials"][0]["case"]["keys"],
        300
    );
    assert_eq!(calls(folder, "c"), ["1", "1", "2", "2"]);
    assert_eq!(vary("keys=1,2")["trials"][0]["case"]["keys"], 2);
    let description = vary("skew=1,2")["description"].to_string();
    assert!(
        description.contains("1000 bytes") && description.contains("with skew 2"),
        "{description}"
    );
}

#[test]
fn vary_treats_readproportion_as_a_fraction_of_all_operations_and_its_plots_show_warnings() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let line = "engines memory --op ycsb-a --keys 100 --duration 10ms --repeats 1 --touch-mib 0 -p colour=red";
    let printed = succeed(folder, &format!("{line} --vary readproportion=0.9,0.1"));
    assert!(printed.contains("90 % read, 10 % update"), "{printed}");
    let plot = |name| std::fs::read_to_string(folder.join("varve-plots").join(name)).unwrap();
    assert!(plot("ycsb-a-rate.csv").contains("apart\nmemory,0.1,"));
    for name in [
        "ycsb-a-rate.svg",
        "readproportion=0.1/ycsb-a-100-1-latency.svg",
    ] {
        assert!(
            plot(name).contains("Warning: -p: the property &quot;colour"),
            "{name}"
        );
    }
    succeed(
        folder,
        &format!("{line} --vary distribution=uniform,zipfian --bare-plots"),
    );
    let bare = plot("ycsb-a-rate.svg");
    assert!(bare.contains("operations per second"));
    for text in ["ycsb-a by", "100 keys", "Warning"] {
        assert!(!bare.contains(text), "{text}");
    }
    assert!(plot("ycsb-a-rate.csv").contains("\nmemory,zipfian,"));
}

#[test]
fn invalid_properties_and_vary_flags_are_rejected_before_any_measurement() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("bad"), format!("{WORKLOAD}skew=high")).unwrap();
    for (flags, message) in [
        ("-P bad", "line 9: skew is \"high\""),
        ("-P .", "no regular file"),
        ("-p keylength=4", "keylength of at least 6"),
        ("--op get -p readproportion=0", "all proportions"),
        ("--vary skew=1,9", "from 0 to 3"),
        ("--keys 9 --vary recordcount=1,2", "has no effect"),
        ("--op put --vary skew=1,2", "has no effect"),
        ("-p seed=1 --vary rounds=1,2", "cannot be used with"),
        ("--vary skwe=1,2", "name a flag"),
        ("--vary rocksdb:a=1,2", "name rocksdb among"),
        ("btree:pace=3", "the settings of btree are"),
        ("varve:gc_pace=0", "from 1 to 1000"),
    ] {
        let output = bench(folder.path(), &format!("engines memory {flags}"))
            .output()
            .unwrap();
        assert!(!output.status.success() && output.stdout.is_empty());
        assert!(text(&output).contains(message), "{}", text(&output));
    }
}

#[test]
#[ignore = "needs RocksDB"]
fn rocksdb_uses_an_options_file_but_ignores_the_directories_that_it_names() {
    if !has_rocksdb() {
        return varve_testing::skip::missing("RocksDB");
    }
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let options = "\u{feff}[Version]\r\n rocksdb_version=7.8.3\r\n options_file_version=1.1\r\n[DBOptions]\r\n\
        wal_dir=other\r\n[CFOptions \"default\"]\r\n compression=kXpressCompression\r\n";
    std::fs::write(folder.join("OPTIONS"), options).unwrap();
    std::fs::write(folder.join("BAD"), format!("{options}words")).unwrap();
    for engine in ["rocksdb", "varve-rocksdb"] {
        let line =
            |settings| format!("{ENGINES} --keys 100 -p operationcount=100 {engine}:{settings}");
        assert!(fail(folder, &line("options_file=OPTIONS")).contains("Xpress"));
        assert!(fail(folder, &line("options_file=BAD")).contains("line 8"));
        assert!(fail(folder, &line("write_bufer_size=1M")).contains("write_bufer_size"));
        assert!(fail(folder, &line("write_buffer_size=1.5G")).contains("whole number"));
        let unusual = "prefix_extractor=rocksdb.CappedPrefix.19,memtable_prefix_bloom_size_ratio=0.1,\
            disable_auto_compactions=true,level0_file_num_compaction_trigger=1 --op ycsb-e,put,range";
        succeed(folder, &line(unusual));
        let printed = succeed(
            folder,
            &line("options_file=OPTIONS:compression=kNoCompression"),
        );
        assert!(
            printed.contains("OPTIONS has the hash") && printed.contains(": RocksDB "),
            "{printed}"
        );
        assert!(!folder.join("other").exists());
    }
}

#[test]
fn vary_runs_the_program_of_each_build_and_each_reports_its_page_size() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let line = "engines btree --op put --keys 100 --duration 10ms --repeats 1 --touch-mib 0 --json all.json \
        --vary build=old,new";
    for build in ["old", "new"] {
        let refusal = text(&bench(folder, line).output().unwrap());
        assert!(
            refusal.contains(&format!("{build}/varve-bench does not exist")),
            "{refusal}"
        );
        let program = folder.join(build).join("varve-bench");
        std::fs::create_dir(folder.join(build)).unwrap();
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_varve-bench"), program).unwrap();
    }
    let printed = succeed(folder, line);
    let kib = varve_engine::btree::page::PAGE_BYTES >> 10;
    assert!(
        printed.contains(&format!("pages of {kib} KiB")),
        "{printed}"
    );
    let result = &read(&folder.join("all.json"))["results"][1];
    assert_eq!(result["point"]["build"], "new");
    assert_eq!(result["trials"][0]["outcome"]["engine"]["page_kib"], kib);

    std::fs::remove_file(folder.join("new/varve-bench")).unwrap();
    std::os::unix::fs::symlink("/bin/false", folder.join("new/varve-bench")).unwrap();
    let printed = fail(folder, line);
    assert!(printed.contains("build=new: exit status: 1"), "{printed}");
}
