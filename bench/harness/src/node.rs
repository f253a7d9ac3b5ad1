//! The process of a node. The tests of the server include this file, so it uses only `std`.

use std::ffi::OsStr;
use std::process::{Child, Command};

/// A running node. Dropping it kills the process and waits for it to exit.
#[derive(Debug)]
pub struct NodeProcess(pub Child);

impl NodeProcess {
    /// Returns a command that does not inherit the environment variables that configure a node.
    pub fn command(program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        for name in Self::variables() {
            command.env_remove(name);
        }
        command
    }

    /// Returns the names of this process's environment variables that would configure a node.
    pub fn variables() -> impl Iterator<Item = String> {
        let names = std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());
        names.filter(|name| name.starts_with("VARVE_") || name.starts_with("ETCD_"))
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
