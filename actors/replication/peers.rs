//! Queries other nodes about their replicas, and measures the link between the bursts of a transfer.

use std::time::Duration;

use bytes::BytesMut;
use tokio::time::Instant;
use tumen_core::cluster::membership::member::Member;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{NodeName, PartitionId};
use tumen_core::partitions::transfers::messages::{ReplicaRequest, ReplicaRequestReply};
use tumen_core::partitions::transfers::window::BurstWindow;

use crate::codec;
use crate::transport::{DATA_LEN_MAX, LaneError, Service, Transport};

/// Maximum wait for a round trip. A longer round trip doesn't abort the transfer.
const ROUND_TRIP_WITHIN: Duration = Duration::from_secs(5);
/// Delay after a round trip that failed.
const FAILURE_PAUSE: Duration = Duration::from_millis(50);

/// The other nodes, as far as this one can reach them.
pub(super) struct Peers {
    transport: Transport,
}

impl Peers {
    pub(super) const fn new(transport: Transport) -> Self {
        Self { transport }
    }

    pub(super) fn is_connected(&self, node: &NodeName) -> bool {
        self.transport.is_connected(node)
    }

    /// Sends a question about its replicas to another node.
    pub(super) async fn ask(
        &self,
        to: &NodeName,
        request: ReplicaRequest,
        within: Duration,
    ) -> Result<ReplicaRequestReply, LaneError> {
        let encode = |buffer: &mut BytesMut| {
            codec::encode_into(&request, buffer).expect("a question is small and encodable");
        };
        let reply = self.transport.call(to, Service::Handover, within, encode).await?;
        codec::decode(&reply, DATA_LEN_MAX).map_err(|error| {
            tracing::warn!(from = %to, %error, "malformed reply to a replica request dropped");
            LaneError::Unanswered
        })
    }

    /// The members that may have a replica, those that count first. A node that was absent, or has lost its weight, may keep one
    /// that no snapshot names.
    pub(super) fn possible_holders<'a>(
        &self,
        snapshot: &'a Snapshot,
        partition: PartitionId,
    ) -> Vec<&'a Member> {
        let counts =
            |member: &Member| snapshot.assignment(partition).is_some_and(|it| it.is_in_sync(member.name()));
        let responses = |member: &Member| self.is_connected(member.name());
        let mut members: Vec<_> = snapshot
            .members
            .iter()
            .filter(|member| member.info.weight > 0 || counts(member) || responses(member))
            .collect();
        members.sort_by_key(|member| !counts(member));
        members
    }

    /// Waits until a burst has passed the link to a node, and sets the size of the next one.
    pub(super) async fn finish_burst(&self, to: &NodeName, window: &mut BurstWindow) {
        // The task that writes the burst runs first.
        tokio::task::yield_now().await;
        if let Some(first) = self.round_trip(to).await {
            if window.handle_round_trip(first) {
                return;
            }
            if let Some(second) = self.round_trip(to).await {
                return window.handle_second_round_trip(first, second);
            }
        }
        *window = BurstWindow::default();
        tokio::time::sleep(FAILURE_PAUSE).await;
    }

    /// Measures the current latency of requests to a node, with an empty frame. Every version responds to that
    /// immediately.
    async fn round_trip(&self, to: &NodeName) -> Option<Duration> {
        let sent_at = Instant::now();
        self.transport.call(to, Service::Replication, ROUND_TRIP_WITHIN, |_| {}).await.ok()?;
        Some(sent_at.elapsed())
    }

    pub(super) const fn transport(&self) -> &Transport {
        &self.transport
    }
}
