//! The processor architectures that have packages.

use std::env;
use std::path::Path;
use std::process::Command;

use clap::ValueEnum;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Architecture {
    /// x86-64.
    #[value(alias = "x86_64")]
    Amd64,
    /// 64-bit ARM, as on Graviton and Ampere.
    #[value(alias = "aarch64")]
    Arm64,
}

impl Architecture {
    /// Returns the architecture of this machine.
    pub(crate) fn native() -> Option<Self> {
        Self::from_str(env::consts::ARCH, false).ok()
    }

    pub(crate) fn is_native(self) -> bool {
        Self::native() == Some(self)
    }

    /// Returns the architecture's name in Debian and in container images.
    pub(crate) fn debian(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// Returns the architecture's name in `uname -m`, Fedora, Rust and qemu.
    pub(crate) fn machine(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    /// Returns the folder in which Debian's cross-compiler packages install the libraries of this
    /// architecture.
    pub(crate) fn cross_root(self) -> String {
        format!("/usr/{}-linux-gnu", self.machine())
    }

    /// Returns a command that runs a program of this architecture, under qemu-user if it is a foreign one.
    pub(crate) fn command(self, program: &Path) -> Command {
        if self.is_native() {
            return Command::new(program);
        }
        let mut qemu = Command::new(format!("qemu-{}", self.machine()));
        qemu.arg("-L").arg(self.cross_root()).arg(program);
        qemu
    }
}
