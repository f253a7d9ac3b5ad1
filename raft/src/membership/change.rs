//! A change of the membership, and its bytes in messages and in the log.
//!
//! ```text
//! [u8 format = 2][u64 origin][u64 number][u8 kind][u64 member id]
//! kinds 0, 1, 3, 5, 6:  [u32 count] peer URLs, each with a u32 length
//! kind 6:               [u64 id][name] of the new member
//! ```
//!
//! `origin` and `number` find the client that waits for the outcome.
//!
//! | kind | change |
//! |---|---|
//! | 0 | add a voter |
//! | 1 | add a learner |
//! | 2 | remove a member |
//! | 3 | update its peer URLs |
//! | 4 | promote a learner |
//! | 5 | add a learner that gets its vote automatically |
//! | 6 | replace a member with such a learner |
//!
//! Kind 3 is a normal log entry. The other kinds change voters or learners, so raft-rs must see
//! them: they are the context of its `ConfChange`, which is protobuf.
//!
//! A replacement is a single entry. Otherwise a crash between removal and addition could leave the
//! cluster without the new member. It changes only one voter, like a removal, because the new
//! member has no vote yet.

use std::fmt;

use bytes::Bytes;
use protobuf::Message;
use raft::eraftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use varve_types::fields::Field;
use varve_types::{DecodeError, Reader};

use crate::membership::Member;

/// The first byte of a log entry's data that identifies it as a membership change.
pub(crate) const FORMAT: u8 = 2;

/// Returns whether a log entry changes the membership.
pub(crate) fn is_change(entry: &Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal || entry.data.first() == Some(&FORMAT)
}

/// A change of the membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Adds a member. Only its id, its peer URLs and its learner flags are used.
    Add(Member),
    /// Removes a member. Its id can never be added again.
    Remove(u64),
    /// Changes the peer URLs of a member.
    Update {
        /// The id of the member whose peer URLs change.
        id: u64,
        /// The member's new peer URLs.
        peer_urls: Vec<String>,
    },
    /// Promotes a learner to a voter.
    Promote(u64),
    /// Removes a damaged member and adds a learner with the same name and peer URLs, but a new id.
    Replace {
        /// The id of the damaged member to replace.
        id: u64,
        /// The new member. Only its id, name and peer URLs matter.
        by: Member,
    },
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add(member) => {
                let id = member.id;
                let urls = member.peer_urls.join(", ");
                let with = if member.is_learner { "without" } else { "with" };
                write!(f, "add member {id:x} at {urls} {with} a vote")
            }
            Self::Remove(id) => write!(f, "remove member {id:x}"),
            Self::Update { id, peer_urls } => {
                write!(
                    f,
                    "update the peer URLs of member {id:x} to {}",
                    peer_urls.join(", ")
                )
            }
            Self::Promote(id) => write!(f, "promote learner {id:x}"),
            Self::Replace { id, by } => {
                write!(f, "replace member {id:x} with learner {:x}", by.id)
            }
        }
    }
}

/// A membership change, tagged with the member and the request number that it came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tagged {
    /// The id of the member that received the request for the membership change.
    pub(crate) origin: u64,
    /// The request's sequence number at the member that received it.
    pub(crate) number: u64,
    pub(crate) change: Change,
}

impl Change {
    /// Returns the id of the member that the change affects.
    pub fn member_id(&self) -> u64 {
        match self {
            Self::Add(member) => member.id,
            Self::Remove(id)
            | Self::Promote(id)
            | Self::Update { id, .. }
            | Self::Replace { id, .. } => *id,
        }
    }

    /// Returns the change for raft-rs. `None` if it changes neither voters nor learners.
    pub(crate) fn conf_change(&self) -> Option<ConfChangeType> {
        match self {
            Self::Add(member) if member.is_learner => Some(ConfChangeType::AddLearnerNode),
            Self::Add(_) | Self::Promote(_) => Some(ConfChangeType::AddNode),
            Self::Remove(_) | Self::Replace { .. } => Some(ConfChangeType::RemoveNode),
            Self::Update { .. } => None,
        }
    }

