//! Orders about one node: drain it, cancel a drain, change its weight.
//!
//! ```text
//!  drain · undrain · weight ─▶ Order (core) ─ committed under a reserved key ─▶ the leader computes the next snapshot
//!                                  └ rejected because the key was changed meanwhile: repeated with the new value
//! ```

use std::time::Duration;

use tokio::time::Instant;
use tumen_actors::names::DepartingChildren;
use tumen_actors::node::ConfigFailure;
use tumen_core::cluster::configuration::{Configuration, Refused};
use tumen_core::cluster::consensus::requests::{ClusterReply, ClusterRequest};
use tumen_core::cluster::membership::member::Status;
use tumen_core::cluster::placement::coordinator::{AskError, Departure};
use tumen_core::cluster::placement::drains::{self, NodeOrder, NodeOrderError, Progress, Stage};
use tumen_core::cluster::placement::pins::Pins;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::names::{ChildStatus, Claim, Name};
use tumen_core::partitions::public_error::CallError;
use tumen_core::supervision::Role;
use tumen_core::{NodeName, Version};

use crate::audit;
use crate::error::{Error, Result};
use crate::node::children::supervision::unhealthy::TroubledActor;
use crate::node::membership::cluster_client::{ClusterClient, unexpected_response};

/// Maximum time until a majority of the voters has committed an order.
const COMMIT_WITHIN: Duration = Duration::from_secs(10);
/// Maximum time for a node to hand over its primaries.
pub(crate) const DRAIN_WITHIN: Duration = Duration::from_secs(60);

/// Time to wait for the leader's next snapshot. A later one still takes effect.
const SNAPSHOT_WITHIN: Duration = Duration::from_secs(5);
/// Interval between two checks of the newest snapshot.
pub(crate) const POLL_EVERY: Duration = Duration::from_millis(20);

/// The part of a node that commits orders about members, and follows their progress. Cheap to clone.
#[derive(Clone)]
pub(crate) struct NodeOrders {
    cluster: ClusterClient,
}

impl NodeOrders {
    pub(crate) const fn new(cluster: ClusterClient) -> Self {
        Self { cluster }
    }

    /// Adds the children of a departing node to the progress of its replicas.
    pub(crate) fn add_children(&self, progress: &mut Progress, snapshot: &Snapshot, node: &NodeName) {
        if progress.stage == Stage::None {
            return;
        }
        let children = DepartingChildren::of(self.cluster.runtime().names().table(), snapshot, node);
        progress.children = u32::try_from(children.moving).unwrap_or(u32::MAX);
        progress.children_staying = u32::try_from(children.staying).unwrap_or(u32::MAX);
        progress.waits_for =
            children.first.iter().map(|(name, claim)| self.describe_wait(name, claim)).collect();
        if progress.stage == Stage::Drained && progress.children > 0 {
            progress.stage = Stage::Draining;
        }
    }

    fn describe_wait(&self, name: &Name, claim: &Claim) -> String {
        let name = name.to_string();
        let mut unhealthy = TroubledActor::all(self.cluster.runtime()).into_iter();
        if let Some(actor) =
            unhealthy.find(|it| it.name == name && matches!(it.role, Role::Child | Role::Singleton))
        {
            return format!("{name}: {}", actor.detail);
        }
        match claim.child().map(|child| &child.status) {
            Some(ChildStatus::Running { .. }) => {
                format!("{name}: it serves until another node can start it")
            }
            Some(ChildStatus::Stopping { .. }) => format!("{name}: its handler or its hooks still run"),
            Some(ChildStatus::Waiting | ChildStatus::Starting { .. }) | None => {
                format!("{name}: it has not started again yet")
            }
        }
    }

