//! An adapter that exposes the database of a C library as a [`Database`].
//!
//! Each call into the library is unsafe. All rely on the same facts: the library keeps the rules of the
//! header, and [`Wrapped`](crate::engines::Wrapped) drops all views before their database.

use std::any::Any;
use std::borrow::Cow;
use std::ffi::{CString, c_int};
use std::io;
use std::ops::{Bound, ControlFlow};
use std::os::unix::ffi::OsStrExt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::ptr::null_mut;

use super::Library;
use super::header::{
    Bytes, Change, ErrorText, Handle, MAX_KEY_BYTES, Methods, Setting, TakeView, Visit,
};
use crate::backend::{Bounds, Direction, Settings, Visitor, successor};
use crate::engines::{Changes, Database, Fallible, View};

/// An upper bound for all keys, because each begins with the number of its tree.
const AFTER_ALL_KEYS: &[u8] = &[0xff];

pub(in crate::engines) struct LibraryDatabase {
    methods: &'static Methods,
    db: Handle,
}

pub(in crate::engines) struct LibraryView {
    methods: &'static Methods,
    db: Handle,
    view: Handle,
}

// SAFETY: the header lets any thread use a database.
unsafe impl Send for LibraryDatabase {}
// SAFETY: the header lets several threads use a database concurrently.
unsafe impl Sync for LibraryDatabase {}
// SAFETY: the header lets any thread use a view, and release it.
unsafe impl Send for LibraryView {}
// SAFETY: the header lets several threads read a view concurrently.
unsafe impl Sync for LibraryView {}

fn required<F>(method: Option<F>) -> F {
    method.expect("a library without it is not loaded")
}

/// Makes a fallible call into the library. The returned errno sets the error's kind, so that a full
/// disk and corruption are recognized.
fn checked(call: impl FnOnce(*mut ErrorText) -> c_int) -> io::Result<()> {
    let mut text: ErrorText = [0; _];
    let code = call(&raw mut text);
    if code == 0 {
        return Ok(());
    }
    let error = io::Error::from_raw_os_error(code.saturating_abs());
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    let text = String::from_utf8_lossy(text);
    Err(match code.saturating_abs() {
        libc::EBADMSG => io::Error::new(io::ErrorKind::InvalidData, text),
        _ if text.is_empty() => error,
        _ => io::Error::new(error.kind(), format!("{text}: {error}")),
    })
}

impl LibraryDatabase {
    pub(super) fn open_with(
        library: Library,
        folder: &Path,
        settings: &Settings,
    ) -> Fallible<Self> {
        let methods = library.methods;
        let folder = CString::new(folder.as_os_str().as_bytes())?;
        let texts = settings
            .iter()
            .flat_map(<[&str; 2]>::from)
            .map(CString::new);
        let texts = texts.collect::<Result<Vec<_>, _>>()?;
        let settings = texts.chunks(2).map(|pair| Setting {
            name: pair[0].as_ptr(),
            value: pair[1].as_ptr(),
        });
        let settings: Vec<_> = settings.collect();
        let mut db = null_mut();
        let with_settings = methods.open_with_settings.filter(|_| !settings.is_empty());
        // SAFETY: the strings outlive the call.
        checked(|error| unsafe {
            match with_settings {
                Some(open) => open(
                    folder.as_ptr(),
                    settings.as_ptr(),
                    settings.len(),
                    &raw mut db,
                    error,
                ),
                None => required(methods.open)(folder.as_ptr(), &raw mut db, error),
            }
        })?;
        Ok(Self { methods, db })
    }

    fn take_view(&self, take: TakeView) -> Fallible<LibraryView> {
        let Self { methods, db, .. } = *self;
        let mut view = null_mut();
        // SAFETY: see the head of this file.
        checked(|error| unsafe { take(db, &raw mut view, error) })?;
        Ok(LibraryView { methods, db, view })
    }
}

impl Database for LibraryDatabase {
    const NAME: &'static str = "library";
    const MAX_KEY_BYTES: usize = MAX_KEY_BYTES;
    type View = LibraryView;

    fn open(_: &Path) -> Fallible<Self> {
        Err("only its library can open it".into())
    }

    fn view(&self) -> Fallible<LibraryView> {
        self.take_view(required(self.methods.view))
    }

    fn scrub_view(&self) -> Option<Fallible<LibraryView>> {
        self.methods.scrub_view.map(|take| self.take_view(take))
    }

