//! The bytes of a [`Membership`], in the store and in log markers.

use varve_types::fields::Field;
use varve_types::{Alarm, ClusterVersion, DecodeError, Quota, Reader, put_count};

use crate::membership::{Member, Membership};

/// The cluster version that is encoded only by the presence of the quota's rule.
pub(super) const WITH_QUOTA_RULE: ClusterVersion = ClusterVersion(2);

const NO_QUOTA: Quota = Quota {
    member_id: 0,
    bytes: 0,
};

impl Membership {
    /// Appends the encoding:
    ///
    /// 1. `[u32 count]`, then each member as
    ///    `[u64 id][u8 flags][name][u32 count, peer URLs][u32 count, client URLs]`. Strings have a
    ///    `u32` length. Flags: 1 learner, 2 gets its vote automatically.
    /// 2. `[u32 count]` and the ids of removed members.
    /// 3. If there are alarms or a quota: `[u32 count]` and the alarms.
    /// 4. If there is one: the quota, and `u8`, which is 1 if it has raised the alarm NOSPACE.
    /// 5. From cluster version 2 on: `u8`, which is 1 if history is compacted early to fit the
    ///    quota. Without a quota, item 4 is then written as zeroes.
    /// 6. From version 3 on: the version as `u8`.
    ///
    /// A release that does not support the cluster version rejects the trailing bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_count(out, self.members.len());
        for member in self.members.values() {
            out.extend_from_slice(&member.id.to_le_bytes());
            out.push(u8::from(member.is_learner) | u8::from(member.is_promotable) << 1);
            member.name.encode_field(out);
            member.peer_urls.encode_field(out);
            member.client_urls.encode_field(out);
        }
        self.removed.encode_field(out);
        let has_rule = self.version >= WITH_QUOTA_RULE;
        let quota = self.quota.or(has_rule.then_some(NO_QUOTA));
        if !self.alarms.is_empty() || quota.is_some() {
            put_count(out, self.alarms.len());
            for alarm in &self.alarms {
                alarm.encode(out);
            }
        }
        if let Some(quota) = quota {
            quota.encode(out);
            out.push(u8::from(self.is_full));
            out.extend(has_rule.then_some(u8::from(self.gives_way)));
            out.extend((self.version > WITH_QUOTA_RULE).then_some(self.version.0));
        }
    }

    /// Decodes a membership, up to the end of the bytes. Old encodings end after the members.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let count = reader.count(21, "member count")?;
        let mut membership = Self::default();
        for _ in 0..count {
            let id = reader.u64("member id")?;
            let flags = reader.u8("member flags")?;
            membership.insert(Member {
                id,
                name: Field::decode_field(reader, "member name")?,
                peer_urls: Field::decode_field(reader, "url")?,
                client_urls: Field::decode_field(reader, "url")?,
                is_learner: flags & 1 != 0,
                is_promotable: flags & 2 != 0,
            });
        }
        if reader.remaining() > 0 {
            membership.removed = Field::decode_field(reader, "removed member")?;
        }
        if reader.remaining() > 0 {
            for _ in 0..reader.count(Alarm::BYTES, "alarm count")? {
                membership.alarms.insert(Alarm::decode(reader)?);
            }
        }
        if reader.remaining() > 0 {
            membership.quota = Some(Quota::decode(reader)?).filter(|quota| *quota != NO_QUOTA);
            membership.is_full = reader.u8("state of the quota")? != 0;
        }
        if reader.remaining() > 0 {
            membership.gives_way = reader.u8("rule of the quota")? != 0;
            membership.version = WITH_QUOTA_RULE;
        }
        if reader.remaining() > 0 {
            membership.version = ClusterVersion(reader.u8("cluster version")?);
            if !(WITH_QUOTA_RULE..=ClusterVersion::NEWEST).contains(&membership.version) {
                return Err(reader.error("cluster version"));
            }
        }
        Ok(membership)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::tests::example;

    #[test]
    fn a_membership_round_trips_and_matches_the_golden_bytes() {
        let mut bytes = Vec::new();
        example().encode(&mut bytes);
        assert_eq!(
            bytes[..18],
            [2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, b'a']
        );
        let mut reader = Reader::new(&bytes);
        assert_eq!(Membership::decode(&mut reader).unwrap(), example());
        reader.finish().unwrap();
        let without_removed = bytes.len() - 4 - 16;
        for cut in (0..bytes.len()).filter(|cut| *cut != without_removed) {
            assert!(Membership::decode(&mut Reader::new(&bytes[..cut])).is_err());
        }
        let old = Membership::decode(&mut Reader::new(&bytes[..without_removed])).unwrap();
        assert!(old.removed.is_empty() && old.members == example().members);

        let mut limited = example();
        limited.quota = Some(Quota {
            member_id: 1,
            bytes: 2,
        });
        let before = bytes.len();
        bytes.clear();
        limited.encode(&mut bytes);
        assert_eq!(
            bytes[before..],
            [[0; 4].as_slice(), &[1, 0, 0, 0, 0, 0, 0, 0, 2], &[0; 8]].concat()
        );
        let decoded = Membership::decode(&mut Reader::new(&bytes));
        assert_eq!(decoded.unwrap(), limited);

        limited.set_quota(Quota {
            member_id: 1,
            bytes: 2 | Quota::GIVES_WAY,
        });
        let mut longer = Vec::new();
        limited.encode(&mut longer);
        assert_eq!(longer, [&bytes[..], &[1]].concat());
        let decoded = Membership::decode(&mut Reader::new(&longer));
        assert_eq!(decoded.unwrap(), limited);
    }
}
