//! Faults and limits of the network.

use std::time::Duration;

use tumen_lab::network::NetworkConditions;

use super::TestCluster;

impl TestCluster {
    /// Delays all messages from and to a node until you call [`Self::heal`]. The node looks frozen to its
    /// peers, but its own tasks keep running.
    pub fn freeze(&self, number: usize) {
        self.note(format_args!("freeze {number}"));
        self.state.lock().members[number].is_isolated = true;
        self.network.freeze(self.node(number).name());
    }

    /// Partitions the network: isolates these nodes from all others until [`Self::heal`]. Pass the smaller side.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(cluster: TestCluster) -> Result<()> {
    /// cluster.split(&[0]); // node 0 reaches no other
    /// # Ok(()) }
    /// ```
    pub fn split(&self, numbers: &[usize]) {
        self.note(format_args!("split {numbers:?}"));
        let mut state = self.state.lock();
        numbers.iter().for_each(|number| state.members[*number].is_isolated = true);
        let mut sides = [Vec::new(), Vec::new()];
        for (number, member) in state.members.iter().enumerate() {
            sides[usize::from(numbers.contains(&number))].push(member.node.name().clone());
        }
        sides[0].extend(state.client.iter().map(|client| client.name().clone()));
        self.network.cut(&sides[0], &sides[1]);
    }

    /// Disconnects two nodes from each other until you call [`Self::heal`]. Both can still reach the other
    /// nodes, which relay their messages.
    pub fn cut(&self, one: usize, other: usize) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Like [`Self::cut`], but only for the messages in one direction.
    pub fn cut_one_way(&self, from: usize, to: usize) {
        self.note(format_args!("cut from {from} to {to}"));
        self.state.lock().has_broken_links = true;
        self.network.cut_one_way(&[self.node(from).name().clone()], &[self.node(to).name().clone()]);
    }

    /// Sets how long each subsequent message takes to travel between two nodes. Default: 1 ms.
    pub fn set_latency(&self, latency: Duration) {
        self.note(format_args!("set the latency to {latency:?}"));
        self.network
            .set_conditions(NetworkConditions { latency: latency..latency, ..NetworkConditions::default() });
    }

    /// Limits the bytes per second that each node sends, and that it receives. The default, `None`, means no limit.
    /// Messages are queued in order of arrival, so a large message delays all other messages of both nodes.
    pub fn set_bandwidth(&self, bytes_per_second: Option<u64>) {
        self.note(format_args!("set the bandwidth to {bytes_per_second:?} bytes per second"));
        self.network.set_bandwidth(bytes_per_second);
    }

    /// Returns the number of bytes that other nodes have sent to a node, summed over all its restarts.
    pub fn received_bytes(&self, number: usize) -> u64 {
        self.network.received_bytes(self.node(number).name())
    }

    /// Repairs all network partitions, disconnected links and freezes.
    pub fn heal(&self) {
        self.note(format_args!("heal"));
        self.network.heal_all();
        let mut state = self.state.lock();
        state.has_broken_links = false;
        for member in &mut state.members {
            member.is_isolated = false;
            self.network.thaw(member.node.name());
        }
    }
}
