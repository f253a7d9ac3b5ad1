//! Puts of the `/v2` API.

use varve_types::{KeyValue, PutRequest, in_order_key};

use super::error::Result;
use super::reply::ReplyBudget;
use super::write::{BatchWriter, Special};

impl BatchWriter<'_> {
    /// Writes a key with the extra options of the `/v2` API, such as a TTL or an in-order name.
    pub(super) fn put_node(
        &mut self,
        put: &PutRequest<'_>,
        budget: &mut ReplyBudget,
    ) -> Result<Option<KeyValue>> {
        let node = put.node;
        let revision = self.next_revision().main;
        let in_order = node.in_order.then(|| in_order_key(put.key, revision));
        let in_order = in_order.transpose()?;
        if node.ttl > 0 {
            self.grant_to_key(put.lease, node.ttl)?;
        }
        let put = PutRequest {
            key: in_order.as_deref().unwrap_or(put.key),
            ..*put
        };
        let special = Special {
            action: node.action,
            life: node.is_new.then_some((revision, 1)),
            compressed: None,
        };
        self.put_version(&put, special, budget)
    }
}
