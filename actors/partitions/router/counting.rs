//! Finds the node and the kind for which the [outcome](crate::calls::outcomes) of a call counts.

use tumen_core::entities::requests::{CALL, Envelope, QUERY};
use tumen_core::ids::{MessageId, NodeName};
use tumen_core::supervision::Role;

use super::Router;
use super::call::Call;
use super::casts::LineId;
use super::routes::Target;
use crate::calls::outcomes::CountedCall;
use crate::transport::Deadline;

impl Router {
    /// Begins to count a call of the application to a worker or an entity on this node.
    #[inline(always)]
    pub(crate) fn count(
        &self,
        node: Option<&NodeName>,
        message: MessageId,
        body: &[u8],
        deadline: Deadline,
    ) -> CountedCall<'_> {
        let outcomes = &self.shared.outcomes;
        if message == CALL || message == QUERY {
            let kind = Envelope::peek_id(body).and_then(|id| id.split(|byte| *byte == b'/').next());
            return outcomes.begin(node, Role::Entity, kind.unwrap_or_default(), deadline);
        }

        if let Some(kind) = self.shared.kinds.kind_of(message) {
            return outcomes.begin(node, Role::Worker, kind.name.as_str().as_bytes(), deadline);
        }

        let learned = self.shared.kinds.learned();
        let kind = learned.get(&message).map_or("unknown", |it| it.kind.as_str());
        outcomes.begin(node, Role::Worker, kind.as_bytes(), deadline)
    }

    /// Counts a message to a worker for the list of the busiest keys.
    #[inline]
    pub fn count_key(&self, key: &[u8], message: MessageId) {
        // An entity is counted where it runs.
        if message == CALL || message == QUERY {
            return;
        }
        self.shared.lease_guard.actor_tracker().usage().count_key(key, || {
            let partition = self.shared.routes.partition_of(&Target::Key(key))?;
            Some(LineId::of(&self.shared.kinds, partition, message).receiver(&self.shared.kinds))
        });
    }

    /// As [`Self::count`], for a call that has not looked up its primary.
    pub(super) fn count_unsent(&self, call: &Call<'_>, deadline: Deadline) -> CountedCall<'_> {
        let table = self.routing_table();
        let route = self.shared.routes.partition_of(&call.target).and_then(|it| table.primary_of(it).ok());
        self.count(route.map(|it| &it.primary.node), call.message, &call.body, deadline)
    }
}