    /// Commits an order that is derived from the present snapshot and configuration. Returns whether anything had to change.
    pub(crate) async fn commit_order(
        &self,
        make_order: impl Fn(&Snapshot, &Configuration) -> Result<Option<NodeOrder>, NodeOrderError>,
    ) -> Result<bool> {
        let deadline = Instant::now() + COMMIT_WITHIN;
        loop {
            let snapshot = self.cluster.counted_snapshot().await?;
            let Some(order) =
                make_order(&snapshot, self.cluster.runtime().configuration().view().configuration())?
            else {
                return Ok(false);
            };
            let within = deadline.saturating_duration_since(Instant::now());
            match self.cluster.runtime().carry_out(order, within).await {
                Ok(_) => return Ok(true),
                // Another client changed the key. This node receives the change in a moment.
                Err(ConfigFailure::Refused(Refused::Differs { .. })) if Instant::now() < deadline => {
                    tokio::time::sleep(POLL_EVERY).await;
                }
                Err(ConfigFailure::Call(CallError::NoQuorum)) => return Err(Error::NoLeader),
                Err(ConfigFailure::Call(CallError::Timeout { .. })) => return Err(Error::NoAnswer),
                Err(err) => return Err(err.into()),
            }
        }
    }

    /// Commits a change of the pins. Returns whether anything had to change.
    pub(crate) async fn change_pins(&self, change: &(dyn Fn(&mut Pins, &Snapshot) + Sync)) -> Result<bool> {
        self.commit_order(|snapshot, configuration| {
            let mut pins = Pins::of(configuration, &snapshot.members);
            change(&mut pins, snapshot);
            pins.to_order(configuration)
        })
        .await
    }

    /// Cancels a drain. Returns whether the node was drained.
    pub(crate) async fn undrain(&self, node: &NodeName) -> Result<bool> {
        // The node's pins are ignored but still stored, and would count again once it is up.
        self.commit_order(|snapshot, all| Pins::of(all, &snapshot.members).to_order(all)).await?;
        self.commit_order(|snapshot, all| drains::undrain(snapshot, all, node)).await
    }

    /// Waits for a snapshot that meets a condition, for at most [`SNAPSHOT_WITHIN`].
    pub(crate) async fn await_snapshot(&self, condition: impl Fn(&Snapshot) -> bool) {
        let deadline = Instant::now() + SNAPSHOT_WITHIN;
        while Instant::now() < deadline
            && !self.cluster.snapshot().is_some_and(|snapshot| condition(&snapshot))
        {
            tokio::time::sleep(POLL_EVERY).await;
        }
    }

    pub(crate) fn is_up(&self, node: &NodeName) -> bool {
        let snapshot = self.cluster.snapshot();
        snapshot.is_some_and(|snapshot| {
            snapshot.member(node.as_str()).is_some_and(|member| member.status == Status::Up)
        })
    }

    /// Returns whether the node is a member in this node's snapshot. If not, the leader decides.
    pub(crate) fn is_member(&self, node: &NodeName) -> bool {
        let snapshot = self.cluster.snapshot();
        snapshot.is_some_and(|snapshot| snapshot.member(node.as_str()).is_some())
    }

    /// Sends the command to the leader, which responds once the node has no primaries.
    pub(crate) async fn request_departure(&self, node: NodeName, leave: bool) -> Result<Version> {
        let what = drain_text(&node, leave);
        let request = ClusterRequest::Depart { node, departure: Departure::Drain { leave } };
        let done = match self.cluster.request_leader(request, DRAIN_WITHIN).await {
            Ok(ClusterReply::Done { version }) => Ok(version),
            Ok(other) => Err(unexpected_response(&other)),
            Err(err) => Err(err),
        };
        audit::record_program_call(self.cluster.own_name(), &what, &done);
        done
    }
}

pub(crate) fn drain_text(node: &NodeName, leave: bool) -> String {
    format!("drain {node}{}", if leave { " and remove it from the cluster" } else { "" })
}

impl From<NodeOrderError> for Error {
    fn from(unfit: NodeOrderError) -> Self {
        match unfit {
            NodeOrderError::NoSuchNode(node) => Self::Refused(AskError::NoSuchNode(node)),
            NodeOrderError::Left(_)
            | NodeOrderError::Stopping(_)
            | NodeOrderError::Unreachable(_)
            | NodeOrderError::TooManyPins
            | NodeOrderError::Weight(_) => Self::rejected(unfit),
        }
    }
}
