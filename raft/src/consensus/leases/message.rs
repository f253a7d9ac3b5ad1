//! The messages about leases between members.
//!
//! | first byte | message | then |
//! |---|---|---|
//! | 16 | a member's lease request to the leader | `[u64 number][u8 purpose]` and ids |
//! | 17 | the leader's answer | `[u64 number]` and times |
//! | 18 | keep-alives that the leader asks a member to record | `[u64 term][u64 number]` and ids |
//! | 19 | the member has recorded those keep-alives | `[u64 term][u64 number]` |
//! | 20 | a new leader's question about deadlines | `[u64 term][u64 number]` and ids |
//! | 21 | the answer | `[u64 term][u64 number]` and times |
//!
//! The purpose is 0 for the time to live, 1 for a renewal, and 2 for the deadline.
//! Ids are `[u32 count]` and an `i64` each. Times are `[u32 count]`, and for each `[i64 ttl]`
//! and `[u64 milliseconds left]`, where a time to live of 0 stands for an unknown one.

use bytes::Bytes;
use varve_types::fields::{Field, message, nested};
use varve_types::{DecodeError, Reader};

use super::Purpose;
use crate::wire;

/// The range of the first byte, the message kind, of all lease messages.
pub(in crate::consensus) const KINDS: std::ops::RangeInclusive<u8> = 16..=21;

/// A lease's granted and remaining time to live.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LeaseTime {
    /// The granted time to live in seconds. 0 if there is no such lease.
    pub ttl: i64,
    /// Milliseconds until the lease expires, unless it is renewed.
    pub millis_left: u64,
}

// Implemented by hand, because `message!` would make the encoding part of this public type's API.
impl Field<'_> for LeaseTime {
    const LEAST_SIZE: usize = 16;

    fn encode_field(&self, out: &mut Vec<u8>) {
        self.ttl.encode_field(out);
        self.millis_left.encode_field(out);
    }

    fn decode_field(reader: &mut Reader<'_>, _: &str) -> Result<Self, DecodeError> {
        let ttl = reader.i64("ttl")?;
        let millis_left = reader.u64("millis_left")?;
        Ok(Self { ttl, millis_left })
    }
}

/// Identifies the keep-alive batch or deadline inquiry that a lease message belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Tag {
    pub(super) term: u64,
    pub(super) number: u64,
}

message!(Tag { term, number });
nested!(Tag, 16);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LeaseMessage {
    Question {
        number: u64,
        purpose: Purpose,
        ids: Vec<i64>,
    },
    Answer {
        number: u64,
        times: Vec<LeaseTime>,
    },
    Renewed(Tag, Vec<i64>),
    Noted(Tag),
    Inquiry(Tag, Vec<i64>),
    Known(Tag, Vec<LeaseTime>),
}

impl LeaseMessage {
    pub(super) fn encode(&self) -> Bytes {
        fn pair<'a>(kind: u8, head: &impl Field<'a>, list: &impl Field<'a>) -> Vec<u8> {
            let mut out = wire::start(kind, head);
            list.encode_field(&mut out);
            out
        }
        Bytes::from(match self {
            Self::Question {
                number,
                purpose,
                ids,
            } => {
                let mut out = wire::start(16, number);
                out.push(*purpose as u8);
                ids.encode_field(&mut out);
                out
            }
            Self::Answer { number, times } => pair(17, number, times),
            Self::Renewed(tag, ids) => pair(18, tag, ids),
            Self::Noted(tag) => wire::start(19, tag),
            Self::Inquiry(tag, ids) => pair(20, tag, ids),
            Self::Known(tag, times) => pair(21, tag, times),
        })
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(bytes);
        let kind = reader.u8("message kind")?;
        let message = match kind {
            16 => Self::Question {
                number: reader.u64("number")?,
                purpose: match reader.u8("purpose")? {
                    0 => Purpose::TimeToLive,
                    1 => Purpose::Renewal,
                    2 => Purpose::Deadline,
                    _ => return Err(reader.error("purpose")),
                },
                ids: Field::decode_field(reader, "leases")?,
            },
            17 => Self::Answer {
                number: reader.u64("number")?,
                times: Field::decode_field(reader, "leases")?,
            },
            18 => Self::Renewed(Tag::decode(reader)?, Field::decode_field(reader, "leases")?),
            19 => Self::Noted(Tag::decode(reader)?),
            20 => Self::Inquiry(Tag::decode(reader)?, Field::decode_field(reader, "leases")?),
            21 => Self::Known(Tag::decode(reader)?, Field::decode_field(reader, "leases")?),
            _ => return Err(reader.error("message kind")),
        };
        reader.finish()?;
        Ok(message)
    }
}

/// Returns a message about leases as text.
#[cfg(test)]
pub(crate) fn describe(bytes: &[u8]) -> Option<String> {
    Some(match LeaseMessage::decode(bytes).ok()? {
        LeaseMessage::Question {
            purpose: Purpose::Renewal,
            ids,
            ..
        } => format!("renew leases {ids:?}"),
        LeaseMessage::Question { ids, .. } => format!("how long do leases {ids:?} live?"),
        LeaseMessage::Renewed(_, ids) => format!("note the renewal of leases {ids:?}"),
        LeaseMessage::Noted(_) => "noted".to_owned(),
        LeaseMessage::Inquiry(_, ids) => format!("when do leases {ids:?} end?"),
        LeaseMessage::Answer { times, .. } | LeaseMessage::Known(_, times) => {
            let times = times.iter().map(|time| match time.ttl {
                0 => "unknown".to_owned(),
                _ => format!("in {} ms", time.millis_left),
            });
            times.collect::<Vec<_>>().join(", ")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_messages_round_trip_and_truncated_ones_are_rejected() {
        let tag = Tag { term: 3, number: 4 };
        let time = LeaseTime {
            ttl: 10,
            millis_left: 9_500,
        };
        let number = 7;
        let purpose = Purpose::Deadline;
        let ids = vec![1, -2];
        let times = vec![time, LeaseTime::default()];
        for message in [
            LeaseMessage::Question {
                number,
                purpose,
                ids: ids.clone(),
            },
            LeaseMessage::Answer {
                number,
                times: times.clone(),
            },
            LeaseMessage::Renewed(tag, ids.clone()),
            LeaseMessage::Noted(tag),
            LeaseMessage::Inquiry(tag, ids),
            LeaseMessage::Known(tag, times),
        ] {
            let bytes = message.encode();
            assert!(KINDS.contains(&bytes[0]));
            assert_eq!(LeaseMessage::decode(&bytes), Ok(message));
            for cut in 0..bytes.len() {
                assert!(LeaseMessage::decode(&bytes[..cut]).is_err());
            }
        }
    }
}
