//! The name under which the program was started: `varve` or `etcd`.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether this process serves etcd's gRPC API, as the `varve-etcd` binary does and `varve` does not.
pub(crate) static SERVES_GRPC: AtomicBool = AtomicBool::new(false);

/// The name under which the program was started. Packages install a link called `etcd`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Called {
    /// `varve`, or any other name than `etcd`.
    #[default]
    Varve,
    /// `etcd`: names, defaults and exit behaviour follow etcd.
    Etcd,
}

impl Called {
    /// Determines the name from the first argument of the process, which is the path of the
    /// program.
    pub fn by(program: Option<&OsStr>) -> Self {
        match program.map(Path::new).and_then(Path::file_name) {
            Some(name) if name == "etcd" => Self::Etcd,
            _ => Self::Varve,
        }
    }

    /// Returns the program's name for messages.
    pub(crate) fn program(self) -> &'static str {
        match self {
            Self::Varve if SERVES_GRPC.load(Ordering::Relaxed) => "varve-etcd",
            _ => self.name(),
        }
    }

    /// Returns two sentences for the help text that explain how `varve` and `varve-etcd` differ.
    pub(crate) fn kind() -> &'static str {
        if SERVES_GRPC.load(Ordering::Relaxed) {
            "This is varve-etcd, which serves etcd's gRPC API too. varve is the same node without it."
        } else {
            "This is varve, which has no gRPC. For etcdctl, Kubernetes and etcd's clients, run varve-etcd."
        }
    }

    /// Returns the program name from which the defaults of settings are derived.
    pub fn name(self) -> &'static str {
        match self {
            Self::Varve => "varve",
            Self::Etcd => "etcd",
        }
    }

    /// Returns the default of `--data-dir`.
    pub(super) fn data_dir(self, member: &str) -> PathBuf {
        format!("{member}.{}", self.name()).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_mode_is_selected_by_the_programs_file_name_and_not_by_its_directory() {
        for (program, called) in [
            ("etcd", Called::Etcd),
            ("/usr/bin/etcd", Called::Etcd),
            ("/opt/etcd/varve", Called::Varve),
            ("", Called::Varve),
        ] {
            assert_eq!(Called::by(Some(OsStr::new(program))), called, "{program}");
        }
        assert_eq!(Called::by(None), Called::Varve);
    }
}
