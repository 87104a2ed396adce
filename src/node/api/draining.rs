//! An operator's orders about one node: drain it, cancel a drain, change its weight.

use std::time::Duration;

use tokio::time::Instant;
use tumen_actors::task;
use tumen_core::cluster::configuration::Configuration;
use tumen_core::cluster::membership::member::Status;
use tumen_core::cluster::placement::coordinator::AskError;
use tumen_core::cluster::placement::drains::{self, NodeOrderError, Progress};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::placement::weights;
use tumen_core::{NodeName, Version};

use super::admin::Admin;
use crate::audit;
use crate::error::{Error, Result};
use crate::node::placement::draining::{DRAIN_WITHIN, POLL_EVERY, drain_text};

/// Time to wait for the node's other replicas to move. They keep moving after that.
const REPLICAS_WITHIN: Duration = Duration::from_secs(10);

/// # Drains and weights
impl Admin<'_> {
    /// Drains this node: it hands over its primaries, and all replicas that other nodes can store instead. The node
    /// keeps running as a member, but receives no new partitions. See [`Admin::drain_node`].
    ///
    /// # Errors
    /// As [`Admin::drain_node`].
    pub async fn drain(self) -> Result<Version> {
        self.drain_node(self.node.name().clone(), false).await
    }

    /// Drains a node: the node hands over its primaries, and each replica that another node can hold instead. With `leave`
    /// it hands over all replicas and then leaves the cluster.
    ///
    /// The method returns when the drain is complete. If moving the replicas takes longer than 10 s, the method returns
    /// as soon as the node has no primaries and its children run elsewhere. The replicas keep moving, and
    /// [`Admin::drain_progress`] reports the progress. The drain is committed, so it survives a leader change. It lasts
    /// until you call [`Admin::undrain_node`] or the node's process restarts.
    ///
    /// # Errors
    /// No member has this name, or the cluster has no leader: nothing changed. [`Error::NoAnswer`]: other nodes have
    /// not taken over everything within 60 s, for example because a child fails to start on all of them. The drain
    /// continues, and [`Admin::drain_progress`] lists what it is waiting for.
    pub async fn drain_node(self, node: NodeName, leave: bool) -> Result<Version> {
        if !self.node.orders().is_member(&node) {
            return self.node.orders().request_departure(node, leave).await;
        }
        self.begin_drain(&node, leave).await?;
        let begun = Instant::now();
        loop {
            let progress =
                self.drain_progress(&node).await.map_err(|err| err.after("the drain has begun"))?;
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

    /// Starts draining a node, and returns once the cluster has committed that decision.
    /// [`Admin::drain_progress`] returns the progress. Calling this method again has no further effect.
    ///
    /// # Errors
    /// No member has this name, or the cluster has no leader. Nothing changed.
    pub async fn begin_drain(self, node: &NodeName, leave: bool) -> Result<()> {
        if !self.node.orders().is_member(node) {
            let orders = self.node.orders().clone();
            let node = node.clone();
            // The leader may know the node. It responds only after the drain is complete, but rejects an invalid request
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

    /// Returns the progress of a node's drain. It covers the node's primaries and other replicas, including those of
    /// the name directories (the shards of the registry). The leader reports which replicas count towards quorums. If
    /// the leader does not respond, the result is based on this node's own partition assignment, which may be stale.
    ///
    /// # Errors
    /// No member has this name, or there is no snapshot yet.
    pub async fn drain_progress(self, node: &NodeName) -> Result<Progress> {
        let snapshot = self.node.cluster().counted_snapshot().await?;
        // After a caller has learned that a node is drained, other responses of this node must show it, too.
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
        let done = self.node.orders().undrain(node).await;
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

    /// Changes the weight of a running node. The weight ranges from 1 to 1,000,000, and determines the node's share of
    /// the partitions relative to the other nodes. It applies until you change it again, or start the node with a
    /// different configured weight than before. Returns whether the weight has changed.
    ///
    /// # Errors
    /// The weight is invalid, no member has this name, the node is unreachable, or the cluster has no leader.
    /// Nothing changed.
    pub async fn set_weight(self, node: &NodeName, weight: u32) -> Result<bool> {
        if self
            .node
            .cluster()
            .require_snapshot()?
            .member(node.as_str())
            .is_some_and(|member| member.info.is_caller())
        {
            return Err(Error::runtime_rejection(format!(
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
