//! What operators do to a healthy cluster: deploys, scaling, drains, and changes of sets.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::TestCluster;
use crate::node::Node;
use crate::shards::{COUNT_MAX, ShardSet};

/// Number of nodes by which random operations may enlarge a cluster.
const GROWTH_MAX: usize = 2;

/// A planned change to a cluster, for [`TestCluster::operate`]. New nodes run the application from the last
/// [`TestCluster::deploy`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// Restarts one node after the other.
    RollingDeploy,
    /// Replaces the nodes one at a time. Each replacement starts before the old node stops, with a new number
    /// and the same labels and zone.
    SurgeDeploy,
    /// Stops all nodes together, and then starts them again. Calls fail during that time.
    RecreateDeploy,
    /// Adds a node.
    ScaleUp,
    /// [Removes](TestCluster::remove_node) the newest node that has no labels or zone of its own. If there is
    /// no such node, the newest node is removed.
    ScaleDown,
    /// Drains a node, and then cancels the drain.
    Drain,
    /// Pauses a set of shards for up to 2 s. Calls to it fail during the pause.
    PauseSet,
    /// Resizes a set of shards to a count between 1 and twice the declared count.
    ResizeSet,
}

impl TestCluster {
    /// [Carries out](Self::operate) an operation that the seed chooses, and returns it. Run it concurrently with the
    /// test's clients.
    ///
    /// The cluster keeps its initial size, or grows by up to two nodes. All nodes stop together only if the cluster
    /// would keep its data. That is the case with disks, or with an arbiter if the application has neither entities nor
    /// replicated state.
    ///
    /// ```no_run
    /// # use tumen::testing::TestCluster;
    /// # async fn f(cluster: TestCluster, client: impl Future) {
    /// let (_, operation) = tokio::join!(client, cluster.random_operation());
    /// # }
    /// ```
    ///
    /// # Panics
    /// As [`Self::operate`].
    pub async fn random_operation(&self) -> Operation {
        let possible = self.possible_operations();
        let operation = possible[self.choose("operation", possible.len())];
        self.operate(operation).await;
        operation
    }

    /// Performs an operation, and lets the cluster settle. The seed chooses the operation's node, set, count
    /// and timing.
    ///
    /// ```no_run
    /// # use tumen::testing::{Operation, TestCluster};
    /// # async fn f<NewCart: tumen::methods::Register>(cluster: TestCluster) {
    /// cluster.deploy(|node| node.register::<NewCart>());
    /// cluster.operate(Operation::SurgeDeploy).await;
    /// # }
    /// ```
    ///
    /// # Panics
    /// The cluster rejects the operation, has no suitable node or set for it, or doesn't
    /// [settle](Self::settle).
    pub async fn operate(&self, operation: Operation) {
        self.note(format_args!("{operation:?}"));
        match operation {
            Operation::RollingDeploy => self.rolling_restart().await,
            Operation::SurgeDeploy => self.surge().await,
            Operation::RecreateDeploy => self.recreate().await,
            Operation::ScaleUp => self.scale_up().await,
            Operation::ScaleDown => self.scale_down().await,
            Operation::Drain => self.drain().await,
            Operation::PauseSet => self.pause_set().await,
            Operation::ResizeSet => self.resize_set().await,
        }
    }

    /// Stops a node permanently, so that [`Self::restart_all`], deploys and random faults skip it. A running node with
    /// a disk first leaves the cluster, as with `tumen drain --leave`.
    ///
    /// # Panics
    /// Draining the node fails.
    pub async fn remove_node(&self, number: usize) {
        self.note(format_args!("remove {number}"));
        let is_running = self.state.lock().members[number].is_running;
        self.state.lock().members[number].is_removed = true;

        if is_running && self.disk(number).is_some() {
            let name = self.node(number).name().clone();
            let left = self.any_node().admin().drain_node(name, true).await;
            left.unwrap_or_else(|err| panic!("node-{number} did not leave: {err}"));
        }
        self.stop(number).await;
    }

    /// Frees the memory of a removed node, so that a long run can measure that of the others. Its number must not be used again.
    #[doc(hidden)]
    pub fn forget_node(&self, number: usize) {
        self.network.forget(self.node(number).id());
        let other = self.any_node();
        let mut state = self.state.lock();
        state.faults.clear();
        state.members[number].node = other;
        state.members[number].disk = state.members[0].disk.clone();
    }

