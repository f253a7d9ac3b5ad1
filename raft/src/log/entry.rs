//! The data of a log entry: the proposals of one member.
//!
//! ```text
//! entry     [u8 format = 1][u64 proposer][u64 number][u32 proposal count] proposals
//!           [u8 format = 3][i64 time], and the rest as above
//! proposal  [u32 command count][u32 byte length] commands
//! command   [u32 length of the rest][u8 opcode][body]
//! ```
//!
//! Integers are little-endian. `number` belongs to the first proposal, and the others count up from
//! it. The proposer uses it to find the clients that wait for an answer.
//!
//! A member proposes in format 1. The leader adds its time when it appends
//! the entry, in seconds since 1970. So all members and each replay agree on the time of a write.

use bytes::Bytes;
use raft::eraftpb::Entry;
use varve_engine::wal::MAX_PAYLOAD_BYTES;
use varve_types::{Command, Commands, DecodeError, Reader, opcode};

use crate::membership::change;

pub use varve_types::push_command;

const FORMAT: u8 = 1;
/// The first byte of an entry that has a timestamp. The value 2 is taken by membership changes.
const FORMAT_WITH_TIME: u8 = 3;
/// Bytes that the timestamp adds to an entry.
pub(crate) const TIME_BYTES: usize = 8;
/// Bytes of a log entry's header, which precedes its proposals, without the optional timestamp.
pub(crate) const HEADER_BYTES: usize = 21;
/// Size in bytes of the header that precedes the commands of each proposal in a log entry.
pub(crate) const PROPOSAL_HEADER_BYTES: usize = 8;

/// The header of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntryHeader {
    /// The id of the member that proposed the entry.
    pub(crate) proposer: u64,
    /// The proposer's sequence number of the first proposal in the entry.
    pub(crate) number: u64,
    /// Number of proposals.
    pub(crate) count: u32,
    /// The timestamp at which the leader appended the entry, in seconds since 1970.
    pub(crate) time: Option<i64>,
}

/// Encodes proposals, given as `(commands, command count)`, as one entry.
pub(crate) fn encode<'a>(
    proposer: u64,
    number: u64,
    proposals: impl ExactSizeIterator<Item = (&'a [u8], u32)>,
    total_bytes: usize,
) -> Bytes {
    let mut out =
        Vec::with_capacity(HEADER_BYTES + proposals.len() * PROPOSAL_HEADER_BYTES + total_bytes);
    out.push(FORMAT);
    out.extend_from_slice(&proposer.to_le_bytes());
    out.extend_from_slice(&number.to_le_bytes());
    // An entry holds about 1 MiB, so counts and lengths are far below 4 GiB.
    out.extend_from_slice(&(proposals.len() as u32).to_le_bytes());
    for (commands, count) in proposals {
        out.extend_from_slice(&count.to_le_bytes());
        out.extend_from_slice(&(commands.len() as u32).to_le_bytes());
        out.extend_from_slice(commands);
    }
    Bytes::from(out)
}

/// Returns an entry of proposals with the leader's `time`, or `None` for another kind of entry.
pub(crate) fn with_time(data: &[u8], time: i64) -> Option<Bytes> {
    let rest = data.strip_prefix(&[FORMAT])?;
    Some(
        [&[FORMAT_WITH_TIME], &time.to_le_bytes()[..], rest]
            .concat()
            .into(),
    )
}

/// Decodes the header and returns a reader for the proposals.
pub(crate) fn decode(data: &[u8]) -> Result<(EntryHeader, Proposals<'_>), DecodeError> {
    let mut reader = Reader::new(data);
    let time = match reader.u8("entry format")? {
        FORMAT => None,
        FORMAT_WITH_TIME => Some(reader.i64("time")?),
        _ => return Err(Reader::new(data).error("entry format")),
    };
    let header = EntryHeader {
        time,
        proposer: reader.u64("proposer")?,
        number: reader.u64("proposal number")?,
        count: reader.count(PROPOSAL_HEADER_BYTES, "proposal count")? as u32,
    };
    let left = header.count;
    Ok((header, Proposals { reader, left }))
}

/// Returns the format of an entry, if this version cannot read it.
pub(crate) fn unknown_format(entry: &Entry) -> Option<u8> {
    let format = *entry.data.first()?;
    let is_known = matches!(format, FORMAT | FORMAT_WITH_TIME) || change::is_change(entry);
    (!is_known).then_some(format)
}

/// Checks the structure of an entry, except for the bodies of its commands. Decompression must not
/// add more than the longest entry.
pub(crate) fn validate(data: &[u8]) -> Result<EntryHeader, DecodeError> {
    let (header, mut proposals) = decode(data)?;
    let mut saved = 0_usize;
    while let Some((count, mut commands)) = proposals.next_proposal()? {
        let mut found = 0u32;
        while let Some((opcode, body)) = commands.next_command()? {
            found += 1;
            saved = saved.saturating_add(Command::saved_bytes(opcode, body));
        }
        if saved > MAX_PAYLOAD_BYTES {
            return Err(Reader::new(data).error("plain length"));
        }
        if found != count {
            return Err(Reader::new(data).error("command count"));
        }
    }
    Ok(header)
}

