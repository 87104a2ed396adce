//! Faults that the seed chooses.

use std::time::Duration;

use tokio::time::sleep;

use super::TestCluster;

/// Smallest number of replicas with which a cluster continues automatically after the loss of a disk.
const REPLICAS_FOR_LOSS: u32 = 3;

#[derive(Clone, Copy)]
enum Fault {
    Crash,
    Kill,
    LoseDisk,
    Stop,
    Freeze,
    StallDisk,
    Split,
}

impl TestCluster {
    /// Crashes, stops, freezes or isolates one node for up to 4 s, brings it back, and lets the cluster settle. A node
    /// with a disk may also be killed, or its disk may stall. With three or more replicas, the disk may also be lost.
    /// The seed chooses the fault, the node and the timing. Run this method concurrently with the test's clients, in a
    /// cluster of at least three nodes.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(cluster: TestCluster, client: impl Future) -> Result<()> {
    /// tokio::join!(client, cluster.random_fault());
    /// # Ok(()) }
    /// ```
    pub async fn random_fault(&self) {
        let nth = self.state.lock().faults.len() as u64;
        let numbers = self.numbers();
        let number = numbers[self.draw("node", nth, numbers.len())];
        let fault = self.draw_fault(nth, number);
        sleep(Duration::from_millis(self.draw("delay", nth, 500) as u64)).await;
        match fault {
            Fault::Crash => self.crash(number).await,
            Fault::Kill => self.kill(number).await,
            Fault::LoseDisk => self.lose_disk(number).await,
            Fault::Stop => self.stop(number).await,
            Fault::Freeze => self.freeze(number),
            Fault::StallDisk => self.stall_disk(number),
            Fault::Split => self.split(&[number]),
        }
        sleep(Duration::from_millis(self.draw("duration", nth, 4000) as u64)).await;
        match fault {
            Fault::Crash | Fault::Kill | Fault::LoseDisk | Fault::Stop => self.restart(number).await,
            Fault::Freeze | Fault::Split => self.heal(),
            Fault::StallDisk => self.resume_disk(number),
        }
        self.settle().await;
    }

    fn draw_fault(&self, nth: u64, number: usize) -> Fault {
        let fault = [Fault::Crash, Fault::Stop, Fault::Freeze, Fault::Split][self.draw("fault", nth, 4)];
        if self.disk(number).is_none() {
            return fault;
        }
        let replicas = self.node(number).snapshot().map_or(0, |snapshot| snapshot.users().spec.replication);
        match (fault, self.draw("disk", nth, 3)) {
            (Fault::Crash, 1) => Fault::Kill,
            (Fault::Crash, 2) if replicas >= REPLICAS_FOR_LOSS => Fault::LoseDisk,
            (Fault::Freeze, 1) => Fault::StallDisk,
            _ => fault,
        }
    }
}
