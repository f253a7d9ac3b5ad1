//! A program to package: its architecture, and the libraries that it needs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use object::Endianness;
use object::elf::{DT_NEEDED, EM_AARCH64, EM_X86_64, FileHeader64};
use object::read::elf::{FileHeader, ProgramHeader, SectionTable};

use crate::architecture::Architecture;
use crate::error::Result;

type Header = FileHeader64<Endianness>;

/// A program or a shared library, without its debug information.
pub(crate) struct Program {
    pub(crate) bytes: Vec<u8>,
    pub(crate) architecture: Architecture,
    /// Shared libraries, each with a version of its symbols: `("libc.so.6", "GLIBC_2.34")`.
    pub(crate) needs: Vec<(String, String)>,
    /// The names of all shared libraries that the program is linked with.
    pub(crate) libraries: Vec<String>,
    /// The path of the dynamic loader. A static program has none.
    pub(crate) loader: Option<PathBuf>,
}

impl Program {
    pub(crate) fn read(path: &Path) -> Result<Self> {
        Self::try_read(path).map_err(|error| format!("{}: {error}", path.display()).into())
    }

    fn try_read(path: &Path) -> Result<Self> {
        let whole = fs::read(path)?;
        let data = &*whole;
        let header = Header::parse(data)?;
        let endian = header.endian()?;
        let architecture = match header.e_machine(endian) {
            EM_X86_64 => Architecture::Amd64,
            EM_AARCH64 => Architecture::Arm64,
            machine => return Err(format!("unknown machine {machine:?}").into()),
        };
        let mut loader = None;
        for segment in header.program_headers(endian, data)? {
            if let Some(path) = segment.interpreter(endian, data)? {
                loader = Some(text(path)?.into());
            }
        }
        let sections = header.sections(endian, data)?;
        let needs = symbol_versions(&sections, endian, data)?;
        let libraries = linked_libraries(&sections, endian, data)?;
        let bytes = match sections.section_by_name(endian, b".debug_info") {
            Some(_) => strip(path)?,
            None => whole,
        };
        Ok(Self {
            bytes,
            architecture,
            needs,
            libraries,
            loader,
        })
    }

    /// Returns the oldest release of glibc that has all symbols that the program needs, such as
    /// `[2, 17]`.
    pub(crate) fn glibc(&self) -> Option<Vec<u32>> {
        let versions = self.needs.iter().map(|(_, version)| version);
        versions
            .filter_map(|version| version.strip_prefix("GLIBC_"))
            .map(|version| version.split('.').flat_map(str::parse).collect())
            .max()
    }
}

fn text(bytes: &[u8]) -> Result<String> {
    Ok(String::from_utf8(bytes.to_vec())?)
}

fn symbol_versions(
    sections: &SectionTable<'_, Header>,
    endian: Endianness,
    data: &[u8],
) -> Result<Vec<(String, String)>> {
    let mut needs = Vec::new();
    if let Some((mut libraries, strings)) = sections.gnu_verneed(endian, data)? {
        let strings = sections.strings(endian, data, strings)?;
        while let Some((library, mut versions)) = libraries.next()? {
            let library = text(library.file(endian, strings)?)?;
            while let Some(version) = versions.next()? {
                needs.push((library.clone(), text(version.name(endian, strings)?)?));
            }
        }
    }
    Ok(needs)
}

fn linked_libraries(
    sections: &SectionTable<'_, Header>,
    endian: Endianness,
    data: &[u8],
) -> Result<Vec<String>> {
    let table = sections.dynamic_table(endian, data)?;
    let needed = table.iter().filter(|entry| entry.tag == DT_NEEDED);
    needed.map(|entry| text(table.string(entry)?)).collect()
}

/// Returns the program without debug information. Function names stay, for the stack traces of
/// panics. Rust's own `objcopy` reads the programs of every architecture, unlike the system's.
fn strip(path: &Path) -> Result<Vec<u8>> {
    let folder = tempfile::tempdir()?;
    let stripped = folder.path().join("stripped");
    let print = |name| output(Command::new("rustc").args(["--print", name]));
    let own = Path::new(print("target-libdir")?.trim()).with_file_name("bin/rust-objcopy");
    let mut objcopy = Command::new(if own.exists() { own } else { "objcopy".into() });
    objcopy.env(
        "LD_LIBRARY_PATH",
        Path::new(print("sysroot")?.trim()).join("lib"),
    );
    output(objcopy.arg("--strip-debug").args([path, &stripped]))?;
    Ok(fs::read(stripped)?)
}

/// Runs a program and returns its output.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let output = command
        .output()
        .map_err(|error| format!("{program}: {error}"))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{program}: {}: {}", output.status, errors.trim()).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
