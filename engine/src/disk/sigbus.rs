//! The SIGBUS handler, for mapped pages that cannot be read or written.
//!
//! - If the disk fails, or another program truncates the file, reading the mapped page raises
//!   SIGBUS. The handler prints the file and the page, and exits the process.
//! - If the disk is full, and the file system needs new space to overwrite the page, writing to the
//!   page raises SIGBUS. The handler waits and returns, and the processor repeats the write.
//! - A SIGBUS from any other address triggers the default action.
#![allow(unsafe_code)] // a signal handler

use std::fmt::Arguments;
use std::fs;
use std::io::{Cursor, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicPtr, AtomicUsize, Ordering};

use crate::page_size::PAGE_BYTES;

/// The exit status of the process after a SIGBUS on a mapped file.
pub const EXIT_STATUS: i32 = 74; // EX_IOERR of sysexits.h

const SLOTS: usize = 256;

/// One mapped range. `base` is 0 while the slot is free, and is set last.
struct MappedRange {
    base: AtomicUsize,
    length: AtomicUsize,
    /// The descriptor of the mapped file, for the SIGBUS handler, or -1 if it could not be duplicated.
    file: AtomicI32,
    /// The file's name, as a leaked `Box<String>`. It is never freed, because the handler may read it
    /// at any time. There are few names.
    name: AtomicPtr<String>,
}

static RANGES: [MappedRange; SLOTS] = [const {
    MappedRange {
        base: AtomicUsize::new(0),
        length: AtomicUsize::new(0),
        file: AtomicI32::new(-1),
        name: AtomicPtr::new(std::ptr::null_mut()),
    }
}; SLOTS];

/// The placeholder base address that reserves an entry in the SIGBUS handler's table while it is being
/// filled in. No mapping starts at this address.
const TAKEN: usize = 1;

/// Keeps a range registered until it is dropped.
#[derive(Debug)]
pub(super) struct Guard {
    slot: usize,
    /// A handle that keeps the mapped file open for the SIGBUS handler. `None` if too many files were open.
    _file: Option<fs::File>,
}

impl Drop for Guard {
    fn drop(&mut self) {
        RANGES[self.slot].base.store(0, Ordering::SeqCst);
    }
}

/// Registers a range that maps `file`. Returns `None` if all slots are in use. A SIGBUS in the
/// range then triggers the default action.
pub(super) fn register(base: usize, length: usize, file: &fs::File, name: &str) -> Option<Guard> {
    let slot = RANGES.iter().position(|slot| {
        slot.base
            .compare_exchange(0, TAKEN, Ordering::SeqCst, Ordering::SeqCst)
            .is_ok()
    })?;
    let range = &RANGES[slot];
    let known = range.name.load(Ordering::SeqCst);
    // SAFETY: a name that is not null is a leaked box, which is never freed.
    let same = unsafe { known.as_ref() }.is_some_and(|known| known == name);
    if !same {
        range
            .name
            .store(Box::into_raw(Box::new(name.to_owned())), Ordering::SeqCst);
    }
    range.length.store(length, Ordering::SeqCst);
    let file = file.try_clone().ok();
    let descriptor = file.as_ref().map_or(-1, AsRawFd::as_raw_fd);
    range.file.store(descriptor, Ordering::SeqCst);
    range.base.store(base, Ordering::SeqCst);
    Some(Guard { slot, _file: file })
}

/// Installs the handler for the whole process. The node calls this once, and so should a program
/// that embeds the engine. Calling it again is harmless.
///
/// # Errors
/// Returns the operating system's error if the handler cannot be installed.
pub fn install() -> std::io::Result<()> {
    // SAFETY: a zeroed sigaction is valid (no flags, empty mask, default action).
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    action.sa_sigaction = on_sigbus as *const () as usize;
    // The signal is blocked in its handler, so a fault there kills the process.
    action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
    // SAFETY: the handler has the signature for SA_SIGINFO and does only what a signal handler
    // may do.
    if unsafe { libc::sigaction(libc::SIGBUS, &action, std::ptr::null_mut()) } != 0 {
        return Err(std::io::Error::last_os_error());
    }
    Ok(())
}

