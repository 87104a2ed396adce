//! The load of the nodes, the preview of a rebalance, and moves to a named node.

use tumen_core::cluster::membership::member::Status;
use tumen_core::cluster::placement::coordinator::AskError;
use tumen_core::cluster::placement::pins::{self, Pins};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{GroupId, NodeBoot};
use tumen_core::load::{Balancer, LoadMove, MovableUnit, Proposal};
use tumen_core::names::Name;
use tumen_core::{NodeName, PartitionId};

use super::admin::Admin;
use crate::audit;
use crate::error::{Error, Result};
use crate::node::placement::load_balancer::{hosts, propose};
use crate::reports::balance::{HotKey, LoadBalance, ProposedMove};

/// Number of moves that a preview lists.
const LISTED_MAX: usize = 1000;

/// # Load and pins
impl Admin<'_> {
    /// Measures the load of each node, and returns the moves that would balance it. This method changes nothing. With
    /// `rebalance_by_load`, the cluster makes such moves automatically, based on a longer measurement.
    ///
    /// # Errors
    /// The node hasn't joined a cluster yet.
    pub async fn load_balance(self) -> Result<LoadBalance> {
        let snapshot = self.node.cluster().require_snapshot()?;
        let reports = self.node.load_surveys().take(&snapshot).await;
        let mut balancer = Balancer::default();
        balancer.handle_survey(reports, &|node| hosts(&snapshot).any(|host| host.id() == node));
        let proposal = propose(self.node, &balancer, &snapshot).await;

        let mut balance = LoadBalance {
            is_enabled: self.node.config().rebalance_by_load,
            is_pressed: balancer.is_pressed(),
            nodes: proposal.loads.iter().map(|(node, [load, _])| (node.node.to_string(), *load)).collect(),
            ..LoadBalance::default()
        };
        if balance.is_pressed {
            proposal.moves.iter().for_each(|it| add(&mut balance, describe_move(it, &proposal, &snapshot)));
        }
        for spot in proposal.hot_spots {
            let subject = spot.key.unwrap_or_else(|| describe(&spot.subject, &snapshot));
            balance.hot_keys.push(HotKey { subject, node: spot.node.node.to_string(), load: spot.cost });
        }

        let pins = self.node.names().mover().pins();
        for index in pins.partitions() {
            let Some(member) = pins.primary(index, &snapshot.members) else { continue };
            balance
                .pinned_primaries
                .insert(snapshot.name_of(PartitionId::user(index)), member.name().to_string());
        }
        Ok(balance)
    }

    /// Like [`Self::load_balance`], but also includes the moves that [`Self::rebalance_partitions`] and
    /// [`Self::rebalance_children`] would make.
    ///
    /// # Errors
    /// The leader doesn't respond.
    pub async fn preview_rebalance(self) -> Result<LoadBalance> {
        let snapshot = self.node.cluster().require_snapshot()?;
        let mut balance = self.load_balance().await?;
        for planned in self.preview(0, Vec::new()).await?.moves {
            let [from, to] = [&planned.from, &planned.to]
                .map(|nodes| nodes.iter().map(NodeName::as_str).collect::<Vec<_>>().join(","));
            let subject = snapshot.name_of(planned.partition);
            let reason = "count: each node gets its share of the primaries and replicas".to_owned();
            add(&mut balance, ProposedMove { subject, from, to, load: None, reason });
        }

        let children = self.node.names().mover().balance();
        for planned in children.moves {
            let Some(to) = planned.order.to else { continue };
            let is_unfit = self.node.names().table().start_log().unfit(&planned.kind, &to).is_some();
            let warning = if is_unfit { ", but the kind fails to start there" } else { "" };
            let [(from, here), (to, there)] = [planned.from.node, to.node]
                .map(|node| (node.to_string(), children.counts.get(&node).copied().unwrap_or(0)));
            let subject = describe(&MovableUnit::Child(planned.order.name), &snapshot);
            let reason = format!("count: {from} has {here} children, and {to} has {there}{warning}");
            add(&mut balance, ProposedMove { subject, from, to, load: None, reason });
        }
        Ok(balance)
    }

    /// Moves a child or a shard to a node, and pins it there. Rebalancing doesn't move it again until that node stops
    /// or you call [`Self::unpin_all`]. The method returns once the move has been requested, and doesn't wait for it to
    /// complete.
    ///
    /// # Errors
    /// The child or the node doesn't exist, or the node can't run the child.
    pub async fn move_child_to(self, name: impl AsRef<[u8]>, node: &NodeName) -> Result<()> {
        self.pin_child(Name::new(name)?, node).await
    }

    async fn pin_child(self, name: Name, node: &NodeName) -> Result<()> {
        let snapshot = self.node.cluster().require_snapshot()?;
        let to = boot_of(&snapshot, node)?;
        if self.node.name_client().child_info(&name).is_none() {
            return Err(Error::NotFound(format!("there is no child {name}")));
        }
        let mover = self.node.names().mover();
        let has_to_move = (mover.check_pin(&snapshot, &name, to)).map_err(|err| {
            Error::runtime_rejection(format!("the child {name} has not moved to {node}: {err}"))
        })?;

        let done = self.node.orders().change_pins(&|pins, _| pins.pin_child(name.as_bytes(), to)).await;
        audit::record_program_call(self.node.name(), &format!("move the child {name} to {node}"), &done);
        done?;
        if has_to_move && !mover.move_to(&name, to.clone()) {
            return Err(Error::failed(format!(
                "the child {name} is pinned, but can't move at present; repeat the request"
            )));
        }
        Ok(())
    }

    /// Moves the primary of a partition to a node, and pins it there as [`Self::move_child_to`] does. If the node has
    /// no replica of the partition, it receives one first. The method returns once the move has been requested, and
    /// doesn't wait for it to complete.
    ///
    /// # Errors
    /// The partition or the node doesn't exist, the node can't serve it, or the strategy is not `balanced`.
    pub async fn move_primary_to(self, partition: PartitionId, node: &NodeName) -> Result<()> {
        let snapshot = self.node.cluster().require_snapshot()?;
        let to = boot_of(&snapshot, node)?;
        if partition.group != GroupId::Users || snapshot.assignment(partition).is_none() {
            return Err(Error::NotFound(format!("{partition} is none of the application's partitions")));
        }
        pins::check_primary(&snapshot, node)
            .map_err(|err| Error::runtime_rejection(format!("{partition} has not moved to {node}: {err}")))?;

        let orders = self.node.orders();
        let done =
            orders.change_pins(&|pins, snapshot| pins.pin_primary(snapshot, partition.index, to, true)).await;
        audit::record_program_call(
            self.node.name(),
            &format!("move the primary of {partition} to {node}"),
            &done,
        );
        done.map(drop)
    }

    /// Removes all pins, whether an operator or load-based rebalancing set them, so that a rebalance by count may move
    /// everything again. Returns whether there were any pins.
    ///
    /// # Errors
    /// The cluster has no majority.
    pub async fn unpin_all(self) -> Result<bool> {
        let done = self.node.orders().change_pins(&|pins, _| *pins = Pins::default()).await;
        audit::record_program_call(self.node.name(), "remove all pins", &done);
        done
    }
}

