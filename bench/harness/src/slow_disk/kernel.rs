//! The kernel's interfaces for a slow disk: seccomp's notifications, and `cachestat`.

// rustix has no safe wrapper for seccomp notifications or `cachestat`.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::mem::offset_of;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, BPF_W};
use libc::{c_long, seccomp_data, seccomp_notif, sock_filter};

/// The number of the system call `cachestat` on all architectures. The crate `libc` has it only for some.
const SYS_CACHESTAT: c_long = 451;

/// The seccomp filter's action for a system call.
#[derive(Debug, Clone, Copy)]
pub(super) enum Rule {
    /// The system call waits for [`Listener::resume`].
    Hold(c_long),
    /// The system call waits if the argument at this position has one of these flags.
    HoldFlags(c_long, usize, i32),
    /// The system call fails with this error.
    Refuse(c_long, i32),
    /// The system call fails with `EINVAL` if the argument at this position has one of these flags.
    RefuseFlags(c_long, usize, i32),
}

impl Rule {
    /// Returns the rule's BPF instructions. Unless the rule applies, the filter continues after the
    /// last of them.
    fn steps(self) -> Vec<sock_filter> {
        let load = |offset: usize| step(BPF_LD | BPF_W | BPF_ABS, offset as u32, 0);
        let number = load(offset_of!(seccomp_data, nr));
        let is_call = |call: c_long, skip| step(BPF_JMP | BPF_JEQ, call as u32, skip);
        let fail = |error: i32| step(BPF_RET, libc::SECCOMP_RET_ERRNO | error as u32, 0);
        let hold = step(BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0);
        let if_flags = |call, position: usize, flags: i32, fate| {
            vec![
                number,
                is_call(call, 3),
                load(offset_of!(seccomp_data, args) + position * size_of::<u64>()),
                step(BPF_JMP | BPF_JSET, flags as u32, 1),
                fate,
            ]
        };
        match self {
            Self::Hold(call) => vec![number, is_call(call, 1), hold],
            Self::HoldFlags(call, position, flags) => if_flags(call, position, flags, hold),
            Self::Refuse(call, error) => vec![number, is_call(call, 1), fail(error)],
            Self::RefuseFlags(call, position, flags) => {
                if_flags(call, position, flags, fail(libc::EINVAL))
            }
        }
    }
}

/// Returns one BPF instruction. A jump skips `skip` instructions unless its condition holds.
fn step(code: u32, operand: u32, skip: u8) -> sock_filter {
    sock_filter {
        code: code as u16,
        jt: 0,
        jf: skip,
        k: operand,
    }
}

/// Receives the system calls that a seccomp filter intercepts. Once the listener is dropped, these
/// calls fail.
pub(super) struct Listener(OwnedFd);

impl Listener {
    /// Permanently applies the rules to the calling thread and to all threads and processes that it
    /// starts.
    pub(super) fn install(rules: &[Rule]) -> io::Result<Self> {
        let mut steps: Vec<_> = rules.iter().flat_map(|rule| rule.steps()).collect();
        steps.push(step(BPF_RET, libc::SECCOMP_RET_ALLOW, 0));
        let program = libc::sock_fprog {
            len: steps.len() as u16,
            filter: steps.as_mut_ptr(),
        };
        rustix::thread::set_no_new_privs(true)?;
        let mode = libc::SECCOMP_SET_MODE_FILTER;
        // As in a real sync, only a fatal signal interrupts the wait.
        let killable = libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
        // Without `SPEC_ALLOW`, a kernel may enable Spectre mitigations that slow the process.
        let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER
            | killable
            | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
        // SAFETY: the kernel only reads `program` and `steps`, which outlive the call.
        let file = unsafe { libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program) };
        if file < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is new, so nothing else owns it.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(file as i32) }))
    }

    /// Receives the next intercepted system call. Returns `None` if a signal has interrupted that
    /// call.
    pub(super) fn receive(&self) -> Option<seccomp_notif> {
        // SAFETY: the type has only integers, and the kernel wants them to be zero.
        let mut call: seccomp_notif = unsafe { std::mem::zeroed() };
        let request = libc::SECCOMP_IOCTL_NOTIF_RECV;
        // SAFETY: this request writes one `seccomp_notif`.
        let result = unsafe { libc::ioctl(self.0.as_raw_fd(), request, &raw mut call) };
        (result == 0).then_some(call)
    }

    /// Lets the kernel execute an intercepted system call. Does nothing if the calling thread has
    /// been killed.
    pub(super) fn resume(&self, id: u64) {
        let mut reply = libc::seccomp_notif_resp {
            id,
            val: 0,
            error: 0,
            flags: libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32,
        };
        let request = libc::SECCOMP_IOCTL_NOTIF_SEND;
        // SAFETY: this request reads one `seccomp_notif_resp`.
        unsafe { libc::ioctl(self.0.as_raw_fd(), request, &raw mut reply) };
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Returns the bytes of a file's dirty pages in a range. A length of 0 reaches to the end. Fails
/// before Linux 6.5.
pub(super) fn dirty_bytes(file: &File, offset: u64, length: u64) -> io::Result<u64> {
    let range = [offset, length];
    // Pages that are cached, dirty, being written, evicted, and recently evicted.
    let mut pages = [0u64; 5];
    let file = file.as_raw_fd();
    // SAFETY: the arrays have the layouts of `cachestat_range` and `cachestat`.
    let result = unsafe { libc::syscall(SYS_CACHESTAT, file, &raw const range, &raw mut pages, 0) };
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(pages[1] * rustix::param::page_size() as u64)
}
