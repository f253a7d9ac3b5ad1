//! The signals with which hosts coordinate an in-place migration (`varve-etcd move`). Each signal
//! is a CORRUPT alarm in etcd, raised under an unused member id.
//!
//! Any such alarm blocks etcd's writes. Alarms are then the only data that etcd accepts.

/// The first three bytes of each signal's member id.
const TAG: u64 = u64::from_be_bytes(*b"\0\0\0\0\0mov");
const FENCE: u8 = 0xff;
const GO: u8 = 0xfe;

/// A step of the switch from etcd to Varve. The switch is a two-phase commit that uses etcd's
/// alarms as its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    /// A switch has begun, and blocks etcd's writes. The random number distinguishes it from
    /// earlier switches.
    Fence(u32),
    /// A host votes for the switch, because it has sealed its copy of etcd's data.
    Vote {
        /// The position of the host's member among all members, sorted by id.
        member: u8,
        /// The checksum of the host's copy of etcd's data and of the write fence's id.
        digest: u32,
    },
    /// All copies have this digest, so the hosts may replace etcd.
    Go(u32),
}

impl Signal {
    /// Returns the signal with this member id, if it is one.
    pub fn of(member_id: u64) -> Option<Self> {
        let number = member_id as u32;
        (member_id >> 40 == TAG).then_some(match (member_id >> 32) as u8 {
            FENCE => Self::Fence(number),
            GO => Self::Go(number),
            member => Self::Vote {
                member,
                digest: number,
            },
        })
    }

    /// Returns the member id of the alarm that represents this signal.
    pub fn member_id(self) -> u64 {
        let (kind, number) = match self {
            Self::Fence(number) => (FENCE, number),
            Self::Vote { member, digest } => (member, digest),
            Self::Go(digest) => (GO, digest),
        };
        TAG << 40 | u64::from(kind) << 32 | u64::from(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn migration_signals_encode_to_fixed_member_ids_of_etcd_alarms_and_decode_back() {
        let vote = Signal::Vote {
            member: 2,
            digest: 7,
        };
        for (signal, id) in [
            (Signal::Fence(u32::MAX), 0x6d6f_76ff_ffff_ffff),
            (vote, 0x6d6f_7602_0000_0007),
            (Signal::Go(7), 0x6d6f_76fe_0000_0007),
        ] {
            assert_eq!((signal.member_id(), Signal::of(id)), (id, Some(signal)));
        }
        assert_eq!(Signal::of(0x8e9e_05c5_2164_694d), None);
    }
}