    /// Returns the id of the new member of a replacement.
    pub(crate) fn replacement(&self) -> Option<u64> {
        match self {
            Self::Replace { by, .. } => Some(by.id),
            _ => None,
        }
    }

    fn kind(&self) -> u8 {
        match self {
            Self::Add(member) if member.is_learner && member.is_promotable => 5,
            Self::Add(member) => u8::from(member.is_learner),
            Self::Remove(_) => 2,
            Self::Update { .. } => 3,
            Self::Promote(_) => 4,
            Self::Replace { .. } => 6,
        }
    }
}

impl Tagged {
    /// Encodes the change. The first byte is `format`.
    pub(crate) fn encode(&self, format: u8) -> Vec<u8> {
        let mut out = vec![format];
        out.extend_from_slice(&self.origin.to_le_bytes());
        out.extend_from_slice(&self.number.to_le_bytes());
        out.push(self.change.kind());
        out.extend_from_slice(&self.change.member_id().to_le_bytes());
        let urls = match &self.change {
            Change::Add(member) => &member.peer_urls,
            Change::Update { peer_urls, .. } => peer_urls,
            Change::Replace { by, .. } => &by.peer_urls,
            Change::Remove(_) | Change::Promote(_) => return out,
        };
        urls.encode_field(&mut out);
        if let Change::Replace { by, .. } = &self.change {
            out.extend_from_slice(&by.id.to_le_bytes());
            by.name.encode_field(&mut out);
        }
        out
    }

    /// Decodes the bytes of [`Tagged::encode`] with the same `format`.
    pub(crate) fn decode(format: u8, bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        if reader.u8("change format")? != format {
            return Err(Reader::new(bytes).error("change format"));
        }
        let origin = reader.u64("origin")?;
        let number = reader.u64("change number")?;
        let kind = reader.u8("change kind")?;
        let id = reader.u64("member id")?;
        let mut urls = || Vec::<String>::decode_field(&mut reader, "url");
        let change = match kind {
            0 | 1 | 5 => Change::Add(Member {
                id,
                peer_urls: urls()?,
                is_learner: kind != 0,
                is_promotable: kind == 5,
                ..Member::default()
            }),
            2 => Change::Remove(id),
            3 => Change::Update {
                id,
                peer_urls: urls()?,
            },
            4 => Change::Promote(id),
            6 => Change::Replace {
                id,
                by: Member {
                    peer_urls: urls()?,
                    id: reader.u64("new member id")?,
                    name: reader.string("new member name")?.to_owned(),
                    ..Member::default()
                },
            },
            _ => return Err(reader.error("change kind")),
        };
        reader.finish()?;
        Ok(Self {
            origin,
            number,
            change,
        })
    }

    /// Decodes the data of a log entry. `in_conf_change` says whether the data is a `ConfChange`.
    pub(crate) fn of_entry(data: &Bytes, in_conf_change: bool) -> Result<Self, DecodeError> {
        if in_conf_change {
            Self::decode(FORMAT, context_of(data)?)
        } else {
            Self::decode(FORMAT, data)
        }
    }

    /// Returns the change as raft-rs takes it.
    pub(crate) fn conf_change(&self) -> ConfChange {
        ConfChange {
            change_type: self.change.conf_change().unwrap_or_default(),
            node_id: self.change.member_id(),
            context: self.encode(FORMAT).into(),
            ..ConfChange::default()
        }
    }

    /// Encodes the change as raft-rs does: a `ConfChange` in protobuf, with the change as its
    /// context.
    pub(crate) fn encode_conf_change(&self) -> Vec<u8> {
        let encoded = self.conf_change().write_to_bytes();
        encoded.expect("memory does not fail")
    }
}