    fn write(&self, changes: Changes) -> Fallible<()> {
        let changes = changes.iter().map(|(key, value)| Change {
            key: key.as_slice().into(),
            value: value.as_deref().unwrap_or_default().into(),
            is_removal: value.is_none(),
        });
        let changes: Vec<_> = changes.collect();
        let write = required(self.methods.write);
        // SAFETY: the keys and values outlive the call.
        checked(|error| unsafe { write(self.db, changes.as_ptr(), changes.len(), error) })?;
        Ok(())
    }

    fn sync(&self) -> Fallible<()> {
        // SAFETY: see the head of this file.
        checked(|error| unsafe { required(self.methods.sync)(self.db, error) })?;
        Ok(())
    }

    fn used_bytes(&self) -> Option<u64> {
        // SAFETY: see the head of this file.
        self.methods.used_bytes.map(|it| unsafe { it(self.db) })
    }
}

impl Drop for LibraryDatabase {
    fn drop(&mut self) {
        // SAFETY: see the head of this file.
        unsafe { required(self.methods.close)(self.db) }
    }
}

impl View for LibraryView {
    fn get(&self, key: &[u8]) -> Fallible<Option<Cow<'_, [u8]>>> {
        let get = required(self.methods.get);
        let mut found = None;
        let copy = &mut |_: &[u8], value: &[u8]| {
            found = Some(Cow::Owned(value.to_vec()));
            ControlFlow::Break(())
        };
        // SAFETY: see the head of this file.
        visiting(copy, |visit, context, error| unsafe {
            get(self.db, self.view, key.into(), visit, context, error)
        })?;
        Ok(found)
    }

    fn scan(
        &self,
        bounds: Bounds<'_>,
        direction: Direction,
        visitor: &mut Visitor<'_>,
    ) -> Fallible<()> {
        let start = match bounds.0 {
            Bound::Included(key) => Cow::Borrowed(key),
            Bound::Excluded(key) => Cow::Owned(successor(key)),
            Bound::Unbounded => Cow::Borrowed(&[][..]),
        };
        let end = match bounds.1 {
            Bound::Included(key) => Cow::Owned(successor(key)),
            Bound::Excluded(key) => Cow::Borrowed(key),
            Bound::Unbounded => Cow::Borrowed(AFTER_ALL_KEYS),
        };
        if start >= end {
            return Ok(());
        }
        let Self { methods, db, view } = *self;
        let [start, end] = [&*start, &*end].map(Bytes::from);
        let is_backward = direction == Direction::Backward;
        // SAFETY: the bounds outlive the call.
        visiting(visitor, |visit, context, error| unsafe {
            required(methods.scan)(db, view, start, end, is_backward, visit, context, error)
        })?;
        Ok(())
    }

    fn count(&self) -> Fallible<Option<u64>> {
        let count = self.methods.count;
        // SAFETY: see the head of this file.
        Ok(count.map(|it| unsafe { it(self.db, self.view) }))
    }
}

impl Drop for LibraryView {
    fn drop(&mut self) {
        // SAFETY: see the head of this file.
        unsafe { required(self.methods.release)(self.db, self.view) }
    }
}

/// The context of [`visit_entry`].
struct Visiting<'a, 'v> {
    visitor: &'a mut Visitor<'v>,
    /// A panic caught in the visitor. It is held until the call returns, because a panic must not
    /// unwind through the library.
    panic: Option<Box<dyn Any + Send>>,
}

/// Makes a call that passes entries to `visitor`.
fn visiting(
    visitor: &mut Visitor<'_>,
    call: impl FnOnce(Visit, Handle, *mut ErrorText) -> c_int,
) -> io::Result<()> {
    let mut context = Visiting {
        visitor,
        panic: None,
    };
    let result = checked(|error| call(visit_entry, (&raw mut context).cast(), error));
    context.panic.map_or(result, |panic| resume_unwind(panic))
}

/// # Safety
/// `context` is that of [`visiting`], and the bytes are valid during the call.
unsafe extern "C" fn visit_entry(context: Handle, key: Bytes, value: Bytes) -> bool {
    // SAFETY: the caller guarantees that the context is valid.
    let context = unsafe { &mut *context.cast::<Visiting<'_, '_>>() };
    let [key, value] = [key, value].map(|bytes| match bytes.length {
        0 => &[],
        // SAFETY: the caller guarantees that the bytes are valid.
        length => unsafe { std::slice::from_raw_parts(bytes.data, length) },
    });
    match catch_unwind(AssertUnwindSafe(|| (context.visitor)(key, value))) {
        Ok(flow) => flow.is_continue(),
        Err(panic) => {
            context.panic = Some(panic);
            false
        }
    }
}
