//! Engines in shared libraries. The tests of `varve-bench` run the conformance suite on them.

use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};

use varve_engine::backend::{self, Applied, Direction, Options, TreeId};
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::engines::registry;
use varve_testing::programs::c_engine;

const TEMPLATE: &str = include_str!("../../c/template.c");

#[test]
fn a_missing_or_incompatible_engine_library_is_rejected_with_a_remedy() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let changed = |name, old, new| {
        assert!(TEMPLATE.contains(old));
        c_engine(folder, name, &TEMPLATE.replace(old, new))
    };
    let first = changed("first", "\"template\"", "\"twin\"");
    for _ in 0..2 {
        assert_eq!(registry::load_library(&first).unwrap(), "twin");
    }
    assert_eq!(registry::default_name(), "btree");
    let unlinked = "int absent(void);\nint call(void) { return absent(); }";
    for (library, remedy) in [
        (folder.join("none.so"), "check the path"),
        (folder.join("first.c"), "cc -shared -fPIC"),
        (c_engine(folder, "unlinked", unlinked), "absent"),
        (c_engine(folder, "other", "int x;"), "no `varve_engine`"),
        (
            changed("older", "= VARVE_ENGINE_VERSION", "= 1"),
            "version 1 of the interface, and this program has 2; build it with",
        ),
        (
            changed("newer", "= VARVE_ENGINE_VERSION", "= 3"),
            "version 3",
        ),
        (
            changed("null", ".scan = scan", ".scan = 0 ? scan : 0"),
            "`varve_engine.scan` is NULL",
        ),
        (
            changed("path", "\"template\"", "\"../up\""),
            "lower-case letters",
        ),
        (
            changed("btree", "\"template\"", "\"btree\""),
            "another name",
        ),
        (
            changed("second", "\"template\"", "\"twin\""),
            "another name",
        ),
    ] {
        let library = library.to_str().unwrap();
        let error = registry::named(library).unwrap_err().to_string();
        assert!(error.contains(library) && error.contains(remedy), "{error}");
    }
}

#[test]
fn a_library_can_report_damage() {
    let folder = tempfile::tempdir().unwrap();
    let refusal =
        "size_t at = 0;\nif (count > 1) { strcpy(error->text, \"wrong sum\"); return EBADMSG; }\n";
    let text = TEMPLATE.replace("size_t at = 0;\n", refusal);
    let library = c_engine(
        folder.path(),
        "damaged",
        &text.replace("\"template\"", "\"damaged\""),
    );
    let name = registry::load_library(&library).unwrap();
    let store = backend::open(name, &PsyncDisk::new(), folder.path(), &Options::default()).unwrap();
    store.scrub_snapshot().unwrap();
    let mut batch = store.begin().unwrap();
    batch.put(TreeId(1), b"a", b"").unwrap();
    let error = batch.publish(Applied::default()).unwrap_err();
    assert!(
        error.is_damage() && error.to_string().contains("wrong sum"),
        "{error}"
    );
}

#[test]
fn errors_and_panics_propagate_across_the_c_library_boundary() {
    let folder = tempfile::tempdir().unwrap();
    let refusal =
        "size_t at = 0;\nif (count > 2) { strcpy(error->text, \"too many\"); return ENOSPC; }\n";
    let text = TEMPLATE.replace("size_t at = 0;\n", refusal);
    let library = c_engine(
        folder.path(),
        "tight",
        &text.replace("\"template\"", "\"tight\""),
    );
    let name = registry::load_library(&library).unwrap();
    let store = backend::open(name, &PsyncDisk::new(), folder.path(), &Options::default()).unwrap();
    let put = |keys: &[&str]| {
        let mut batch = store.begin()?;
        for key in keys {
            batch.put(TreeId(1), key.as_bytes(), b"")?;
        }
        batch.publish(Applied::default())
    };
    let error = put(&["a", "b"]).unwrap_err();
    assert!(error.is_no_space() && error.to_string().contains("too many"));
    put(&["a"]).unwrap();

    let state = store.snapshot().unwrap();
    let all = (Bound::Unbounded, Bound::Unbounded);
    let scan = || {
        state.scan(TreeId(1), all, Direction::Forward, &mut |_, _| {
            panic!("in a visitor")
        })
    };
    assert!(catch_unwind(AssertUnwindSafe(scan)).is_err());
    assert_eq!(store.check().unwrap().entries, 1);
}