/// Returns the number of commands in an entry. `None` if it is malformed.
pub(crate) fn command_count(data: &[u8]) -> Option<u64> {
    let (_, mut proposals) = decode(data).ok()?;
    let mut commands = 0;
    while let Some((count, _)) = proposals.next_proposal().ok()? {
        commands += u64::from(count);
    }
    Some(commands)
}

/// Reads the proposals of an entry.
#[derive(Clone)]
pub(crate) struct Proposals<'a> {
    reader: Reader<'a>,
    left: u32,
}

impl<'a> Proposals<'a> {
    /// Returns the next proposal: its command count and its commands.
    pub(crate) fn next_proposal(&mut self) -> Result<Option<(u32, Commands<'a>)>, DecodeError> {
        if self.left == 0 {
            self.reader.finish()?;
            return Ok(None);
        }
        self.left -= 1;
        let count = self.reader.u32("command count")?;
        let bytes = self.reader.bytes("commands")?;
        Ok(Some((count, Commands::new(bytes))))
    }

    /// Returns opcode and body of all remaining commands, except those that only identify the
    /// caller. Stops at malformed data.
    pub(crate) fn raw_commands(&self) -> impl Iterator<Item = (u8, &'a [u8])> + use<'a> {
        let mut proposals = self.clone();
        let left = std::iter::from_fn(move || proposals.next_proposal().ok().flatten());
        let all = left.flat_map(|(_, commands)| commands.raw());
        all.filter(|(opcode, _)| *opcode != opcode::CALLER)
    }
}

/// Returns opcode and body of the commands in the data of an entry. Other data has none.
pub(crate) fn commands_in(data: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    let decoded = decode(data).ok().into_iter();
    decoded.flat_map(|(_, proposals)| proposals.raw_commands())
}

/// Returns by how many bytes compression has shortened these commands.
pub(crate) fn saved_bytes<'a>(commands: impl Iterator<Item = (u8, &'a [u8])>) -> usize {
    let saved = commands.map(|(opcode, body)| Command::saved_bytes(opcode, body));
    saved.fold(0, usize::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Bytes {
        let mut first = Vec::new();
        push_command(&mut first, 2, b"xy");
        push_command(&mut first, 3, b"");
        let second = Vec::new();
        let proposals = [(&first[..], 2), (&second[..], 0)];
        encode(7, 100, proposals.into_iter(), first.len())
    }

    #[test]
    fn an_encoded_entry_of_proposals_matches_the_golden_bytes() {
        assert_eq!(
            example()[..],
            [
                1, 7, 0, 0, 0, 0, 0, 0, 0, 100, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, //
                2, 0, 0, 0, 12, 0, 0, 0, 3, 0, 0, 0, 2, b'x', b'y', 1, 0, 0, 0, 3, //
                0, 0, 0, 0, 0, 0, 0, 0
            ]
        );
    }

    #[test]
    fn an_entrys_timestamp_is_encoded_after_its_format_byte() {
        let data = with_time(&example(), 0x0102).unwrap();
        assert_eq!(data[..9], [3, 2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(data[9..], example()[1..]);
        let header = validate(&data).unwrap();
        assert_eq!((header.time, header.proposer), (Some(0x0102), 7));
        assert!((0..data.len()).all(|cut| validate(&data[..cut]).is_err()));
        let entry = Entry {
            data,
            ..Entry::default()
        };
        assert!(!change::is_change(&entry) && unknown_format(&entry).is_none());
        assert_eq!(with_time(&[2, 0, 0], 5), None, "a change of the membership");
    }

    #[test]
    fn proposals_and_commands_round_trip() {
        let data = example();
        let header = validate(&data).unwrap();
        assert_eq!(
            header,
            EntryHeader {
                proposer: 7,
                number: 100,
                count: 2,
                time: None
            }
        );
        let (_, mut proposals) = decode(&data).unwrap();
        let (count, mut commands) = proposals.next_proposal().unwrap().unwrap();
        assert_eq!(count, 2);
        assert_eq!(commands.next_command().unwrap(), Some((2, &b"xy"[..])));
        assert_eq!(commands.next_command().unwrap(), Some((3, &b""[..])));
        assert_eq!(commands.next_command().unwrap(), None);
        let (count, mut commands) = proposals.next_proposal().unwrap().unwrap();
        assert_eq!((count, commands.next_command().unwrap()), (0, None));
        assert!(proposals.next_proposal().unwrap().is_none());
    }

    #[test]
    fn an_entry_that_decompresses_beyond_the_longest_entry_is_rejected() {
        let is_valid = |count| {
            let mut commands = Vec::new();
            for _ in 0..count {
                let plain_bytes = (1_u32 << 20).to_le_bytes();
                push_command(&mut commands, opcode::COMPRESSED_TXN, &plain_bytes);
            }
            validate(&encode(7, 100, [(&commands[..], count)].into_iter(), 0)).is_ok()
        };
        assert!(is_valid(32) && !is_valid(33));
    }

    #[test]
    fn truncated_or_malformed_entries_are_rejected() {
        let data = example();
        for cut in 0..data.len() {
            assert!(validate(&data[..cut]).is_err(), "cut at {cut}");
        }
        for at in [0, 17, 21, 25] {
            let mut wrong = data.to_vec();
            wrong[at] = wrong[at].wrapping_add(1);
            assert!(validate(&wrong).is_err(), "byte {at}");
        }
    }
}
