//! What nodes report about each other after all of them were killed.

use tokio::time::sleep;
use tumen::prelude::Mode;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::clients::{reason, setup};

#[tokio::test]
async fn restarted_nodes_are_neither_lost_nor_unreachable() {
    for proof in ["loopback", "never"] {
        let setup = move |node| setup(node).mode(Mode::Strong).set("crash_proof", proof);
        let cluster = TestCluster::new(3).disks().start(setup).await;
        for number in 0..3 {
            cluster.crash(number).await;
        }
        for number in 0..3 {
            cluster.restart(number).await;
        }
        // The nodes connect meanwhile.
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
