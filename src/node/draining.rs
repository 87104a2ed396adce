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
use tumen_actors::task;
use tumen_core::cluster::configuration::{Configuration, Refused};
use tumen_core::cluster::coordinator::{AskError, Departure};
use tumen_core::cluster::drains::{self, NodeOrder, NodeOrderError, Progress, Stage};
use tumen_core::cluster::member::Status;
use tumen_core::cluster::release::Release;
use tumen_core::cluster::requests::{ClusterReply, ClusterRequest};
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::cluster::weights;
use tumen_core::names::{ChildStatus, Claim, Name};
use tumen_core::partitions::request::CallError;
use tumen_core::supervision::Role;
use tumen_core::{NodeName, Version};

use super::admin::Admin;
use super::cluster_client::ClusterClient;
use super::leader_requests::unexpected_answer;
use super::supervision::troubled::TroubledActor;
use crate::audit;
use crate::error::{Error, Result};

/// Maximum time until a majority of the voters has committed an order.
const COMMIT_WITHIN: Duration = Duration::from_secs(10);
/// Maximum time for a node to hand over its primaries.
const DRAIN_WITHIN: Duration = Duration::from_secs(60);
/// Time to wait for the node's other replicas to move. They keep moving after that.
const REPLICAS_WITHIN: Duration = Duration::from_secs(10);
/// Time to wait for the leader's next snapshot. A later one still takes effect.
const SNAPSHOT_WITHIN: Duration = Duration::from_secs(5);
/// Interval between two checks of the newest snapshot.
const POLL_EVERY: Duration = Duration::from_millis(20);

