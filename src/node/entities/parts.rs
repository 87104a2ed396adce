//! Creates the components that exist only with the feature `entities`.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use super::entity_events::EventRequests;
use super::entity_records::EntityClient;
use super::index_client::IndexClient;
use super::wait_channels::WaitChannels;
use super::waiting_queries::WaitingQueries;
use crate::entity_kinds::OwnKinds;
use crate::error::Result;
use crate::node::backup::entity_export::EntityCopies;
use crate::node::membership::cluster_client::ClusterClient;
use crate::node::messages::client::MessageClient;
use crate::node::workers::message_names::MessageSender;
use crate::node::workers::partition_client::PartitionClient;
use crate::stored_state::rewriting::Unknown;

/// The clients of entities, and of their events, messages and indexes.
pub(crate) struct EntityParts {
    pub(crate) client: EntityClient,
    pub(crate) events: EventRequests,
    pub(crate) waiting_queries: WaitingQueries,
    pub(crate) messages: MessageClient,
    pub(crate) indexes: IndexClient,
}

impl EntityParts {
    /// `stopped` cancels the watches of entities.
    pub(crate) fn new(
        kinds: &OwnKinds,
        cluster: &ClusterClient,
        partitions: &PartitionClient,
        sender: &Arc<MessageSender>,
        stopped: &CancellationToken,
    ) -> Self {
        let copies = EntityCopies::new(partitions.clone());
        let client = EntityClient::new(partitions.clone(), copies, kinds.kinds().clone());
        let channels = WaitChannels::new(partitions.clone());
        Self {
            indexes: IndexClient::new(cluster.clone(), partitions.clone(), kinds.kinds()),
            waiting_queries: WaitingQueries::new(partitions.clone(), Arc::clone(&channels)),
            events: EventRequests::new(partitions.clone(), client.clone(), channels, stopped.clone()),
            messages: MessageClient::new(partitions.clone(), client.clone(), Arc::clone(sender)),
            client,
        }
    }

    /// Deletes all entities of a kind that no member declares.
    pub(crate) async fn delete_undeclared(&self, kind: &str) -> Result<()> {
        self.client.delete_undeclared(kind).await
    }

    /// Writes all entities of a kind again, and returns their number.
    pub(crate) async fn rewrite(&self, kind: &str, unknown: Unknown) -> Result<u64> {
        self.client.rewrite_all(kind, unknown).await
    }
}
