//! Stops, kills and restarts of nodes, and faults of their disks.

use tokio::time::sleep;
use tumen_actors::store::{SimulatedDisk, TableWork};

use super::{CHECK_EVERY, TestCluster};
use crate::node::Node;

impl TestCluster {
    /// Waits until a node does this work, and makes its disk fail from a random step of it on. Kill or crash the node next.
    #[doc(hidden)]
    pub async fn interrupt(&self, number: usize, work: TableWork) {
        let disk = self.disk(number).expect("the node has a disk: use `disks()` or `data_dir`");
        // A file takes four operations. The later ones belong to the journal, or remove files.
        disk.interrupt(work, self.random(8) as u64).await;
        self.note(format_args!("interrupt {work:?} on {number}"));
    }

    /// Lets a node's disk fail right after this many further durable writes. The future completes when it has.
    #[doc(hidden)]
    pub fn fail_after_writes(&self, number: usize, writes: u64) -> impl Future<Output = ()> + use<> {
        self.disk(number).expect("the node has a disk: use `disks()` or `data_dir`").kill_after_writes(writes)
    }

    /// Crashes a node as a power failure does. No hook runs. The node's disk keeps everything that was fsynced, and a
    /// random part of the rest. Tasks that the application spawned keep running.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(cluster: TestCluster) -> Result<()> {
    /// cluster.crash(cluster.primary_of("ann")).await;
    /// # Ok(()) }
    /// ```
    pub async fn crash(&self, number: usize) {
        self.end_at_once("crash", [number], SimulatedDisk::cut_power).await;
    }

    /// Kills a node as `kill -9` does. No hook runs. The node's disk keeps everything that the node has written.
    pub async fn kill(&self, number: usize) {
        self.end_at_once("kill", [number], end_process).await;
    }

    /// [Crashes](Self::crash) all nodes at the same instant. Only the mode `strong` keeps every acknowledged
    /// write through such a crash.
    pub async fn crash_all(&self) {
        self.end_at_once("crash", 0..self.count(), SimulatedDisk::cut_power).await;
    }

    /// [Kills](Self::kill) all nodes at the same instant.
    pub async fn kill_all(&self) {
        self.end_at_once("kill", 0..self.count(), end_process).await;
    }

    /// Stops a node gracefully, as SIGTERM does.
    pub async fn stop(&self, number: usize) {
        if let Some(node) = self.end("stop", number) {
            node.stop().await;
            self.network.crash(node.id());
        }
    }

    /// Starts a node again, with the data of its disk if it has one. A node that still runs is stopped first.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(cluster: TestCluster) -> Result<()> {
    /// cluster.crash(1).await;
    /// cluster.restart(1).await;
    /// # Ok(()) }
    /// ```
    pub async fn restart(&self, number: usize) {
        self.stop(number).await;
        // A later boot needs a later time.
        sleep(CHECK_EVERY).await;
        let member = self.boot(number).await;
        let mut state = self.state.lock();
        let previous = std::mem::replace(&mut state.members[number], member);
        state.previous.push(previous.node);
    }

    /// Restarts one node after the other, and lets the cluster settle after each.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(cluster: TestCluster, client: impl Future) -> Result<()> {
    /// tokio::join!(client, cluster.rolling_restart());
    /// # Ok(()) }
    /// ```
    pub async fn rolling_restart(&self) {
        for number in self.numbers() {
            self.restart(number).await;
            self.settle().await;
        }
    }

    /// Starts all nodes that are not running, and lets the cluster settle.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(application: fn(tumen::Builder) -> tumen::Builder) -> Result<()> {
    /// let cluster = TestCluster::new(3).disks().start(application).await;
    /// cluster.kill_all().await;
    /// cluster.restart_all().await;
    /// # Ok(()) }
    /// ```
    pub async fn restart_all(&self) {
        for number in self.numbers() {
            if !self.state.lock().members[number].is_running {
                self.restart(number).await;
            }
        }
        self.settle().await;
    }

    /// Crashes a node if it runs, and gives it an empty disk for its next start.
    pub async fn lose_disk(&self, number: usize) {
        self.crash(number).await;
        self.note(format_args!("lose the disk of {number}"));
        self.state.lock().members[number].disk = SimulatedDisk::default();
    }

    /// Makes every fsync of a node hang until [`Self::resume_disk`], [`Self::crash`] or [`Self::kill`].
    ///
    /// # Panics
    /// The node has no [disk](super::TestClusterBuilder::disks).
    pub fn stall_disk(&self, number: usize) {
        self.note(format_args!("stall the disk of {number}"));
        self.disk(number).expect("the node has a disk: use `disks()` or `data_dir`").set_stalled(true);
    }

    /// Sets the time that each durable write of a node takes. Only for the tests of tumen; it may change in every version.
    #[doc(hidden)]
    pub fn slow_disk(&self, number: usize, delay: std::time::Duration) {
        self.note(format_args!("delay the disk of {number} by {delay:?}"));
        self.disk(number).expect("the node has a disk: use `disks()` or `data_dir`").set_delay(delay);
    }

    /// Lets a node's stalled disk continue.
    pub fn resume_disk(&self, number: usize) {
        self.note(format_args!("resume the disk of {number}"));
        self.disk(number).inspect(|disk| disk.set_stalled(false));
    }

    /// Returns the disk of a node, if its newest boot uses it.
    pub(super) fn disk(&self, number: usize) -> Option<SimulatedDisk> {
        let member = &self.state.lock().members[number];
        (self.has_disks || member.node.config().data_dir.is_some()).then(|| member.disk.clone())
    }

    /// Kills those of these nodes that run, before any other task continues.
    async fn end_at_once(
        &self,
        how: &str,
        numbers: impl IntoIterator<Item = usize>,
        affect_disk: fn(&SimulatedDisk),
    ) {
        let mut endings = Vec::new();
        for number in numbers {
            let Some(node) = self.end(how, number) else { continue };
            self.network.crash(node.id());
            self.disk(number).inspect(affect_disk);
            endings.push(node.kill());
        }
        futures_util::future::join_all(endings).await;
    }

    /// Marks a node as no longer running, and returns it if it ran.
    fn end(&self, how: &str, number: usize) -> Option<Node> {
        let was_running = std::mem::take(&mut self.state.lock().members[number].is_running);
        was_running.then(|| {
            self.note(format_args!("{how} {number}"));
            self.node(number)
        })
    }
}

/// The next boot could not start on a stalled disk.
fn end_process(disk: &SimulatedDisk) {
    disk.kill();
    disk.set_stalled(false);
}
