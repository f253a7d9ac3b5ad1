//! Finds the shared libraries for the container image on this machine, also those of a foreign architecture.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::architecture::Architecture;
use crate::error::Result;
use crate::program::Program;

/// Libraries that old versions of glibc load to resolve host names.
const RESOLVERS: [&str; 2] = ["libnss_dns.so.2", "libnss_files.so.2"];

/// A folder with glibc.
struct Folder {
    architecture: Architecture,
    on_this_machine: PathBuf,
    /// The libraries' folder in the image. It is one that this glibc's dynamic loader searches.
    in_image: PathBuf,
}

impl Folder {
    /// Finds the folder with glibc for `architecture`. Searches the library folders of Debian,
    /// Fedora, Arch Linux and Debian's cross-compiler packages.
    fn find(architecture: Architecture) -> Result<Self> {
        let debian = format!("/lib/{}-linux-gnu", architecture.machine());
        let cross = format!("{}/lib", architecture.cross_root());
        let places = [
            (&*debian, &*debian),
            ("/lib64", "/lib64"),
            ("/usr/lib", "/usr/lib"),
            (&*cross, "/lib"),
        ];
        let mut folders = places.into_iter().map(|(here, in_image)| Self {
            architecture,
            on_this_machine: here.into(),
            in_image: in_image.into(),
        });
        let name = architecture.debian();
        let advice = format!("in Debian, install libc6-{name}-cross");
        let folder = folders.find(|folder| folder.read("libc.so.6").is_ok());
        Ok(folder.ok_or(format!("the image needs a glibc for {name}: {advice}"))?)
    }

    fn read(&self, name: &str) -> Result<Program> {
        let path = self.on_this_machine.join(name);
        let library = Program::read(&path)?;
        if library.architecture != self.architecture {
            let wanted = self.architecture.debian();
            return Err(format!("{} is not for {wanted}", path.display()).into());
        }
        Ok(library)
    }
}

/// Returns the dynamic loader and all libraries that `programs` need, by their absolute paths in
/// the image.
pub(crate) fn collect(
    architecture: Architecture,
    programs: &[&Program],
) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let loaders: BTreeSet<&Path> = programs
        .iter()
        .flat_map(|it| it.loader.as_deref())
        .collect();
    let mut files = BTreeMap::new();
    if loaders.is_empty() {
        return Ok(files);
    }
    let folder = Folder::find(architecture)?;
    let mut found = BTreeSet::new();
    for loader in loaders {
        let name = loader.file_name().unwrap_or_default().to_string_lossy();
        files.insert(loader.to_owned(), folder.read(&name)?.bytes);
        found.insert(name.into_owned());
    }
    let resolvers = RESOLVERS.map(String::from).into_iter();
    let mut wanted = Vec::from_iter(resolvers.filter(|name| folder.read(name).is_ok()));
    wanted.extend(programs.iter().flat_map(|it| it.libraries.clone()));
    while let Some(name) = wanted.pop() {
        if found.insert(name.clone()) {
            let library = folder.read(&name)?;
            wanted.extend(library.libraries);
            files.insert(folder.in_image.join(name), library.bytes);
        }
    }
    Ok(files)
}
