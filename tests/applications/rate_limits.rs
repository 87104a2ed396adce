//! The manual's recipe for a rate limit of the whole cluster.

use std::cell::RefCell;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;

#[derive(Default, Serialize, Deserialize)]
struct RateLimit {
    next_free: Option<SystemTime>,
}

#[tumen::entity("rate-limit")]
impl RateLimit {
    fn reserve(&mut self, cx: &mut EntityContext<Self>, gap: Duration) -> SystemTime {
        let now = cx.node_handle().now();
        let turn = self.next_free.map_or(now, |next| next.max(now));
        self.next_free = Some(turn + gap);
        turn
    }
}

async fn wait_for_turn(node: &Node) -> Result<()> {
    loop {
        let turn = node.entity::<RateLimit>("chat-api").reserve(Duration::from_millis(125)).await?;
        match turn.duration_since(node.now()) {
            Ok(wait) => sleep(wait).await,
            // After a failover, late turns would all come at once.
            Err(late) if late.duration() > Duration::from_millis(125) => continue,
            Err(_) => {}
        }
        return Ok(());
    }
}

#[tokio::test]
async fn the_rate_holds_through_a_kill_and_a_stop() {
    let cluster = TestCluster::new(3).seed(1).disks().start(|node| node.register::<RateLimit>()).await;
    let calls = RefCell::new(Vec::new());
    let caller = async |_| {
        for _ in 0..10 {
            while wait_for_turn(&cluster.any_node()).await.is_err() {}
            calls.borrow_mut().push(Instant::now());
        }
    };
    let faults = async {
        sleep(3 * SECOND).await;
        let victim = cluster.primary_of("chat-api");
        cluster.kill(victim).await;
        sleep(8 * SECOND).await;
        cluster.restart(victim).await;
        cluster.settle().await;
        cluster.stop(cluster.primary_of("chat-api")).await;
    };
    tokio::join!(join_all((0..30).map(caller)), faults);

    let calls = calls.into_inner();
    assert_eq!(calls.len(), 300);
    assert!(calls.windows(10).all(|ten| ten[9] - ten[0] >= SECOND), "more than nine calls in a second");
}