fn boot_of<'a>(snapshot: &'a Snapshot, node: &NodeName) -> Result<&'a NodeBoot> {
    let member = snapshot.member(node.as_str());
    let member = member.ok_or_else(|| Error::Refused(AskError::NoSuchNode(node.clone())))?;
    if member.status == Status::Leaving {
        return Err(Error::runtime_rejection(format!(
            "{node} is drained or stopping, so it takes no children or partitions; choose another node, or run `tumen undrain {node}`"
        )));
    }
    Ok(member.id())
}

/// A subject that would move both by load and by count gets one row.
fn add(balance: &mut LoadBalance, proposed: ProposedMove) {
    if balance.moves.len() >= LISTED_MAX {
        balance.more += 1;
    } else if let Some(listed) = balance.moves.iter_mut().find(|it| it.subject == proposed.subject) {
        listed.reason = format!("{}; or to {} by {}", listed.reason, proposed.to, proposed.reason);
    } else {
        balance.moves.push(proposed);
    }
}

fn describe_move(planned: &LoadMove, proposal: &Proposal, snapshot: &Snapshot) -> ProposedMove {
    let [giver, taker] = [&planned.from, &planned.to].map(|node| {
        let [before, after] =
            proposal.loads.iter().find(|(it, _)| it == node).map_or([0.0; 2], |(_, it)| *it);
        format!("{} goes from {before:.2} to {after:.2}", node.node)
    });
    ProposedMove {
        subject: describe(&planned.subject, snapshot),
        from: planned.from.node.to_string(),
        to: planned.to.node.to_string(),
        load: Some(planned.cost),
        reason: format!("load {:.2}: with all moves, {giver}, and {taker}", planned.cost),
    }
}

fn describe(subject: &MovableUnit, snapshot: &Snapshot) -> String {
    match subject {
        MovableUnit::Child(name) => format!("child {name}"),
        MovableUnit::Partition(index) => snapshot.name_of(PartitionId::user(*index)),
        MovableUnit::Others => "other actors".to_owned(),
    }
}
