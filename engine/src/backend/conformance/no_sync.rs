//! Makes every sync of this process fail, with a filter of system calls. That needs no privilege.

// The filter has no safe interface in the crates that the engine uses.
#![allow(unsafe_code)]

use std::{fs, io};

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, BPF_W};

/// The numbers of the system calls that can make data durable.
const CALLS: [libc::c_long; 7] = [
    libc::SYS_fsync,
    libc::SYS_fdatasync,
    libc::SYS_msync,
    libc::SYS_syncfs,
    libc::SYS_pwritev2,
    libc::SYS_io_submit,
    libc::SYS_io_uring_enter,
];

/// Makes the system calls that sync data, and the opening of files with `O_DSYNC`, fail with `EIO` on
/// all threads. It lasts until the process ends.
pub(super) fn fail_all() -> io::Result<()> {
    // A jump skips `jf` steps unless its condition holds.
    let step = |code: u32, k: u32, jf: u8| libc::sock_filter {
        code: code as u16,
        jt: 0,
        jf,
        k,
    };
    let load = |offset: usize| step(BPF_LD | BPF_W | BPF_ABS, offset as u32, 0);
    let fail = step(BPF_RET, libc::SECCOMP_RET_ERRNO | libc::EIO as u32, 0);
    let mut steps = vec![load(std::mem::offset_of!(libc::seccomp_data, nr))];
    for call in CALLS {
        steps.extend([step(BPF_JMP | BPF_JEQ, call as u32, 1), fail]);
    }
    steps.extend([
        step(BPF_JMP | BPF_JEQ, libc::SYS_openat as u32, 3),
        load(std::mem::offset_of!(libc::seccomp_data, args) + 2 * size_of::<u64>()),
        step(BPF_JMP | BPF_JSET, libc::O_DSYNC as u32, 1),
        fail,
        step(BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
    ]);
    let program = libc::sock_fprog {
        len: steps.len() as u16,
        filter: steps.as_mut_ptr(),
    };
    let mode = libc::SECCOMP_SET_MODE_FILTER;
    let flags = libc::SECCOMP_FILTER_FLAG_TSYNC;
    let (on, unused): (libc::c_ulong, libc::c_ulong) = (1, 0);
    // SAFETY: the kernel only reads `program` and `steps`, which outlive the call.
    let is_set = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, on, unused, unused, unused) == 0
            && libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program) == 0
    };
    is_set.then_some(()).ok_or_else(io::Error::last_os_error)
}

/// Returns whether a file is open with `O_DSYNC`. Its writes are durable without any such call.
pub(super) fn has_durable_file() -> bool {
    let files = fs::read_dir("/proc/self/fdinfo").into_iter().flatten();
    let mut infos = files.filter_map(|file| fs::read_to_string(file.ok()?.path()).ok());
    infos.any(|info| {
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:"));
        let flags = flags.and_then(|flags| i32::from_str_radix(flags.trim(), 8).ok());
        flags.is_some_and(|flags| flags & libc::O_DSYNC != 0)
    })
}