/// Returns the context of a `ConfChange` in protobuf.
///
/// The generated decoder has unbounded recursion (RUSTSEC-2024-0437). This one accepts only the
/// four known fields, with the context last.
fn context_of(data: &[u8]) -> Result<&[u8], DecodeError> {
    const CONTEXT: u8 = 4 << 3 | 2;
    const NUMBERS: [u8; 3] = [1 << 3, 2 << 3, 3 << 3];
    let mut reader = Reader::new(data);
    loop {
        match reader.u8("conf change field")? {
            field if NUMBERS.contains(&field) => {
                varint(&mut reader)?;
            }
            CONTEXT => {
                let length = varint(&mut reader)?;
                let context = reader.take(length as usize, "conf change context")?;
                reader.finish()?;
                return Ok(context);
            }
            _ => return Err(reader.error("conf change field")),
        }
    }
}

fn varint(reader: &mut Reader<'_>) -> Result<u64, DecodeError> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = reader.u8("conf change number")?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(reader.error("conf change number"))
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::ConfChange;

    use super::*;

    fn all() -> Vec<Tagged> {
        let member = |is_learner| Member {
            id: 0x1234_5678_9abc_def0,
            peer_urls: vec!["http://h:1".into(), "http://i:2".into()],
            is_learner,
            ..Member::default()
        };
        let changes = [
            Change::Add(member(false)),
            Change::Add(member(true)),
            Change::Remove(7),
            Change::Update {
                id: 7,
                peer_urls: vec!["http://j:3".into()],
            },
            Change::Promote(u64::MAX),
            Change::Add(Member {
                is_promotable: true,
                ..member(true)
            }),
            Change::Replace {
                id: 7,
                by: Member {
                    name: "n".into(),
                    ..member(false)
                },
            },
        ];
        changes
            .into_iter()
            .map(|change| Tagged {
                origin: 5,
                number: 6,
                change,
            })
            .collect()
    }

    #[test]
    fn membership_changes_survive_encoding_and_truncated_ones_are_rejected() {
        for (kind, tagged) in all().into_iter().enumerate() {
            let bytes = tagged.encode(FORMAT);
            assert_eq!(bytes[17], kind as u8);
            assert_eq!(Tagged::decode(FORMAT, &bytes).unwrap(), tagged);
            assert!(Tagged::decode(FORMAT + 1, &bytes).is_err());
            for cut in 0..bytes.len() {
                assert!(Tagged::decode(FORMAT, &bytes[..cut]).is_err());
            }
        }
    }

    #[test]
    fn an_encoded_membership_change_matches_the_golden_bytes() {
        assert_eq!(
            all()[3].encode(FORMAT),
            [
                &[2, 5, 0, 0, 0, 0, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0, 3][..],
                &[7, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 10, 0, 0, 0],
                b"http://j:3",
            ]
            .concat()
        );
    }

    #[test]
    fn a_change_is_decoded_from_a_raft_rs_conf_change() {
        for tagged in all() {
            let Some(kind) = tagged.change.conf_change() else {
                continue;
            };
            let mut conf_change = ConfChange::default();
            conf_change.set_change_type(kind);
            conf_change.node_id = tagged.change.member_id();
            conf_change.context = tagged.encode(FORMAT).into();
            let data = Bytes::from(conf_change.write_to_bytes().unwrap());
            assert_eq!(Tagged::of_entry(&data, true).unwrap(), tagged);
            for cut in 0..data.len() {
                assert!(Tagged::of_entry(&data.slice(..cut), true).is_err());
            }
        }
        for bad in [&[0x0b][..], &[0x08, 0x80], &[0x22, 0xff, 0xff, 0xff, 0x7f]] {
            assert!(context_of(bad).is_err());
        }
        assert!(context_of(&[0xff; 32]).is_err());
        assert!(context_of(&[&[0x08][..], &[0x80; 11]].concat()).is_err());
    }
}