    /// Returns the numbers of all nodes that were not [removed](Self::remove_node), whether they run or not.
    pub fn numbers(&self) -> Vec<usize> {
        let state = self.state.lock();
        (0..state.members.len()).filter(|number| !state.members[*number].is_removed).collect()
    }

    /// Returns the nodes to which a load balancer would send requests: those that are reachable, ready and not
    /// stopping.
    pub fn ready_nodes(&self) -> Vec<Node> {
        let mut nodes = self.reachable();
        nodes.retain(|node| node.not_ready().is_none());
        nodes
    }

    fn possible_operations(&self) -> Vec<Operation> {
        let node = self.any_node();
        let numbers = self.numbers();
        let has_data = node.snapshot().is_some_and(|snapshot| snapshot.users().spec.replicated);
        let has_disks = numbers.iter().all(|number| self.disk(*number).is_some());
        let outlives_nodes = has_disks || (self.arbiter.is_some() && !has_data);

        let mut possible = vec![Operation::SurgeDeploy];
        if numbers.len() > 1 {
            possible.extend([Operation::RollingDeploy, Operation::Drain]);
        }
        if outlives_nodes {
            possible.push(Operation::RecreateDeploy);
        }
        if numbers.len() < self.first_nodes + GROWTH_MAX {
            possible.push(Operation::ScaleUp);
        }
        if numbers.len() > self.first_nodes {
            possible.push(Operation::ScaleDown);
        }
        if !node.admin().shard_sets().is_empty() {
            possible.extend([Operation::PauseSet, Operation::ResizeSet]);
        }
        possible
    }

    async fn surge(&self) {
        for number in self.numbers() {
            self.pass_settings(number, self.count());
            self.scale_up().await;
            self.remove_node(number).await;
            self.settle().await;
        }
    }

    fn pass_settings(&self, from: usize, to: usize) {
        let settings = &mut self.state.lock().own_settings;
        for ((number, setting), value) in settings.clone() {
            if number == from {
                settings.entry((to, setting)).or_insert(value);
            }
        }
    }

    async fn recreate(&self) {
        join_all(self.numbers().into_iter().map(|number| self.stop(number))).await;
        self.restart_all().await;
    }

    async fn scale_up(&self) {
        self.add_node().await;
        self.settle().await;
    }

    async fn scale_down(&self) {
        // A child may require the labels of a node.
        let is_plain = |number: &usize| self.state.lock().own_settings.keys().all(|(node, _)| node != number);
        let newest = self.numbers().into_iter().max_by_key(is_plain);
        self.remove_node(newest.expect("the TestCluster has a node")).await;
        self.settle().await;
    }

    async fn drain(&self) {
        let numbers = self.numbers();
        let number = numbers[self.choose("node", numbers.len())];
        let node = self.node(number);

        self.note(format_args!("drain {number}"));
        node.admin().drain().await.unwrap_or_else(|err| panic!("node-{number} was not drained: {err}"));

        self.note(format_args!("undrain {number}"));
        let undrained = node.admin().undrain_node(node.name()).await;
        undrained.unwrap_or_else(|err| panic!("node-{number} stays drained: {err}"));
        self.settle().await;
    }

    async fn pause_set(&self) {
        let set = self.choose_set();
        self.resize(&set, 0).await;
        sleep(Duration::from_millis(self.choose("duration", 2000) as u64)).await;
        self.resize(&set, set.count).await;
    }

    async fn resize_set(&self) {
        let set = self.choose_set();
        let count_max = (2 * set.declared).clamp(1, COUNT_MAX);
        self.resize(&set, 1 + self.choose("count", count_max as usize) as u32).await;
    }

    async fn resize(&self, set: &ShardSet, count: u32) {
        self.note(format_args!("resize {} to {count}", set.name));
        let resized = self.any_node().admin().resize(&set.name, count).await;
        resized.unwrap_or_else(|err| panic!("the set {} was not resized: {err}", set.name));
        self.settle().await;
    }

    fn choose_set(&self) -> ShardSet {
        let mut sets = self.any_node().admin().shard_sets();
        assert!(!sets.is_empty(), "the TestCluster has no set of shards: declare one with `Builder::shards`");
        sets.swap_remove(self.choose("set", sets.len()))
    }

    /// Returns a number below `bound`, which changes with each recorded step.
    fn choose(&self, purpose: &str, bound: usize) -> usize {
        let nth = self.state.lock().faults.len() as u64;
        self.draw(purpose, nth, bound)
    }
}