extern "C" fn on_sigbus(
    _signal: libc::c_int,
    info: *mut libc::siginfo_t,
    _context: *mut libc::c_void,
) {
    // SAFETY: the kernel passes a valid siginfo; si_addr is set for SIGBUS.
    let address = unsafe { (*info).si_addr() } as usize;
    let found = RANGES.iter().find(|slot| {
        let base = slot.base.load(Ordering::SeqCst);
        base > TAKEN && address >= base && address - base < slot.length.load(Ordering::SeqCst)
    });
    let Some(slot) = found else {
        // Not a registered range. Returning faults again, now with the default treatment.
        // SAFETY: a signal handler may call signal.
        unsafe { libc::signal(libc::SIGBUS, libc::SIG_DFL) };
        return;
    };
    let offset = address - slot.base.load(Ordering::SeqCst);
    let name = slot.name.load(Ordering::SeqCst);
    // SAFETY: a name that is not null is a leaked box, which is never freed.
    let name = unsafe { name.as_ref() }.map_or("?", String::as_str);
    // SAFETY: the kernel passes a valid siginfo.
    let is_lost = unsafe { (*info).si_code } != libc::BUS_ADRERR; // for example by bad memory
    if !is_lost && waited_for_space(slot.file.load(Ordering::SeqCst), offset, name) {
        return;
    }
    let page = offset / PAGE_BYTES;
    report(format_args!(
        "varve: fatal: {name}: page {page} (file offset {}) cannot be read: the disk failed, or \
         the file was cut by another program. Check the disk (dmesg), then restart; nothing that \
         was acknowledged is lost by stopping",
        page * PAGE_BYTES
    ));
    // SAFETY: a signal handler may call _exit, which runs no destructors.
    unsafe { libc::_exit(EXIT_STATUS) }
}

/// Milliseconds that the SIGBUS handler waits before retrying a write to a memory-mapped page on a full disk.
const SPACE_RETRY_MS: libc::c_int = 100;

/// Returns whether the byte at `offset` is readable, but cannot be written because the disk is
/// full. In that case, waits a moment before returning.
///
/// Rewrites the existing byte, because only a write reveals the cause of the fault. No other thread
/// writes to that byte meanwhile: each page has one writer, which is the thread that waits here.
fn waited_for_space(file: RawFd, offset: usize, name: &str) -> bool {
    /// Whether the SIGBUS handler has already printed its disk-full warning. Cleared when it finds space
    /// again.
    static IS_FULL: AtomicBool = AtomicBool::new(false);
    let mut byte = 0u8;
    let at = offset as libc::off_t;
    // SAFETY: the guard keeps the descriptor open, and the calls access one byte of ours. A
    // signal handler may make these system calls if it restores errno.
    unsafe {
        let errno = libc::__errno_location();
        let before = *errno;
        let is_there = libc::pread(file, (&raw mut byte).cast(), 1, at) == 1;
        let has_space = is_there && libc::pwrite(file, (&raw const byte).cast(), 1, at) == 1;
        let is_full = is_there && !has_space && matches!(*errno, libc::ENOSPC | libc::EDQUOT);
        if is_full && !IS_FULL.swap(true, Ordering::SeqCst) {
            report(format_args!(
                "varve: {name}: the disk is full, so a write waits for space"
            ));
        }
        if has_space {
            IS_FULL.store(false, Ordering::SeqCst);
        }
        if has_space || is_full {
            libc::poll(std::ptr::null_mut(), 0, SPACE_RETRY_MS);
        }
        *errno = before;
        has_space || is_full
    }
}

/// Writes the line to stderr, unless the write would block.
fn report(text: Arguments<'_>) {
    // Formatting strings and numbers neither allocates nor locks. A longer line is cut.
    let mut line = Cursor::new([0_u8; 1024]);
    let _ = writeln!(line, "{text}");
    let line = &line.get_ref()[..line.position() as usize];
    let mut stderr = libc::pollfd {
        fd: libc::STDERR_FILENO,
        events: libc::POLLOUT,
        revents: 0,
    };
    // SAFETY: the bytes are valid, and a signal handler may call poll and write.
    unsafe {
        if libc::poll(&raw mut stderr, 1, 0) > 0 {
            libc::write(libc::STDERR_FILENO, line.as_ptr().cast(), line.len());
        }
    }
}
