//! Finds the process that opened a connection.

use std::net::SocketAddr;

use procfs::net::TcpNetEntry;
use procfs::process::Process;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketType, netlink, recv, send, socket};

/// The type of the request and of the reply of `sock_diag(7)`.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The byte offset of the inode in a reply of `sock_diag(7)`: behind `nlmsghdr`, at the end of
/// `inet_diag_msg`.
const INODE_OFFSET: usize = 84;

/// Returns whether a process has the socket from `local` to `remote`, in any network namespace.
pub(super) fn owns(process: u32, local: SocketAddr, remote: SocketAddr) -> bool {
    // `/proc/net/tcp` is only the fallback for `sock_diag(7)`. Reading it takes milliseconds, which
    // is too long for members that poll each other.
    let from_table = || {
        let table = Process::new(process as i32).and_then(|it| it.tcp()).ok()?;
        inode_of(&table, local, remote)
    };
    let Some(inode) = look_up(local, remote).or_else(from_table) else {
        return false;
    };
    let wanted = format!("socket:[{inode}]");
    let files = std::fs::read_dir(format!("/proc/{process}/fd"));
    let files = files.into_iter().flatten().flatten();
    let mut targets = files.filter_map(|file| std::fs::read_link(file.path()).ok());
    targets.any(|target| target.as_os_str() == wanted.as_str())
}

/// Asks the kernel for the inode of a socket. Finds none in another network namespace.
fn look_up(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else {
        return None;
    };
    let request = [
        // `nlmsghdr`: length, type, the flag of a request, sequence and port.
        &72_u32.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &1_u16.to_ne_bytes(),
        &[0; 8],
        // `inet_diag_req_v2`: IPv4, TCP, any state, both ends, any interface and any cookie.
        &[2, 6, 0, 0],
        &[0xff; 4],
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &local.ip().octets(),
        &[0; 12],
        &remote.ip().octets(),
        &[0; 12],
        &[0; 4],
        &[0xff; 8],
    ];
    let protocol = Some(netlink::SOCK_DIAG);
    let kernel = socket(AddressFamily::NETLINK, SocketType::DGRAM, protocol).ok()?;
    send(&kernel, &request.concat(), SendFlags::empty()).ok()?;
    let mut reply = [0; 512];
    recv(&kernel, &mut reply, RecvFlags::DONTWAIT).ok()?;
    let inode = u32::from_ne_bytes(*reply[INODE_OFFSET..].first_chunk()?);
    (reply[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes()).then_some(inode.into())
}

/// Returns the inode of an open socket in the table of `/proc/net/tcp`.
fn inode_of(table: &[TcpNetEntry], local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let mut open = table.iter().filter(|it| it.inode != 0);
    let found = open.find(|it| it.local_address == local && it.remote_address == remote);
    found.map(|it| it.inode)
}

#[cfg(test)]
mod tests {
    use procfs::FromBufReadSI;
    use procfs::net::TcpNetEntries;

    use super::*;

    #[test]
    fn a_sockets_inode_is_found_by_its_local_and_remote_address() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   0: 0100007F:1F90 0100007F:A001 01 00000000:00000000 00:00000000 00000000     0        0 4711 1 0\n   1: 0100007F:A001 0100007F:1F90 01 00000000:00000000 00:00000000 00000000     0        0 4712 1 0\n";
        let table = TcpNetEntries::from_buf_read(table.as_bytes(), procfs::current_system_info());
        let table = &table.unwrap().0;
        let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        assert_eq!(inode_of(table, at(0xA001), at(0x1F90)), Some(4712));
        assert_eq!(inode_of(table, at(0x1F90), at(0xA001)), Some(4711));
        assert_eq!(inode_of(table, at(0xA001), at(1)), None);
    }
}
