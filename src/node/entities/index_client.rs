//! Queries an index in all partitions, with one request to each node.
//!
//! ```text
//!  lookup ─▶ each node ─▶ the partitions that it leads ─▶ it merges their rows ─▶ the caller merges those of the nodes
//!               └─ no answer ─▶ the caller asks these partitions itself, and so follows their failover
//! ```

pub(crate) mod agreements;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::encoding::Encoding;
use tumen_core::entities::indexes::address_of;
use tumen_core::entities::indexes::requests::{
    CHECK, Check, Checked, FIND, Find, Findings, OTHER_PROGRAM, Wanted,
};
use tumen_core::partitions::request::MessageId;
use tumen_core::partitions::routing::RouteError;
use tumen_core::{NodeName, PartitionId};
use tumen_entities::EntityKinds;

use self::agreements::{Agreements, primaries};
use crate::error::{Error, Result};
use crate::message::{decode, encode};
use crate::node::membership::cluster_client::ClusterClient;
use crate::node::membership::peer_query::PeerQuery;
use crate::node::workers::message_names::is_unknown_type;
use crate::node::workers::partition_client::PartitionClient;

/// Number of partitions that one node queries concurrently.
const CONCURRENCY: usize = 256;

/// The part of a node that reads indexes. Cheap to clone.
#[derive(Clone)]
pub(crate) struct IndexClient {
    cluster: ClusterClient,
    partitions: PartitionClient,
    agreements: Arc<Agreements>,
    kinds: EntityKinds,
}

/// A request for several partitions.
#[derive(Serialize, Deserialize)]
struct Inquiry {
    find: Find,
    partitions: Vec<PartitionId>,
    within: Duration,
}

impl IndexClient {
    pub(crate) fn new(cluster: ClusterClient, partitions: PartitionClient, kinds: &EntityKinds) -> Self {
        let agreements = Arc::new(Agreements::new(partitions.clone(), cluster.own_name().clone(), kinds));
        Self { cluster, partitions, agreements, kinds: kinds.clone() }
    }

    pub(crate) fn call_deadline(&self) -> Duration {
        self.partitions.call_options().within
    }

    pub(crate) fn partition_count(&self) -> Result<u32> {
        Ok(self.partitions.snapshot().ok_or(RouteError::NoPlan)?.users().spec.partitions)
    }

    /// Returns the merged responses of all partitions. They are not ready if a primary's values differ from this
    /// program's.
    pub(crate) fn find<'a>(&'a self, find: &'a Find, within: Duration) -> BoxFuture<'a, Result<Findings>> {
        Box::pin(async move {
            let deadline = Instant::now() + within;
            loop {
                let before = self.partitions.snapshot().ok_or(RouteError::NoPlan)?;
                let mut findings = self.ask_nodes(&before, find, deadline - Instant::now()).await?;
                if findings.unready == 0 {
                    match self.agreements.difference(find.index, &before, deadline).await {
                        Ok(None) => {}
                        Ok(Some(difference)) => findings = Findings::hindered(difference),
                        Err(err) => findings = Findings::hindered(format!("its sample has failed: {err}")),
                    }
                }

                // After a move, a boot without a sample may have answered, or one that knows the index by another number.
                let after = self.partitions.snapshot().ok_or(RouteError::NoPlan)?;
                let has_same_boots = || {
                    let sampled = primaries(&before);
                    primaries(&after).iter().all(|boot| sampled.contains(boot))
                };
                if after.version == before.version || findings.unready == 0 && has_same_boots() {
                    return Ok(findings);
                }
            }
        })
    }

    /// Continues the comparison of an index in one partition. `None`: it is not ready there.
    pub(crate) async fn check(&self, partition: PartitionId, check: &Check) -> Result<Option<Checked>> {
        let deadline = Instant::now() + self.call_deadline();
        let check = Check { index: address_of(check.index), ..check.clone() };
        Ok(self.call::<Option<Checked>>(partition, CHECK, &check, deadline).await?.flatten())
    }

    /// Responds to an [`Inquiry`]. Returns `None` if it has failed, and its sender then finds out why.
    pub(crate) async fn answer(&self, request: &[u8]) -> Option<Vec<u8>> {
        let Inquiry { find, partitions, within } = decode(request, Encoding::Positional).ok()?;
        let deadline = Instant::now().checked_add(within)?;
        let findings = self.ask_partitions(&partitions, &find, deadline).await.ok()?;

        pack(&findings)
    }

    async fn ask_nodes(&self, snapshot: &Snapshot, find: &Find, within: Duration) -> Result<Findings> {
        let mut by_node = BTreeMap::<&NodeName, Vec<PartitionId>>::new();
        for partition in (0..snapshot.users().spec.partitions).map(PartitionId::user) {
            let primary = snapshot.primary_of(partition).map(|(boot, _)| &boot.node);
            by_node.entry(primary.unwrap_or(self.cluster.own_name())).or_default().push(partition);
        }

        let find = Find { index: address_of(find.index), ..find.clone() };
        let ask = |(node, partitions)| self.ask_node(node, partitions, &find, within);
        let asked: Vec<_> = by_node.into_iter().map(ask).collect();
        Ok(Findings::merge(&try_join_all(asked).await?, find.wanted))
    }

