//! Running `varvectl`, which is another package's program.

use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

/// Storage engines that this build has, and that `varvectl` needs as well.
const ENGINES: [(&str, bool); 3] = [
    ("varvectl/lmdb", cfg!(feature = "lmdb")),
    ("varvectl/redb", cfg!(feature = "redb")),
    ("varvectl/fjall", cfg!(feature = "fjall")),
];

/// Returns a command that runs `varvectl`, which is brought up to date first. The variable
/// `VARVECTL` can name a program to use instead.
pub fn varvectl() -> Command {
    static PATH: LazyLock<PathBuf> = LazyLock::new(|| {
        if let Some(path) = std::env::var_os("VARVECTL") {
            return path.into();
        }
        let engines = ENGINES.iter().filter(|(_, is_on)| *is_on);
        let features: Vec<_> = engines.map(|(feature, _)| *feature).collect();
        varve_testing::programs::build(&["varvectl"], &features).join("varvectl")
    });
    Command::new(&*PATH)
}

/// Runs `varvectl`. Returns standard output, standard error and exit code.
pub fn run_varvectl(arguments: &[&str]) -> (String, String, Option<i32>) {
    let output = varvectl().args(arguments).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (
        text(output.stdout),
        text(output.stderr),
        output.status.code(),
    )
}
