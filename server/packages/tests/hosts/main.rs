//! Follows the manual on hosts with the Debian package and real systemd.

mod bundles;
mod moving;
mod network;
mod package;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use varve_testing::{programs, skip};

use crate::network::Network;

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in:\n{text}");
}

/// Returns the command that runs `script` on the first host. The script must have no single quote.
fn on_host(script: &str) -> String {
    format!("ssh 10.0.0.1 'set -e; {script}'")
}

/// Returns the blocks of commands below a heading of the manual, without those that show output.
#[track_caller]
fn commands<const COUNT: usize>((page, heading): (&str, &str)) -> [String; COUNT] {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    let text = fs::read_to_string(folder.join(page)).unwrap();
    let (_, rest) = text.split_once(&format!("# {heading}\n")).unwrap();
    let blocks = rest.split("\n#").next().unwrap().split("```sh\n").skip(1);
    let scripts = blocks.map(|block| block.split_once("```").unwrap().0.to_owned());
    Vec::from_iter(scripts).try_into().unwrap()
}

/// Boots `count` hosts. The operator's folder has the package and `varve-etcd`.
fn network(count: u8) -> Option<Network> {
    static PACKAGE: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let folder = tempfile::tempdir().unwrap();
        let mut tool = Command::new(env!("CARGO_BIN_EXE_varve-package"));
        tool.args(["deb", "--binaries"]).arg(binaries());
        assert!(
            tool.arg("--output")
                .arg(folder.path())
                .status()
                .unwrap()
                .success()
        );
        let mut paths = fs::read_dir(&folder).unwrap().map(|it| it.unwrap().path());
        fs::read(
            paths
                .find(|it| it.extension().is_some_and(|it| it == "deb"))
                .unwrap(),
        )
        .unwrap()
    });
    let binaries = binaries();
    let mut network = Network::new(&binaries.join("varvectl"))?;
    if let Err(why) = network.boot(1) {
        skip::unsupported(&format!(
            "systemd does not start in a container: {}",
            why.trim()
        ));
        return None;
    }
    (2..=count).for_each(|number| network.boot(number).unwrap());
    fs::write(network.folder().join("varve_test.deb"), &*PACKAGE).unwrap();
    symlink(
        binaries.join("varve-etcd"),
        network.folder().join("varve-etcd"),
    )
    .unwrap();
    Some(network)
}

fn binaries() -> std::path::PathBuf {
    programs::build(&["varve", "varve-etcd", "varvectl"], &[])
}
