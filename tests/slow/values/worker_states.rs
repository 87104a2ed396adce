//! A replicated worker whose state stops reading back keeps it through snapshots, restarts, transfers and failovers.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use super::Skipped;
use crate::SECOND;

#[derive(Default, Serialize, Deserialize)]
struct Rows {
    rows: BTreeMap<u32, Skipped>,
    /// The test kit doesn't check a state of this size after each change, and so behaves like production.
    padding: Bytes,
}

#[tumen::worker("rows", replicated)]
impl Rows {
    fn put(&mut self, cx: &mut Context<Self>, key: u32, tags: usize, padding: usize) -> Result<()> {
        cx.commit(self, (key, tags, vec![0; padding].into()))
    }

    fn count(&self) -> usize {
        self.rows.len()
    }

    fn apply(&mut self, (key, tags, padding): (u32, usize, Bytes)) {
        self.rows.insert(key, Skipped { tags: vec![1; tags] });
        self.padding = padding;
    }
}

fn setup(node: tumen::Builder) -> tumen::Builder {
    node.partitions(1).register::<Rows>()
}

fn report(cluster: &TestCluster) -> Option<String> {
    let health = cluster.node(0).health();
    health.reasons.iter().find(|reason| reason.code() == "snapshots_failing").map(ToString::to_string)
}

async fn keeps_rows(cluster: TestCluster) {
    for key in 0..11 {
        cluster.node(0).worker::<Rows>("r").put(key, usize::from(key != 5), 1 << 20).await.unwrap();
    }
    sleep(15 * SECOND).await;
    let reported = report(&cluster).unwrap();
    assert!(reported.contains("rows: the state would not read back: field rows"), "{reported}");

    cluster.rolling_restart().await;
    assert_eq!(cluster.node(1).worker::<Rows>("r").count().await.unwrap(), 11);
    for number in cluster.numbers() {
        cluster.lose_disk(number).await;
        cluster.restart_all().await;
        sleep(10 * SECOND).await;
        assert_eq!(cluster.node(number).worker::<Rows>("r").count().await.unwrap(), 11);
    }
    assert!(report(&cluster).is_some());

    cluster.node(0).worker::<Rows>("r").put(5, 1, 1 << 20).await.unwrap();
    sleep(20 * SECOND).await;
    assert_eq!(report(&cluster), None);
}

#[tokio::test]
async fn with_disks_no_row_is_lost_and_health_names_the_field() {
    keeps_rows(TestCluster::new(3).seed(1).disks().start(setup).await).await;
}

#[tokio::test]
async fn without_disks_the_same_holds() {
    keeps_rows(TestCluster::new(3).seed(1).start(setup).await).await;
}

#[tokio::test]
async fn the_test_kit_fails_the_change_that_makes_a_state_unreadable() {
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    let rows = cluster.node(0).worker::<Rows>("r");
    rows.put(1, 1, 0).await.unwrap();

    crate::common::assert_fails(rows.put(2, 0, 0).await, "missing field `tags`");
    assert_eq!(rows.count().await.unwrap(), 1);
}