    async fn ask_node(
        &self,
        node: &NodeName,
        partitions: Vec<PartitionId>,
        find: &Find,
        within: Duration,
    ) -> Result<Findings> {
        let deadline = Instant::now() + within;
        let inquiry = Inquiry { find: find.clone(), partitions, within: within / 2 };
        if node != self.cluster.own_name()
            && let Ok(request) = encode(&inquiry, Encoding::Positional)
            && let Ok(response) = self.cluster.ask(node, PeerQuery::FIND, &request, inquiry.within).await
            && let Some(findings) = unpack(&response)
        {
            return Ok(findings);
        }
        self.ask_partitions(&inquiry.partitions, find, deadline).await
    }

    /// Requests from each partition its share of a page, and further rows only if all of that share is on the page.
    async fn ask_partitions(
        &self,
        partitions: &[PartitionId],
        find: &Find,
        deadline: Instant,
    ) -> Result<Findings> {
        let Wanted::Rows { limit, is_descending } = find.wanted else {
            return Ok(Findings::merge(&self.ask_each(partitions, find, deadline).await?, find.wanted));
        };
        let share = limit.min((limit / partitions.len().max(1) as u32).saturating_mul(2).saturating_add(6));
        let for_share = Find { wanted: Wanted::Rows { limit: share, is_descending }, ..find.clone() };
        let shares = self.ask_each(partitions, &for_share, deadline).await?;
        let page = Findings::merge(&shares, find.wanted);
        if share == limit || page.unready > 0 {
            return Ok(page);
        }

        let mut further = Vec::new();
        for (partition, response) in partitions.iter().zip(shares) {
            let Some((last, end)) = response.rows.get(share as usize - 1).zip(page.rows.last()) else {
                continue;
            };
            let is_on_page = if is_descending { last >= end } else { last <= end };
            if is_on_page {
                let mut rest = find.clone();
                rest.range.continue_after(last, is_descending);
                further.push(async move { self.ask_one(*partition, &rest, deadline).await });
            }
        }

        let mut responses = try_join_all(further).await?;
        responses.push(page);
        Ok(Findings::merge(&responses, find.wanted))
    }

    async fn ask_each(
        &self,
        partitions: &[PartitionId],
        find: &Find,
        deadline: Instant,
    ) -> Result<Vec<Findings>> {
        let mut responses = self.kinds.per_node.indexes.find(partitions, find);
        let mut missing: Vec<_> =
            partitions.iter().zip(&mut responses).filter(|(_, it)| it.is_none()).collect();
        for chunk in missing.chunks_mut(CONCURRENCY) {
            let asked: Vec<_> = chunk.iter().map(|(id, _)| self.ask_one(**id, find, deadline)).collect();
            for ((_, response), findings) in chunk.iter_mut().zip(try_join_all(asked).await?) {
                **response = Some(findings);
            }
        }
        Ok(responses.into_iter().map(Option::unwrap_or_default).collect())
    }

    async fn ask_one(&self, partition: PartitionId, find: &Find, deadline: Instant) -> Result<Findings> {
        let mut rest: Option<Find> = None;
        let mut counted = 0;
        loop {
            let mut findings = match self.call(partition, FIND, rest.as_ref().unwrap_or(find), deadline).await
            {
                Ok(Some(findings)) => findings,
                Ok(None) => Findings::hindered(OTHER_PROGRAM),
                Err(err) if find.wanted == Wanted::Status => {
                    Findings::hindered(format!("{partition} does not answer: {err}"))
                }
                Err(err) => return Err(err),
            };
            findings.count += counted;
            counted = findings.count;

            match findings.rows.last() {
                Some(last) if find.wanted == Wanted::Count => {
                    rest.get_or_insert_with(|| find.clone()).range.continue_after(last, false);
                }
                _ => return Ok(findings),
            }
        }
    }

    /// `None`: the primary's program has no entities, or its release has no indexes.
    async fn call<R: DeserializeOwned>(
        &self,
        partition: PartitionId,
        message: MessageId,
        request: &(impl Serialize + Sync),
        deadline: Instant,
    ) -> Result<Option<R>> {
        self.partitions.check_served(|| Ok(partition))?;
        let body = encode(request, Encoding::Positional).map_err(Error::runtime_rejection)?;
        let options = CallOptions { within: deadline - Instant::now(), ..self.partitions.call_options() };
        let reply =
            self.partitions.runtime().router().call_partition(partition, message, body, options).await;
        self.partitions.check_cause(&reply, || Ok(partition))?;
        if reply.as_ref().is_err_and(is_unknown_type) {
            return Ok(None);
        }

        let unreadable =
            |reason| Error::runtime_rejection(format!("the reply of {partition} cannot be read: {reason}"));
        decode(&reply?, Encoding::Positional).map(Some).map_err(unreadable)
    }
}

/// A response begins with the keyword of its request.
fn pack(value: &impl Serialize) -> Option<Vec<u8>> {
    Some(PeerQuery::FIND.encode(&encode(value, Encoding::Positional).ok()?))
}

fn unpack<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    decode(PeerQuery::FIND.argument_of(bytes)?, Encoding::Positional).ok()
}
