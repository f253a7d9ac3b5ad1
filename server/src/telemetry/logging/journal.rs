//! The journal of systemd, by its [native protocol](https://systemd.io/JOURNAL_NATIVE_PROTOCOL/).

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use tracing::Level;

pub(super) const SOCKET: &str = "/run/systemd/journal/socket";
/// Maximum length in bytes of a line for the journal. Longer lines are cut, because a message must fit into
/// one datagram.
const MAX_BYTES: usize = 48 << 10;

pub(super) struct Journal {
    path: PathBuf,
    socket: UnixDatagram,
}

impl Journal {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.connect(path)?;
        Ok(Self {
            path: path.to_owned(),
            socket,
        })
    }

    pub(super) fn write(&self, level: Level, line: &[u8]) -> io::Result<()> {
        let priority = match level {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            _ => 7,
        };
        let line = line.trim_ascii_end();
        let line = &line[..line.len().min(MAX_BYTES)];
        let fields = format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER=varve\nMESSAGE\n");
        // The length prefix allows the text to span several lines.
        let length = (line.len() as u64).to_le_bytes();
        let message = [fields.as_bytes(), &length, line, b"\n"].concat();
        let sent = self.socket.send(&message).or_else(|_| {
            // Reconnect and retry, because journald may have been restarted.
            self.socket.connect(&self.path)?;
            self.socket.send(&message)
        });
        sent.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_reach_journald_even_after_journald_restarts() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        assert!(Journal::open(&path).is_err());
        let mut listener = UnixDatagram::bind(&path).unwrap();
        let journal = Journal::open(&path).unwrap();
        for _ in 0..2 {
            journal.write(Level::WARN, b"a\nb\n").unwrap();
            let mut message = [0; 100];
            let length = listener.recv(&mut message).unwrap();
            let expected =
                b"PRIORITY=4\nSYSLOG_IDENTIFIER=varve\nMESSAGE\n\x03\0\0\0\0\0\0\0a\nb\n";
            assert_eq!(&message[..length], expected);
            drop(listener);
            std::fs::remove_file(&path).unwrap();
            listener = UnixDatagram::bind(&path).unwrap();
        }
    }
}
