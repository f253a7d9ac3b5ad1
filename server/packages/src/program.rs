//! A program to package: its machine, and the libraries that it needs.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use object::Endianness;
use object::elf::{EM_AARCH64, EM_X86_64, FileHeader64};
use object::read::elf::{FileHeader, ProgramHeader};

use crate::error::Result;

/// The names of a processor architecture.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Architecture {
    /// The architecture's name in Debian and in container images.
    pub(crate) debian: &'static str,
    /// The architecture's name in Fedora.
    pub(crate) fedora: &'static str,
}

/// A program without its debug information.
pub(crate) struct Program {
    pub(crate) bytes: Vec<u8>,
    pub(crate) machine: Architecture,
    /// Shared libraries, each with a version of its symbols: `("libc.so.6", "GLIBC_2.34")`.
    pub(crate) needs: Vec<(String, String)>,
    /// The files of the needed shared libraries on this machine, and the dynamic loader.
    pub(crate) libraries: Vec<PathBuf>,
}

impl Program {
    /// Reads the program at `path`.
    pub(crate) fn read(path: &Path) -> Result<Self> {
        Self::try_read(path).map_err(|error| format!("{}: {error}", path.display()).into())
    }

    fn try_read(path: &Path) -> Result<Self> {
        let whole = fs::read(path)?;
        let data = &*whole;
        let header = FileHeader64::<Endianness>::parse(data)?;
        let endian = header.endian()?;
        let (debian, fedora) = match header.e_machine(endian) {
            EM_X86_64 => ("amd64", "x86_64"),
            EM_AARCH64 => ("arm64", "aarch64"),
            machine => return Err(format!("unknown machine {machine:?}").into()),
        };
        let mut needs = Vec::new();
        let sections = header.sections(endian, data)?;
        if let Some((mut libraries, strings)) = sections.gnu_verneed(endian, data)? {
            let strings = sections.strings(endian, data, strings)?;
            while let Some((library, mut versions)) = libraries.next()? {
                let library = String::from_utf8(library.file(endian, strings)?.to_vec())?;
                while let Some(version) = versions.next()? {
                    let version = String::from_utf8(version.name(endian, strings)?.to_vec())?;
                    needs.push((library.clone(), version));
                }
            }
        }
        let mut libraries = Vec::new();
        for segment in header.program_headers(endian, data)? {
            if let Some(loader) = segment.interpreter(endian, data)? {
                libraries = list_libraries(Path::new(std::str::from_utf8(loader)?), path)?;
            }
        }
        Ok(Self {
            bytes: strip(path)?,
            machine: Architecture { debian, fedora },
            needs,
            libraries,
        })
    }
}

/// Returns the program without debug information. `strip` comes with the linker that Rust uses.
/// Function names stay, for the stack traces of panics.
fn strip(path: &Path) -> Result<Vec<u8>> {
    let folder = tempfile::tempdir()?;
    let stripped = folder.path().join("stripped");
    let arguments = [
        "--strip-debug".as_ref(),
        "-o".as_ref(),
        stripped.as_os_str(),
    ];
    let arguments = [&arguments[..], &[path.as_os_str()]].concat();
    output(Path::new("strip"), &arguments)?;
    Ok(fs::read(stripped)?)
}

/// Asks the dynamic loader which files it would load for a program.
fn list_libraries(loader: &Path, program: &Path) -> Result<Vec<PathBuf>> {
    let program = program.canonicalize()?;
    let list = output(loader, &[OsStr::new("--list"), program.as_os_str()])?;
    // As in: libm.so.6 => /lib/x86_64-linux-gnu/libm.so.6 (0x00007f4e54a5f000)
    let words = list.split_whitespace();
    let mut files: Vec<_> = words.filter(|word| word.starts_with('/')).collect();
    files.extend(loader.to_str());
    files.sort_unstable();
    files.dedup();
    Ok(files.into_iter().map(PathBuf::from).collect())
}

/// Runs a program and returns its output.
pub(crate) fn output(program: &Path, arguments: &[&OsStr]) -> Result<String> {
    let failed = |why: String| format!("{}: {why}", program.display());
    let output = Command::new(program)
        .args(arguments)
        .output()
        .map_err(|error| failed(error.to_string()))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(failed(format!("{}: {}", output.status, errors.trim())).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