impl Admin<'_> {
    /// Hands over the primaries of this node, and its replicas that other nodes can hold instead. The node receives no new
    /// partitions. It keeps running as a member. See [`Admin::drain_node`].
    ///
    /// # Errors
    /// As [`Admin::drain_node`].
    pub async fn drain(self) -> Result<Version> {
        self.drain_node(self.node.name().clone(), false).await
    }

    /// Drains a node: the node hands over its primaries, and each replica that another node can hold instead. With `leave`
    /// it hands over all replicas and then leaves the cluster.
    ///
    /// The method returns when the drain is complete. If moving the replicas takes longer than 10 s, it returns once the
    /// node has no primaries, and its children run elsewhere.
    /// The replicas keep moving, and [`Admin::drain_progress`] returns the progress. The drain is
    /// committed and survives a change of the leader. It ends with [`Admin::undrain_node`] or when the node's process
    /// restarts.
    ///
    /// # Errors
    /// No member has this name, or the cluster has no leader: nothing changed. [`Error::NoAnswer`]: other nodes have not
    /// taken over everything within 60 s. They continue.
    pub async fn drain_node(self, node: NodeName, leave: bool) -> Result<Version> {
        if !self.node.orders().supports_node_orders(&node) {
            return self.node.orders().request_departure(node, leave).await;
        }
        self.begin_drain(&node, leave).await?;
        let begun = Instant::now();
        loop {
            let progress = self.drain_progress(&node).await?;
            // A node with the status `Up` has not received the order yet.
            let serves = progress.primaries > 0 || progress.children > 0 || self.node.orders().is_up(&node);
            if progress.is_done() || (!serves && begun.elapsed() >= REPLICAS_WITHIN) {
                return Ok(self.current_epoch());
            }
            if begun.elapsed() >= DRAIN_WITHIN {
                tracing::warn!(%node, primaries = progress.primaries, children = ?progress.waits_for, "drain not complete, it continues");
                return Err(Error::NoAnswer);
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    }

    /// Begins to drain a node and returns once the drain is committed. [`Admin::drain_progress`] returns the progress. A
    /// repeated call has no further effect.
    ///
    /// # Errors
    /// No member has this name, or the cluster has no leader: nothing changed.
    pub async fn begin_drain(self, node: &NodeName, leave: bool) -> Result<()> {
        if !self.node.orders().supports_node_orders(node) {
            let orders = self.node.orders().clone();
            let node = node.clone();
            // A leader with an older version answers only after the drain is complete. It rejects an invalid request
            // immediately.
            let request = task::spawn(async move { orders.request_departure(node, leave).await });
            return match tokio::time::timeout(Duration::from_secs(1), request).await {
                Ok(Ok(done)) => done.map(drop),
                Ok(Err(_)) => Err(Error::Stopped),
                Err(_) => Ok(()),
            };
        }
        let done =
            self.node.orders().commit_order(|snapshot, all| drains::drain(snapshot, all, node, leave)).await;
        audit::record_program_call(self.node.name(), &drain_text(node, leave), &done);
        done.map(drop)
    }

    /// Returns the progress of draining a node. It includes its primaries and other replicas, also those of the name
    /// directories. The leader reports which replicas count for quorums. If it does not answer, the result is based on this
    /// node's own snapshot, which may be older.
    ///
    /// # Errors
    /// No member has this name, or there is no snapshot yet.
    pub async fn drain_progress(self, node: &NodeName) -> Result<Progress> {
        let snapshot = self.node.cluster().counted_snapshot().await?;
        // After a caller has learned that a node is drained, other answers of this node must show it, too.
        self.node.orders().await_snapshot(|known| known.version >= snapshot.version).await;
        let progress =
            Progress::of(&snapshot, self.node.runtime().configuration().view().configuration(), node);
        let mut progress = progress.ok_or_else(|| AskError::NoSuchNode(node.clone()))?;
        self.node.orders().add_children(&mut progress, &snapshot, node);
        Ok(progress)
    }

    /// Cancels the drain of a node. The node receives its share of the partitions again. If rebalancing is manual, this
    /// happens with the next [`Admin::rebalance_partitions`]. Returns whether the node was being drained.
    ///
    /// # Errors
    /// No member has this name, the node has left or is stopping, or the cluster has no leader: nothing changed.
    pub async fn undrain_node(self, node: &NodeName) -> Result<bool> {
        self.node.orders().check_node_orders_supported()?;
        let done =
            self.node.orders().commit_order(|snapshot, all| drains::undrain(snapshot, all, node)).await;
        audit::record_program_call(self.node.name(), &format!("undrain {node}"), &done);
        let changed = done?;
        if changed {
            self.node
                .orders()
                .await_snapshot(|snapshot| {
                    snapshot.member(node.as_str()).is_none_or(|m| m.status == Status::Up)
                })
                .await;
        }
        Ok(changed)
    }

    /// Changes the weight of a running node. It determines the node's share of the partitions, relative to the weights of
    /// the other nodes, from 1 to 1,000,000. It applies until it is changed again, or until the node is started with a
    /// different configured weight than before. Returns whether the node had another weight.
    ///
    /// # Errors
    /// The weight is invalid, no member has this name, the node cannot be reached, or the cluster has no leader: nothing
    /// changed.
    pub async fn set_weight(self, node: &NodeName, weight: u32) -> Result<bool> {
        self.node.orders().check_node_orders_supported()?;
        if self
            .node
            .cluster()
            .require_snapshot()?
            .member(node.as_str())
            .is_some_and(|member| member.info.is_caller())
        {
            return Err(Error::refused(format!(
                "{node} is a caller, which holds no partitions; nothing changed; start it without --caller"
            )));
        }

        let make_order = |snapshot: &Snapshot, all: &Configuration| {
            let member =
                snapshot.member(node.as_str()).ok_or_else(|| NodeOrderError::NoSuchNode(node.clone()))?;
            let info = self.node.cluster().live_node_infos().into_iter().find(|info| info.id == *member.id());
            weights::set(all, &info.ok_or_else(|| NodeOrderError::Unreachable(node.clone()))?, weight)
        };
        let done = self.node.orders().commit_order(make_order).await;
        audit::record_program_call(self.node.name(), &format!("set the weight of {node} to {weight}"), &done);
        let changed = done?;

        if changed {
            let has_weight =
                |snapshot: &Snapshot| snapshot.member(node.as_str()).is_none_or(|m| m.info.weight == weight);
            self.node.orders().await_snapshot(has_weight).await;
        }
        Ok(changed)
    }
}

/// The part of a node that commits orders about members, and follows their progress. Cheap to clone.
#[derive(Clone)]
pub(crate) struct NodeOrders {
    cluster: ClusterClient,
}

impl NodeOrders {
    pub(super) const fn new(cluster: ClusterClient) -> Self {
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
        let mut troubled = TroubledActor::all(self.cluster.runtime()).into_iter();
        if let Some(actor) =
            troubled.find(|it| it.name == name && matches!(it.role, Role::Child | Role::Singleton))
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
    async fn commit_order(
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
                Err(why) => return Err(why.into()),
            }
        }
    }

    /// Waits for a snapshot that meets a condition, for at most [`SNAPSHOT_WITHIN`].
    async fn await_snapshot(&self, condition: impl Fn(&Snapshot) -> bool) {
        let deadline = Instant::now() + SNAPSHOT_WITHIN;
        while Instant::now() < deadline
            && !self.cluster.snapshot().is_some_and(|snapshot| condition(&snapshot))
        {
            tokio::time::sleep(POLL_EVERY).await;
        }
    }

    fn is_up(&self, node: &NodeName) -> bool {
        let snapshot = self.cluster.snapshot();
        snapshot.is_some_and(|snapshot| {
            snapshot.member(node.as_str()).is_some_and(|member| member.status == Status::Up)
        })
    }

    /// Returns whether the node is a member and all members support committed orders. If not, the leader decides.
    fn supports_node_orders(&self, node: &NodeName) -> bool {
        let snapshot = self.cluster.snapshot();
        snapshot.is_some_and(|snapshot| {
            snapshot.member(node.as_str()).is_some() && snapshot.oldest_release() >= Release::V0_1_1
        })
    }

    fn check_node_orders_supported(&self) -> Result<()> {
        let snapshot = self.cluster.require_snapshot()?;
        let older = snapshot.members.iter().filter(|member| member.info.release() < Release::V0_1_1);
        let older: Vec<NodeName> = older.map(|member| member.name().clone()).collect();
        if older.is_empty() { Ok(()) } else { Err(AskError::OlderNodes(older).into()) }
    }

    /// Sends the order to the leader, which answers once the node has no primaries.
    async fn request_departure(&self, node: NodeName, leave: bool) -> Result<Version> {
        let what = drain_text(&node, leave);
        let request = ClusterRequest::Depart { node, departure: Departure::Drain { leave } };
        let done = match self.cluster.request_leader(request, DRAIN_WITHIN).await {
            Ok(ClusterReply::Done { version }) => Ok(version),
            Ok(other) => Err(unexpected_answer(&other)),
            Err(why) => Err(why),
        };
        audit::record_program_call(self.cluster.own_name(), &what, &done);
        done
    }
}

fn drain_text(node: &NodeName, leave: bool) -> String {
    format!("drain {node}{}", if leave { " and remove it from the cluster" } else { "" })
}

impl From<NodeOrderError> for Error {
    fn from(unfit: NodeOrderError) -> Self {
        match unfit {
            NodeOrderError::NoSuchNode(node) => Self::Refused(AskError::NoSuchNode(node)),
            NodeOrderError::Left(_)
            | NodeOrderError::Stopping(_)
            | NodeOrderError::Unreachable(_)
            | NodeOrderError::Weight(_) => Self::rejected(unfit),
        }
    }
}
