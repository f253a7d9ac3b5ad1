//! Rust declarations for `c/varve_engine.h`. That header documents the rules for using them.

use std::ffi::{c_char, c_int, c_void};

pub(super) const SYMBOL: &str = "varve_engine";
pub(super) const VERSION: u32 = 2;
pub(super) const MAX_KEY_BYTES: usize = 2048;

/// A database, a view, or the context of a visitor.
pub(super) type Handle = *mut c_void;

#[repr(C)]
#[derive(Clone, Copy)]
pub(super) struct Bytes {
    pub(super) data: *const u8,
    pub(super) length: usize,
}

impl From<&[u8]> for Bytes {
    fn from(bytes: &[u8]) -> Self {
        Self {
            data: bytes.as_ptr(),
            length: bytes.len(),
        }
    }
}

#[repr(C)]
pub(super) struct Change {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    pub(super) is_removal: bool,
}

#[repr(C)]
pub(super) struct Setting {
    pub(super) name: *const c_char,
    pub(super) value: *const c_char,
}

pub(super) type ErrorText = [u8; 512];
pub(super) type Visit = unsafe extern "C" fn(Handle, Bytes, Bytes) -> bool;

type Failure = *mut ErrorText;
pub(super) type TakeView = unsafe extern "C" fn(Handle, *mut Handle, Failure) -> c_int;
type OpenWithSettings =
    unsafe extern "C" fn(*const c_char, *const Setting, usize, *mut Handle, Failure) -> c_int;
type Get = unsafe extern "C" fn(Handle, Handle, Bytes, Visit, Handle, Failure) -> c_int;
type Scan =
    unsafe extern "C" fn(Handle, Handle, Bytes, Bytes, bool, Visit, Handle, Failure) -> c_int;

/// The function table of a library.
#[repr(C)]
pub(super) struct Methods {
    version: u32,
    pub(super) name: *const c_char,
    pub(super) open: Option<unsafe extern "C" fn(*const c_char, *mut Handle, Failure) -> c_int>,
    pub(super) close: Option<unsafe extern "C" fn(Handle)>,
    pub(super) write: Option<unsafe extern "C" fn(Handle, *const Change, usize, Failure) -> c_int>,
    pub(super) sync: Option<unsafe extern "C" fn(Handle, Failure) -> c_int>,
    pub(super) view: Option<TakeView>,
    pub(super) release: Option<unsafe extern "C" fn(Handle, Handle)>,
    pub(super) get: Option<Get>,
    pub(super) scan: Option<Scan>,
    pub(super) used_bytes: Option<unsafe extern "C" fn(Handle) -> u64>,
    pub(super) count: Option<unsafe extern "C" fn(Handle, Handle) -> u64>,
    pub(super) scrub_view: Option<TakeView>,
    pub(super) open_with_settings: Option<OpenWithSettings>,
}

// SAFETY: the fields are constant, and the header lets any thread call the functions.
unsafe impl Sync for Methods {}

impl Methods {
    /// Returns the name of the first field that must not be null, but is.
    pub(super) fn first_missing(&self) -> Option<&'static str> {
        let fields = [
            ("name", self.name.is_null()),
            ("open", self.open.is_none()),
            ("close", self.close.is_none()),
            ("write", self.write.is_none()),
            ("sync", self.sync.is_none()),
            ("view", self.view.is_none()),
            ("release", self.release.is_none()),
            ("get", self.get.is_none()),
            ("scan", self.scan.is_none()),
        ];
        let missing = fields.into_iter().find(|(_, is_null)| *is_null);
        missing.map(|(name, _)| name)
    }
}
