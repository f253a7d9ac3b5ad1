//! Engines in shared libraries, written in C or C++ against `c/varve_engine.h`.
//!
//! This module loads a library and checks that it is compatible. The module `database` makes the
//! calls into the library.

// Loading a library runs its code. The user has named it, and so trusts it like the program.
#![allow(unsafe_code)]

mod database;
mod header;

use std::ffi::CStr;
use std::path::Path;
use std::sync::Arc;

use self::database::LibraryDatabase;
use self::header::{Methods, SYMBOL, VERSION};
use super::Wrapped;
use crate::backend::{Backend, BackendError, Result, Settings};

/// Maximum key length in bytes for a storage engine that is loaded from a shared library.
pub const MAX_KEY_BYTES: usize = Wrapped::<LibraryDatabase>::MAX_KEY_BYTES;

/// Returns whether the name of an engine is the path of a library.
pub fn is_path(name: &str) -> bool {
    let (name, _) = Settings::split(name);
    name.contains('/') || name.ends_with(".so")
}

/// Why a loaded library is incompatible with `varve_engine.h`.
#[derive(Debug, thiserror::Error)]
enum InterfaceError {
    #[error("it has no `{SYMBOL}`; define it as varve_engine.h declares it")]
    NoSymbol,
    #[error(
        "it has version {version} of the interface, and this program has {VERSION}; build \
         it with this program's varve_engine.h"
    )]
    Version { version: u32 },
    #[error("`{SYMBOL}.{field}` is NULL; set it")]
    NullField { field: &'static str },
    #[error("its name is {name:?}; choose 1 to 16 lower-case letters and digits")]
    InvalidName { name: &'static CStr },
}

/// A loaded library. It is never unloaded, because its threads may outlive its databases.
#[derive(Clone, Copy)]
pub(super) struct Library {
    pub(super) name: &'static str,
    methods: &'static Methods,
}

impl Library {
    /// Loads the library at `path`. Fails if it is missing or is incompatible with
    /// `varve_engine.h`.
    pub(super) fn load(path: &Path) -> Result<Self> {
        let unfit = |what| BackendError::Library {
            path: path.to_owned(),
            what,
        };
        let methods = methods_in(path).map_err(unfit)?;
        // SAFETY: the header declares the symbol's type.
        unsafe { Self::of(methods) }.map_err(|error| unfit(error.to_string()))
    }

    /// Checks the methods of a library.
    ///
    /// # Safety
    /// `methods` points to a constant function table with the layout of some version of the header,
    /// in a library that stays loaded.
    unsafe fn of(methods: *const Methods) -> std::result::Result<Self, InterfaceError> {
        // SAFETY: every version of the struct begins with its version number.
        let version = unsafe { methods.cast::<u32>().read() };
        if version != VERSION {
            return Err(InterfaceError::Version { version });
        }
        // SAFETY: the library declares the version whose table has this layout.
        let methods = unsafe { &*methods };
        if let Some(field) = methods.first_missing() {
            return Err(InterfaceError::NullField { field });
        }
        // SAFETY: the name is not null, and so a constant C string.
        let name = unsafe { CStr::from_ptr(methods.name) };
        let is_valid = |name: &&str| {
            let is_allowed = |it: u8| it.is_ascii_lowercase() || it.is_ascii_digit();
            (1..=16).contains(&name.len()) && name.bytes().all(is_allowed)
        };
        match name.to_str().ok().filter(is_valid) {
            Some(name) => Ok(Self { name, methods }),
            None => Err(InterfaceError::InvalidName { name }),
        }
    }

    /// Returns whether both libraries were loaded from the same file.
    pub(super) fn is(self, other: Self) -> bool {
        std::ptr::eq(self.methods, other.methods)
    }

    pub(super) fn takes_settings(self) -> bool {
        self.methods.open_with_settings.is_some()
    }

    /// Opens the store in the directory `path`, or creates it.
    pub(super) fn open(self, path: &Path, settings: &Settings) -> Result<Arc<dyn Backend>> {
        let open = |folder: &Path| LibraryDatabase::open_with(self, folder, settings);
        Ok(Arc::new(Wrapped::open_with(self.name, path, open)?))
    }
}

/// Loads the library at `path`, and returns the address of its methods, or what is wrong.
#[cfg(feature = "libraries")]
fn methods_in(path: &Path) -> std::result::Result<*const Methods, String> {
    // A file name without a directory would be looked up in the system's library path.
    let file = path.canonicalize();
    let file = file.map_err(|error| format!("{error}; check the path"))?;
    // SAFETY: see the head of this file.
    let library = unsafe { libloading::os::unix::Library::open(Some(file), libc::RTLD_NOW) };
    let library = library.map_err(|error| {
        // The loader's own message is the source of the error.
        let cause = std::error::Error::source(&error).unwrap_or(&error);
        format!(
            "{cause}; build it for this machine with `cc -shared -fPIC`, and with its libraries"
        )
    })?;
    // SAFETY: only the address is taken.
    let symbol = unsafe { library.get::<*const Methods>(SYMBOL.as_bytes()) };
    let methods = symbol.ok().map(|it| *it).filter(|it| !it.is_null());
    std::mem::forget(library);
    methods.ok_or_else(|| InterfaceError::NoSymbol.to_string())
}

#[cfg(not(feature = "libraries"))]
fn methods_in(_path: &Path) -> std::result::Result<*const Methods, String> {
    Err(
        "this program cannot load engines; build varve-engine with the feature `libraries`"
            .to_owned(),
    )
}
