//! Runs libFuzzer on the target in `VARVE_FUZZ_TARGET`, after writing the target's seeds to the
//! folder in `VARVE_FUZZ_CORPUS`. If no target is given, lists all targets.
#![no_main]

use std::path::PathBuf;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use varve_fuzz::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("VARVE_FUZZ_TARGET").unwrap_or_default();
    let target = TARGETS.iter().find(|it| it.name == name);
    target.unwrap_or_else(|| {
        TARGETS.iter().for_each(|it| println!("{}", it.name));
        std::process::exit(i32::from(!name.is_empty()))
    })
});

fn write_seeds(target: &Target) {
    let Some(corpus) = std::env::var_os("VARVE_FUZZ_CORPUS").map(PathBuf::from) else {
        return;
    };
    for (number, seed) in (target.seeds)().iter().enumerate() {
        std::fs::write(corpus.join(format!("seed-{number}")), seed)
            .expect("a folder for the corpus");
    }
}

fuzz_target!(init: write_seeds(&TARGET), |data: &[u8]| {
    (TARGET.run)(data);
});
