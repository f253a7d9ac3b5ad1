//! The health reports that each voter sends to the other members.
//!
//! ```text
//! [u8 kind = 8][u8 condition][u8 hears the receiver][u8 links][i32 priority][u64 write time][u64 applied]
//! ```

use bytes::Bytes;
use varve_types::{DecodeError, Reader};

use crate::wire;

/// The value that encodes an unknown log write latency in a health report.
const UNKNOWN_TIME: u64 = u64::MAX;

/// How fit a member is to lead, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Condition {
    Works,
    /// The member still applies entries, but may soon fail: its disk is full, it has found damage in its
    /// files, or the alarm CORRUPT names it.
    Impaired,
    /// The member is shutting down, or is being removed.
    Leaves,
    /// The member's log or store takes no entries.
    Stalled,
}

/// A member's report of its own health.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) condition: Condition,
    /// The number of other voters to which the reporting member has a working link in both
    /// directions.
    pub(super) links: u8,
    /// The recent latency of the member's log writes in microseconds, once it has made some.
    pub(super) write_micros: Option<u64>,
    /// The leader priority that the operator has configured. The member with the higher number should
    /// lead.
    pub(super) priority: i32,
    /// The index of the member's last applied entry.
    pub(super) applied: u64,
}

impl Report {
    /// The health report assumed for a member from which none has arrived. Leadership is
    /// transferred to such a member only if the leader is damaged, leaving or stalled.
    pub(super) const UNKNOWN: Self = Self {
        condition: Condition::Works,
        links: 0,
        write_micros: None,
        priority: i32::MIN,
        applied: 0,
    };

    /// Encodes the report. `hears` says whether the sender receives messages from the recipient.
    pub(super) fn encode(&self, hears: bool) -> Bytes {
        let mut out = vec![wire::REPORT, self.condition as u8, hears.into(), self.links];
        out.extend_from_slice(&self.priority.to_le_bytes());
        out.extend_from_slice(&self.write_micros.unwrap_or(UNKNOWN_TIME).to_le_bytes());
        out.extend_from_slice(&self.applied.to_le_bytes());
        Bytes::from(out)
    }

    /// Decodes a health report, and whether its sender receives messages from this member. Fails if
    /// it is malformed.
    pub(super) fn decode(bytes: &[u8]) -> Result<(Self, bool), DecodeError> {
        let mut reader = Reader::new(bytes);
        reader.u8("message kind")?;
        let condition = match reader.u8("condition")? {
            0 => Condition::Works,
            1 => Condition::Impaired,
            2 => Condition::Leaves,
            3 => Condition::Stalled,
            _ => return Err(reader.error("condition")),
        };
        let hears = reader.u8("hears")? != 0;
        let report = Self {
            condition,
            links: reader.u8("links")?,
            priority: reader.u32("priority")?.cast_signed(),
            write_micros: Some(reader.u64("write time")?).filter(|time| *time != UNKNOWN_TIME),
            applied: reader.u64("applied index")?,
        };
        reader.finish()?;
        Ok((report, hears))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_health_report_has_the_expected_bytes_and_malformed_input_is_rejected() {
        let report = Report {
            condition: Condition::Stalled,
            links: 2,
            write_micros: Some(0x0102),
            priority: -2,
            applied: 9,
        };
        let bytes = report.encode(true);
        let golden = [
            &[8, 3, 1, 2, 254, 255, 255, 255][..],
            &[2, 1, 0, 0, 0, 0, 0, 0],
            &[9, 0, 0, 0, 0, 0, 0, 0],
        ];
        assert_eq!(bytes, golden.concat());
        assert_eq!(Report::decode(&bytes).unwrap(), (report, true));
        let unknown = Report::decode(&Report::UNKNOWN.encode(false));
        assert_eq!(unknown.unwrap(), (Report::UNKNOWN, false));
        assert!((0..bytes.len()).all(|cut| Report::decode(&bytes[..cut]).is_err()));
        assert!(Report::decode(&[&bytes[..], &[0]].concat()).is_err());
        assert!(Report::decode(&[&[8, 4], &bytes[2..]].concat()).is_err());
    }
}
