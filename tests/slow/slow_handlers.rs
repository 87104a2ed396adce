//! A handler that waits for a long time doesn't cause calls to other entities of its partition to be rejected or
//! delayed.

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tumen::CallOptions;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

messages! {
    Wait(u32) -> u64;
    Count(usize) -> (u64, String);
}

impl Entity for Counter {
    const KIND: &'static str = "counter";
}

impl EntityHandler<Wait> for Counter {
    async fn handle(&mut self, Wait(seconds): Wait, _: &mut EntityContext<Self>) -> Result<u64> {
        sleep(seconds * SECOND).await;
        self.0 += 1;
        Ok(self.0)
    }
}

impl EntityHandler<Count> for Counter {
    async fn handle(&mut self, Count(len): Count, _: &mut EntityContext<Self>) -> Result<(u64, String)> {
        self.0 += 1;
        Ok((self.0, "x".repeat(len)))
    }
}

#[tokio::test]
async fn neighbours_of_a_slow_handler_get_more_replies_than_a_partition_can_keep() {
    let setup = |node: tumen::Builder| {
        node.partitions(1).entity::<Counter>(|e| e.handles::<Wait>().handles::<Count>())
    };
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    let primary = cluster.primary_of("slow");
    let node = cluster.node((primary + 1) % 3);
    let begun = Instant::now();
    let slow = node.entity::<Counter>("slow");
    let options = CallOptions { within: 60 * SECOND, ..node.call_options() };
    let neighbours = async {
        // 80 MB, and then more requests than a session's window.
        for (calls, len) in [(0..25, 100_000), (25..175, 1)] {
            join_all((0..32).map(async |key| {
                for number in calls.clone() {
                    let (count, _) = node.entity::<Counter>(key.to_string()).call(Count(len)).await.unwrap();
                    assert_eq!(count, number + 1);
                }
            }))
            .await;
        }
        assert!(begun.elapsed() < 8 * SECOND, "{:?}", begun.elapsed());
        cluster.crash(primary).await;
    };
    let (waited, ()) = tokio::join!(slow.call_with(Wait(8), options), neighbours);
    assert_eq!(waited.unwrap(), 1, "it is repeated in its own session, and counts once");
}
