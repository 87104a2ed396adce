//! Creates the sets of a node, and has their directories take the next steps.
//!
//! The nodes that declare a set do this, and so does the primary of its directory. Each step follows from the directory alone,
//! so a resize continues after any crash.

use std::time::Duration;

use tokio::time::Instant;
use tumen_actors::maintenance_timer;
use tumen_actors::supervision::Reported;
use tumen_core::names::children::shards::{self, SetCommand};
use tumen_core::names::{FencingToken, Name, Specification, directory_of};
use tumen_core::supervision::{ActorName, Trouble};
use tumen_core::{SortedMap, Version};

use super::jobs;
use super::shards::Sets;
use super::shards::sets::{FOLLOW_EVERY, KnownSet, SetProgress};
use crate::error::Result;
use crate::node::handle::Node;

const REVIEW_EVERY: Duration = Duration::from_millis(500);

/// Time after which a set is reported that no member declares.
const UNDECLARED_AFTER: Duration = Duration::from_secs(4);

/// The reviews of one set on one node.
struct Keeper<'a> {
    node: &'a Node,
    sets: &'a Sets,
    name: Name,
    /// The record and the snapshot at this node's last order as the primary.
    advanced_at: Option<(FencingToken, Version)>,
    undeclared_since: Option<Instant>,
    reported: Option<(String, Reported)>,
}

/// Runs for as long as the node.
pub(crate) async fn keep_sets(node: Node) {
    if node.serving().await.is_err() {
        return;
    }
    let sets = &node.shard_client().sets;
    let mut keepers: SortedMap<Name, Keeper<'_>> = SortedMap::new();

    while !node.runtime().is_ending() {
        let names = sets.names();
        keepers.retain(|name, _| names.contains(name));

        let mut is_changing = false;
        for name in names {
            let keeper = keepers.entry(name.clone()).or_insert_with(|| Keeper::new(&node, name));
            match keeper.review().await {
                Ok(progress) => is_changing |= progress != SetProgress::Complete,
                Err(error) => {
                    tracing::debug!(set = %keeper.name, %error, "set not brought up to date, retrying");
                }
            }
        }

        if is_changing {
            tokio::time::sleep(FOLLOW_EVERY).await;
        } else {
            maintenance_timer::pause(REVIEW_EVERY).await;
        }
    }
}

impl<'a> Keeper<'a> {
    fn new(node: &'a Node, name: Name) -> Self {
        let sets = &node.shard_client().sets;
        Self { node, sets, name, advanced_at: None, undeclared_since: None, reported: None }
    }

    async fn review(&mut self) -> Result<SetProgress> {
        let sets = self.sets;
        let Some(snapshot) = self.node.snapshot() else { return Ok(SetProgress::Complete) };
        let primary = snapshot.primary_of(directory_of(&self.name));
        let leads = primary.is_some_and(|(primary, _)| primary == self.node.id());
        let declared = sets.declaration(&self.name);
        let known = sets.get(&self.name);
        let obstacle = sets.obstacle(&self.name);

        if let Some(known) = &known
            && (leads || (declared.is_some() && obstacle.is_none()))
        {
            let progress = sets.progress(known);
            // Only the directory sees shards that a node has brought back beyond the count.
            let present = Some((known.meta.number, snapshot.version));
            if progress == SetProgress::Due || (leads && self.advanced_at != present) {
                sets.send(&self.name, SetCommand::Advance).await?;
                self.advanced_at = present;
                return Ok(SetProgress::Due);
            }
            if progress == SetProgress::Ending {
                return Ok(progress);
            }
        }

        match (declared, obstacle, known) {
            // The job still runs in the form of a previous deploy.
            (Some(_), _, None) if jobs::awaits_own_form(self.node, &self.name) => self.reported = None,
            (Some(declared), Some(reason), _) => self.report(&declared.spec, Trouble::FailsToStart, reason),
            (Some(declared), None, None) => {
                self.reported = None;
                sets.send(&self.name, declared.creation()).await?;
                return Ok(SetProgress::Due);
            }
            (Some(declared), None, Some(known)) if declared.mapping != known.record.mapping => {
                let detail = format!(
                    "the set keeps its mapping `{}`, because with `{}` its saved state would belong to other keys; declare \
                     the former mapping, or give the set a new name",
                    known.record.mapping, declared.mapping
                );
                self.report(&declared.spec, Trouble::FailsToStart, detail);
            }
            (None, _, Some(known)) if leads => self.report_if_undeclared(&known).await,
            _ => self.reported = None,
        }
        Ok(SetProgress::Complete)
    }

    async fn report_if_undeclared(&mut self, known: &KnownSet) {
        if !self.node.inquiries().declarations.none_declares(&shards::key_of(&self.name)).await {
            self.undeclared_since = None;
            self.reported = None;
        } else if self.undeclared_since.get_or_insert_with(Instant::now).elapsed() >= UNDECLARED_AFTER {
            let name = &self.name;
            let detail = if self.sets.table().job(name).is_some() {
                format!(
                    "this job is kept; `tumen jobs remove {name}` deletes it with its history and saved state"
                )
            } else {
                format!(
                    "this set of shards is kept; `tumen shards remove {name}` deletes it with its schedules and saved state"
                )
            };
            self.report(&known.record.spec, Trouble::Undeclared, detail);
        }
    }

    fn report(&mut self, spec: &Specification, problem: Trouble, detail: String) {
        if self.reported.as_ref().is_some_and(|(known, _)| *known == detail) {
            return;
        }
        self.reported = None;
        let actor = ActorName::singleton(&spec.kind, &self.name);
        let reported =
            self.node.runtime().lease_guard().actor_tracker().report(actor, problem, detail.clone());
        self.reported = Some((detail, reported));
    }
}
