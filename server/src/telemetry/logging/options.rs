//! The settings of the diagnostic log.

use std::fmt;
use std::path::PathBuf;

use serde::Deserialize;

use crate::telemetry::rotation::{Dated, Older, Rotation};

/// `--log-level`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogLevel {
    /// Details for developers.
    Debug,
    /// Normal operation.
    #[default]
    Info,
    /// Problems that an operator should look at.
    Warn,
    /// Failures.
    Error,
}

/// The settings of the diagnostic log.
#[derive(Debug, Clone, Default)]
pub struct LogOptions {
    /// The destinations of the log: stderr, stdout, the systemd journal or files (`--log-outputs`).
    pub outputs: Vec<Output>,
    /// Whether log lines are written as JSON (`--log-format json`).
    pub is_json: bool,
    /// Whether the log file is rotated when it is full (`--enable-log-rotation`).
    pub rotates: bool,
    /// The size limit of the log file, and the retention of rotated files (`--log-rotation-config-json`).
    pub rotation: RotationOptions,
}

/// A destination of the diagnostic log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Output {
    Stderr,
    Stdout,
    Journal,
    File(PathBuf),
}

impl fmt::Display for Output {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stderr => formatter.write_str("stderr"),
            Self::Stdout => formatter.write_str("stdout"),
            Self::Journal => formatter.write_str("the journal of systemd"),
            Self::File(path) => path.display().fmt(formatter),
        }
    }
}

/// Why the settings of the log cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogOptionError {
    #[error("name an output, such as stderr")]
    NoOutput,
    #[error(transparent)]
    RotationJson(serde_json::Error),
    #[error("--enable-log-rotation needs exactly one file in --log-outputs")]
    RotationNeedsFile,
}

impl Output {
    /// Parses a comma-separated list. Duplicate outputs are dropped.
    pub(crate) fn parse_list(text: &str) -> Result<Vec<Self>, LogOptionError> {
        let mut outputs = Vec::new();
        for name in text
            .split(',')
            .map(str::trim)
            .filter(|name| !name.is_empty())
        {
            let output = match name {
                "default" | "stderr" => Self::Stderr,
                "stdout" => Self::Stdout,
                "systemd/journal" => Self::Journal,
                path => Self::File(path.into()),
            };
            if !outputs.contains(&output) {
                outputs.push(output);
            }
        }
        if outputs.is_empty() {
            return Err(LogOptionError::NoOutput);
        }
        Ok(outputs)
    }
}

/// When the log file is rotated and which rotated files are kept, as in etcd.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
#[allow(missing_docs)]
pub struct RotationOptions {
    /// Size in MiB at which the log file is rotated. 0 means 100.
    pub maxsize: u32,
    /// Number of days for which rotated files are kept. 0 means forever.
    pub maxage: u32,
    /// Number of rotated files to keep. 0 means all.
    pub maxbackups: u32,
    pub localtime: bool,
    pub compress: bool,
}

impl RotationOptions {
    pub(crate) fn parse(text: &str) -> Result<Self, LogOptionError> {
        serde_json::from_str(text).map_err(LogOptionError::RotationJson)
    }
}

impl LogOptions {
    /// Checks the settings against each other.
    pub(crate) fn check(&self) -> Result<(), LogOptionError> {
        match &self.outputs[..] {
            [Output::File(_)] => Ok(()),
            _ if self.rotates => Err(LogOptionError::RotationNeedsFile),
            _ => Ok(()),
        }
    }

    /// Returns how the log's file is rotated.
    pub(super) fn rotation(&self) -> Rotation {
        let options = &self.rotation;
        let size = match options.maxsize {
            0 => 100,
            size => size,
        };
        Rotation {
            file_bytes: if self.rotates {
                u64::from(size) << 20
            } else {
                u64::MAX
            },
            // Only the owner may read the log, because lines about slow requests contain keys.
            mode: 0o600,
            older: Older::Dated(Dated {
                max_files: options.maxbackups as usize,
                max_days: options.maxage,
                local_time: options.localtime,
                compress: options.compress,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::telemetry::rotation::RotatingFile;

    #[test]
    fn a_new_diagnostic_log_file_is_readable_only_by_its_owner() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node.log");
        let options = LogOptions::default();
        let mode = || path.metadata().unwrap().permissions().mode() & 0o777;
        RotatingFile::open(&path, options.rotation()).unwrap();
        assert_eq!(mode(), 0o600);
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o640)).unwrap();
        RotatingFile::open(&path, options.rotation()).unwrap();
        assert_eq!(mode(), 0o640, "chosen by the owner");
    }

    #[test]
    fn log_rotation_is_rejected_unless_the_only_log_output_is_one_file() {
        let mut options = LogOptions {
            rotates: true,
            rotation: RotationOptions::parse("{\"maxsize\": 1, \"compress\": true}").unwrap(),
            ..LogOptions::default()
        };
        for (outputs, is_fine) in [
            ("default,stderr", false),
            ("/a.log", true),
            ("/a.log,/a.log", true),
            ("/a.log,stderr", false),
        ] {
            options.outputs = Output::parse_list(outputs).unwrap();
            assert_eq!(options.check().is_ok(), is_fine, "{outputs}");
        }
        assert_eq!(options.rotation().file_bytes, 1 << 20);
        assert!(Output::parse_list(" ,").is_err());
        assert!(RotationOptions::parse("{\"maxsize\": -1}").is_err());
    }
}
