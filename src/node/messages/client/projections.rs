//! Collects from all partitions how far their projections are behind.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::entities::projections::{LAGS, Lag, short_name};

use super::MessageClient;
use crate::error::Result;

const MISSED_DELETIONS: &str =
    "it was removed for more than 24 hours, and has missed deletions; empty its table, and raise its version";

/// How far a [projection](crate::entity::Projected) is behind its entities.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ProjectionStatus {
    /// The projection's entity kind and function, such as `cart.sales`.
    pub name: String,
    /// Number of partitions.
    pub partitions: u32,
    /// Number of partitions that responded, run the projection, and have started it for all their entities.
    pub started: u32,
    /// Number of entities with changes that the projection hasn't read. Entities for which the projection has
    /// yet to start are not counted.
    pub waiting: u64,
    /// Number of waiting entities whose last attempt failed.
    pub failing: u64,
    /// Age of the oldest unread change, in milliseconds. For an entity that keeps emitting events, the value
    /// can be up to twice the real age. If a primary doesn't have the projection, the value is at least the
    /// time for which the projection has been missing there.
    pub lag_ms: u64,
    /// Why the projection has not started in all partitions.
    pub reason: Option<String>,
}

impl ProjectionStatus {
    /// Returns whether the projection had read all changes at the time when its partitions were queried.
    pub const fn has_caught_up(&self) -> bool {
        self.started == self.partitions && self.waiting == 0
    }
}

impl MessageClient {
    pub(crate) async fn list_projections(&self) -> Result<Vec<ProjectionStatus>> {
        let kinds = self.entities.entity_kinds().all.iter();
        let mut names: BTreeSet<&str> =
            kinds.flat_map(|kind| &kind.projections).map(|info| info.name).collect();
        let members = self.partitions.snapshot().map(|snapshot| snapshot.members.clone()).unwrap_or_default();
        if names.is_empty() && !members.iter().any(|member| member.info.shows(Mark::Projects)) {
            return Ok(Vec::new());
        }

        let partitions = self.entities.partitions_with_entities()?;
        let requests = partitions.iter().map(|partition| (partition.index, Bytes::new())).collect();
        let replies = self.ask_each::<Vec<Lag>>(LAGS, requests).await;
        let lags: Vec<&Lag> = replies.values().flatten().collect();
        names.extend(lags.iter().map(|lag| &*lag.name));

        let now = self.partitions.runtime().lease_guard().clock().unix();
        let backlogs = &self.entities.entity_kinds().per_node.backlogs;
        let all_missing = backlogs.missing();
        let status = |name: &str| {
            let missing = all_missing.iter().filter(|it| it.name == name).min_by_key(|it| it.since);
            let mut total = Lag::total(name, lags.iter().copied());
            let missed_since = backlogs.missed_deletions_since(name);
            total.oldest =
                [total.oldest, missing.map(|it| it.since), missed_since].into_iter().flatten().min();

            let lacking =
                missing.map(|it| format!("{} lacks it or has not enabled it; finish the deploy", it.node));
            let running = lags.iter().filter(|lag| lag.name == name).count();
            let reason = if total.started as usize == partitions.len() {
                None
            } else if replies.len() < partitions.len() {
                Some("some partitions did not answer")
            } else if running < partitions.len() {
                lacking.as_deref().or(Some("some primaries don't run it; finish the deploy"))
            } else if missed_since.is_some() {
                Some(MISSED_DELETIONS)
            } else {
                Some("it is starting over")
            };
            ProjectionStatus {
                name: short_name(name).to_owned(),
                partitions: u32::try_from(partitions.len()).unwrap_or(u32::MAX),
                started: total.started,
                waiting: total.waiting,
                failing: total.failing,
                lag_ms: total.millis(now),
                reason: reason.map(str::to_owned),
            }
        };
        Ok(names.into_iter().map(status).collect())
    }
}
