//! Finds the process that opened a connection.

use std::net::SocketAddr;

/// Returns whether a process has the socket from `local` to `remote`, in any network namespace.
pub(super) fn owns(process: u32, local: SocketAddr, remote: SocketAddr) -> bool {
    let table = std::fs::read_to_string(format!("/proc/{process}/net/tcp")).unwrap_or_default();
    let Some(inode) = inode_of(&table, local, remote) else {
        return false;
    };
    let wanted = format!("socket:[{inode}]");
    let files = std::fs::read_dir(format!("/proc/{process}/fd"));
    let files = files.into_iter().flatten().flatten();
    let mut targets = files.filter_map(|file| std::fs::read_link(file.path()).ok());
    targets.any(|target| target.as_os_str() == wanted.as_str())
}

/// Returns the inode of a socket, from the text of `/proc/net/tcp`.
fn inode_of(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<&str> {
    let ends = [column(local)?, column(remote)?];
    let mut lines = table.lines().filter(|line| line.contains(&ends[0]));
    lines.find_map(|line| {
        let columns: Vec<_> = line.split_ascii_whitespace().collect();
        let inode = *columns.get(9)?;
        (columns[1..3] == ends && inode != "0").then_some(inode)
    })
}

/// Writes an address as the kernel does in that table.
fn column(address: SocketAddr) -> Option<String> {
    let SocketAddr::V4(address) = address else {
        return None;
    };
    let host = u32::from_ne_bytes(address.ip().octets());
    Some(format!("{host:08X}:{:04X}", address.port()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_are_found_by_both_ends() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   0: 0100007F:1F90 0100007F:A001 01 00000000:00000000 00:00000000 00000000     0        0 4711 1 0\n   1: 0100007F:A001 0100007F:1F90 01 00000000:00000000 00:00000000 00000000     0        0 4712 1 0\n";
        let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        assert_eq!(inode_of(table, at(0xA001), at(0x1F90)), Some("4712"));
        assert_eq!(inode_of(table, at(0x1F90), at(0xA001)), Some("4711"));
        assert_eq!(inode_of(table, at(0xA001), at(1)), None);
    }
}
