//! A child on demand keeps its saved state while it is idle.

use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::names::Restart;
use tumen::prelude::*;
use tumen::supervision::Supervision;
use tumen::testing::TestCluster;
use tumen::{Builder, ChildSpec};

use crate::SECOND;
use crate::singletons::Backup;

struct Room;

#[tumen::child("room")]
impl Room {
    const SUPERVISION: Supervision = Supervision::new().keep_state_for(std::time::Duration::from_secs(300));

    fn start() -> Result<Self> {
        Ok(Self)
    }

    /// Counts a visit, and stops after an idle second.
    async fn visit(&mut self, cx: &mut ChildContext<Self>) -> Result<u64> {
        let visits = cx.saved::<u64>()?.unwrap_or(0) + 1;
        cx.save(&visits).await?;
        cx.after("idle", SECOND, Self::MESSAGES.close())?;
        Ok(visits)
    }

    fn close(&mut self, cx: &mut ChildContext<Self>) {
        cx.stop();
    }
}

fn setup(node: Builder) -> Builder {
    node.register::<Room>()
}

/// Visits a room, and waits until it has stopped.
async fn visit_as(cluster: &TestCluster, name: &str, restart: Restart) -> u64 {
    let node = cluster.any_node();
    let room = node.get_or_spawn_child_with::<Room>(name, (), ChildSpec::new().restart(restart)).await;
    let visits = room.unwrap().visit().await.unwrap();
    sleep(3 * SECOND).await;
    assert_eq!(node.count_children().unwrap().children, 0);
    visits
}

async fn visit(cluster: &TestCluster, name: &str) -> u64 {
    visit_as(cluster, name, Restart::Transient).await
}

/// Lets time pass, and waits for the next deletion of expired states.
async fn stay_away(cluster: &TestCluster, seconds: u32) {
    cluster.advance(seconds * SECOND).await;
    sleep(11 * SECOND).await;
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn only_a_user_or_the_retention_deletes_the_state_of_an_idle_child() {
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    let node = cluster.node(0);
    assert_eq!(visit(&cluster, "hall").await, 1);
    assert_eq!(visit(&cluster, "hall").await, 2);
    assert_eq!(visit_as(&cluster, "hall", Restart::Temporary).await, 3);
    assert_eq!(visit(&cluster, "hall").await, 4);
    assert_eq!(node.admin().kept_states()[0].reason, "idle");

    node.terminate_child("hall").await.unwrap();
    assert_eq!(visit(&cluster, "hall").await, 1);

    assert_eq!(node.admin().delete_kept_states("room", SECOND).await.unwrap(), 1);
    assert_eq!(visit(&cluster, "hall").await, 1);

    stay_away(&cluster, 250).await;
    assert_eq!(visit(&cluster, "hall").await, 2);
    stay_away(&cluster, 250).await;
    assert_eq!(visit(&cluster, "hall").await, 3, "the retention counts from the last stop");
    stay_away(&cluster, 320).await;
    assert_eq!(visit(&cluster, "hall").await, 1);
}

#[tokio::test]
async fn a_child_that_is_not_started_on_demand_finishes_without_a_state() {
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    for _ in 0..2 {
        let spec = ChildSpec::new().restart(Restart::Transient);
        let room = cluster.node(0).spawn_child_with::<Room>("hall", (), spec).await.unwrap();
        assert_eq!(room.visit().await.unwrap(), 1);
        sleep(3 * SECOND).await;
    }
}

#[tokio::test]
async fn the_state_outlives_all_pods_in_the_copy_of_the_arbiter() {
    let cluster = TestCluster::new(2).seed(1).arbiter().start(setup).await;
    assert_eq!(visit(&cluster, "hall").await, 1);

    join_all((0..2).map(|number| cluster.stop(number))).await;
    cluster.restart_all().await;
    assert_eq!(cluster.node(0).admin().kept_states()[0].reason, "idle");
    assert_eq!(visit(&cluster, "hall").await, 2);
    assert_eq!(visit(&cluster, "hall").await, 3);
}

#[tokio::test]
async fn a_backup_has_the_state() {
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    assert_eq!(visit(&cluster, "hall").await, 1);
    let backup = Backup::take(&cluster).await;

    let cluster = TestCluster::new(3).seed(2).start(setup).await;
    backup.restore(&cluster).await;
    assert_eq!(cluster.node(0).admin().kept_states()[0].reason, "idle");
    assert_eq!(visit(&cluster, "hall").await, 2);
}
