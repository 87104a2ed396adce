//! Operators' requests to the leader.

use tumen_core::cluster::configuration::Write;
use tumen_core::cluster::configuration::settings::ClusterSetting;
use tumen_core::cluster::consensus::control::Command;
use tumen_core::cluster::placement::coordinator::{AskError, Departure, LossOutcome};
use tumen_core::cluster::placement::drains::{self, NodeOrder, NodeOrderError};
use tumen_core::cluster::placement::weights;
use tumen_core::ids::{NodeName, PartitionId};

use super::{Event, World, name};

impl World {
    pub(crate) fn depart(&mut self, node: &NodeName, how: Departure) {
        let now = self.clock();
        let Some(leader) = self.leader.clone() else { return };
        let actions = self.nodes.get_mut(&leader).unwrap().coordinator.handle_departure(now, node, how);
        self.run(&leader, actions.unwrap_or_default());
    }

    /// Requests that the leader accepts the loss of a partition.
    pub(crate) fn accept_loss(&mut self, partition: PartitionId) -> Result<(), AskError> {
        let now = self.clock();
        let leader = self.leader.clone().ok_or(AskError::NotLeader { leader: None })?;
        let actions = self.nodes.get_mut(&leader).unwrap().coordinator.handle_loss_request(now, partition)?;
        self.run(&leader, actions);
        Ok(())
    }

    /// Results of the requested acceptances of losses.
    pub(crate) fn take_losses(&mut self) -> Vec<(PartitionId, LossOutcome)> {
        let Some(leader) = self.leader.clone() else { return Vec::new() };
        self.nodes.get_mut(&leader).unwrap().coordinator.take_loss_outcomes()
    }

    /// Requests that the leader creates the partitions. Returns true if this request is the one that creates them.
    pub(crate) fn create(&mut self) -> Result<bool, AskError> {
        let now = self.clock();
        let leader = self.leader.clone().ok_or(AskError::NotLeader { leader: None })?;
        let (actions, first) = self.nodes.get_mut(&leader).unwrap().coordinator.handle_create_request(now)?;
        self.run(&leader, actions);
        Ok(first)
    }

    /// Requests a rebalance from the leader.
    pub(crate) fn rebalance(&mut self) -> Result<(), AskError> {
        let now = self.clock();
        let leader = self.leader.clone().ok_or(AskError::NotLeader { leader: None })?;
        let actions = self.nodes.get_mut(&leader).unwrap().coordinator.handle_rebalance_request(now)?;
        self.run(&leader, actions);
        Ok(())
    }

    /// Requests a change of a setting from the leader.
    pub(crate) fn set(&mut self, setting: ClusterSetting) -> Result<(), AskError> {
        let now = self.clock();
        let leader = self.leader.clone().ok_or(AskError::NotLeader { leader: None })?;
        let actions =
            self.nodes.get_mut(&leader).unwrap().coordinator.handle_setting_request(now, setting)?;
        self.run(&leader, actions);
        Ok(())
    }

    /// Returns true if the leader is still changing a setting, and the reason if it abandoned the last change.
    pub(crate) fn take_setting_result(&mut self) -> (bool, Option<AskError>) {
        let Some(leader) = self.leader.clone() else { return (false, None) };
        let coordinator = &mut self.nodes.get_mut(&leader).unwrap().coordinator;
        (coordinator.is_changing_setting(), coordinator.take_setting_failure())
    }

    /// An operator drains a node. An invalid request has no effect.
    pub(crate) fn drain(&mut self, node: usize, leave: bool) {
        self.apply_node_order(drains::drain(
            self.snapshot(),
            &self.control.configuration,
            &name(node),
            leave,
        ));
    }

    /// An operator cancels the drain of a node.
    pub(crate) fn undrain(&mut self, node: usize) {
        self.apply_node_order(drains::undrain(self.snapshot(), &self.control.configuration, &name(node)));
    }

    /// An operator changes the weight of a running node.
    pub(crate) fn weigh(&mut self, node: usize, weight: u32) {
        let boot = self.boot_of(&name(node)).unwrap();
        self.apply_node_order(weights::set(&self.control.configuration, &self.nodes[&boot].info, weight));
    }

    fn apply_node_order(&mut self, order: Result<Option<NodeOrder>, NodeOrderError>) {
        let Ok(Some(NodeOrder { key, expected, value })) = order else { return };
        let id = u64::from(self.chance(u32::MAX));
        let known = self.control.configuration.version();
        self.control.apply(&Command::Configure(Write { id, known, key, expected, value }));
        let control = self.control.clone();
        for id in self.alive().collect::<Vec<_>>() {
            self.send(&id, Event::Control(control.clone()));
        }
    }
}
