//! All nodes end together: how long their stops take, and what they report about each other after a kill.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::prelude::Mode;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::clients::{reason, setup};

#[tokio::test]
async fn restarted_nodes_are_neither_lost_nor_unreachable() {
    for proof in ["loopback", "never"] {
        let setup = move |node| setup(node).mode(Mode::Strong).set("crash_proof", proof);
        let cluster = TestCluster::new(3).seed(1).disks().start(setup).await;
        for number in 0..3 {
            cluster.crash(number).await;
        }
        for number in 0..3 {
            cluster.restart(number).await;
        }
        // The nodes connect in the meantime.
        sleep(SECOND / 2).await;
        for _ in 0..100 {
            for (number, code) in (0..3).flat_map(|it| [(it, "node_lost"), (it, "node_unreachable")]) {
                assert_eq!(reason(&cluster, number, code), None, "{proof}");
            }
            sleep(SECOND / 20).await;
        }
        cluster.settle().await;
        assert_eq!(reason(&cluster, 0, "node_restarted"), None);
    }
}

/// The first node hands its partitions to the others while they stop too.
#[tokio::test]
async fn nodes_that_stop_almost_together_do_not_wait_for_each_other() {
    for first in 0..3 {
        for delay in [0, 2, 5, 10, 20, 50].map(Duration::from_millis) {
            let cluster = TestCluster::new(3).seed(1).start(setup).await;
            let stop_later = async |number| {
                sleep(delay).await;
                cluster.stop(number).await;
            };
            let begun = Instant::now();
            tokio::join!(cluster.stop(first), stop_later((first + 1) % 3), stop_later((first + 2) % 3));
            let took = begun.elapsed();
            assert!(took < 3 * SECOND, "node {first} stopped {delay:?} earlier, and all took {took:?}");
        }
    }
}
