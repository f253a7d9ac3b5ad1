//! The mirror's transactions at the destination, and the progress marker key that they check.

use varve_client::{Client, DeleteRangeRequest, PutRequest, TxnRequest};
use varve_types::{Compare, CompareTarget, RequestOp};

use super::Stop;
use super::position::Position;

/// Maximum bytes of keys and values in a transaction, unless one pair alone has more. Nodes accept 1.5 MiB by
/// default.
const MAX_BYTES: usize = 1 << 20;

/// A key at the destination with its new value, or with no value if it is deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeyUpdate {
    pub(super) key: Vec<u8>,
    pub(super) value: Option<Vec<u8>>,
}

impl KeyUpdate {
    fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Vec::len)
    }

    fn operation(&self) -> RequestOp<'_> {
        match &self.value {
            Some(value) => RequestOp::Put(PutRequest::new(&self.key, value)),
            None => RequestOp::DeleteRange(DeleteRangeRequest::key(&self.key)),
        }
    }
}

/// The key at the destination that holds the mirror's [`Position`].
#[derive(Debug)]
pub(super) struct Marker {
    pub(super) key: Vec<u8>,
    /// `None` if the destination has no such key yet.
    pub(super) position: Option<Position>,
    /// The mod revision of the progress marker key at the destination, or 0 if it is missing. Each
    /// transaction compares it, to detect another mirror's writes.
    pub(super) mod_revision: i64,
}

impl Marker {
    pub(super) async fn read(destination: &Client, key: Vec<u8>) -> Result<Self, Stop> {
        let found = destination.get(&key).await?;
        // If the position is unreadable, the mirror starts over with a first copy.
        let position = (found.as_ref()).map(|kv| Position::parse(&kv.value).unwrap_or_default());
        Ok(Self {
            key,
            position,
            mod_revision: found.map_or(0, |kv| kv.mod_revision),
        })
    }

    /// Writes the position if it has changed.
    pub(super) async fn move_to(
        &mut self,
        destination: &Client,
        position: Position,
    ) -> Result<(), Stop> {
        self.write(destination, &[], position).await
    }

    /// Returns the position for a transaction that does not complete a revision.
    fn partial(&self) -> Position {
        Position {
            is_partial: true,
            ..self.position.unwrap_or_default()
        }
    }

    async fn write(
        &mut self,
        destination: &Client,
        changes: &[KeyUpdate],
        reached: Position,
    ) -> Result<(), Stop> {
        let reached = (self.position != Some(reached)).then_some(reached);
        if changes.is_empty() && reached.is_none() {
            return Ok(());
        }
        let text = reached.map(|position| position.to_string());
        let marker = text
            .as_ref()
            .map(|text| RequestOp::Put(PutRequest::new(&self.key, text.as_bytes())));
        let operations = changes.iter().map(KeyUpdate::operation);
        let unmoved = Compare::equal(&self.key, CompareTarget::Mod(self.mod_revision));
        let request = TxnRequest {
            compare: vec![unmoved],
            success: operations.chain(marker).collect(),
            failure: Vec::new(),
        };
        let answer = destination.txn(request).await?;
        if !answer.body.succeeded {
            return Err(Stop::Overtaken);
        }
        if reached.is_some() {
            self.position = reached;
            self.mod_revision = answer.header.revision;
        }
        Ok(())
    }
}

/// Changes for one transaction.
#[derive(Debug)]
pub(super) struct MirrorBatch {
    changes: Vec<KeyUpdate>,
    bytes: usize,
    /// Maximum number of key changes in a transaction. One more operation is reserved for the key that
    /// records the mirror's progress.
    max_changes: usize,
}

impl MirrorBatch {
    pub(super) fn new(max_ops: usize) -> Self {
        Self {
            changes: Vec::new(),
            bytes: 0,
            max_changes: max_ops - 1,
        }
    }

    /// Returns whether the change fits into this batch. A transaction may change each key only
    /// once.
    pub(super) fn has_room(&self, change: &KeyUpdate) -> bool {
        self.has_room_for_all(std::slice::from_ref(change))
    }

    pub(super) fn has_room_for_all(&self, changes: &[KeyUpdate]) -> bool {
        let bytes = changes.iter().map(KeyUpdate::bytes).sum::<usize>();
        let is_new = |change: &KeyUpdate| self.changes.iter().all(|other| other.key != change.key);
        self.changes.is_empty() && changes.len() <= 1
            || self.changes.len() + changes.len() <= self.max_changes
                && self.bytes + bytes <= MAX_BYTES
                && changes.iter().all(is_new)
    }

    pub(super) fn push(&mut self, change: KeyUpdate) {
        self.bytes += change.bytes();
        self.changes.push(change);
    }

    /// Writes the changes, and advances the progress marker if `reached` is given. Returns the
    /// number of changes.
    pub(super) async fn commit(
        &mut self,
        destination: &Client,
        marker: &mut Marker,
        reached: Option<Position>,
    ) -> Result<u64, Stop> {
        let changes = std::mem::take(&mut self.changes);
        let bytes = std::mem::take(&mut self.bytes);
        let partial = marker.partial();
        let reached = reached.unwrap_or(partial);
        if bytes > MAX_BYTES {
            // Advance the progress marker in a separate transaction. Together with the marker, a
            // value of the maximum size would exceed the request size limit.
            marker.move_to(destination, partial).await?;
            marker.write(destination, &changes, partial).await?;
            marker.move_to(destination, reached).await?;
        } else {
            marker.write(destination, &changes, reached).await?;
        }
        Ok(changes.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(key: &str, bytes: usize) -> KeyUpdate {
        KeyUpdate {
            key: key.into(),
            value: Some(vec![0; bytes]),
        }
    }

    #[test]
    fn a_make_mirror_batch_stays_within_a_transactions_limits_and_has_no_duplicate_key() {
        let mut batch = MirrorBatch::new(3);
        assert!(batch.has_room(&change("large", MAX_BYTES + 1)));
        batch.push(change("a", 1));
        assert!(!batch.has_room(&change("a", 1)), "the key is there already");
        assert!(!batch.has_room(&change("b", MAX_BYTES)));
        assert!(!batch.has_room_for_all(&[change("b", 1), change("c", 1)]));
        assert!(batch.has_room(&change("b", 1)));
        batch.push(change("b", 1));
        assert!(!batch.has_room(&change("c", 1)));
    }
}
