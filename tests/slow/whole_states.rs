//! A replicated worker without `Backup` is backed up as whole states, and restored into the same partitions.

use std::collections::HashMap;

use bytes::Bytes;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::backup_client::{Backup, Existing, Operator};

const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

#[derive(Default, Serialize, Deserialize)]
struct Pages(HashMap<u32, Bytes>);

#[tumen::worker("pages", replicated)]
impl Pages {
    fn apply(&mut self, (number, page): (u32, Bytes)) {
        self.0.insert(number, page);
    }

    fn store(&mut self, cx: &mut Context<Self>, number: u32, len: usize) -> Result<()> {
        cx.commit(self, (number, vec![number as u8; len].into()))
    }

    fn total(&self) -> usize {
        self.0.values().map(Bytes::len).sum()
    }
}

async fn start(partitions: u32) -> TestCluster {
    TestCluster::new(3).disks().start(move |node| node.partitions(partitions).register::<Pages>()).await
}

async fn totals(cluster: &TestCluster) -> Vec<usize> {
    let totals = cluster.any_node().workers::<Pages>().total().await.unwrap();
    totals.into_values().map(Result::unwrap).collect()
}

/// One state is larger than a log entry, and some partitions have none.
async fn filled() -> (TestCluster, Backup) {
    let cluster = start(8).await;
    for (number, key) in (0..).zip(KEYS.into_iter().chain(["a"; 9])) {
        let len = if key == "a" { 1 << 20 } else { 100 };
        cluster.node(0).worker::<Pages>(key).store(number, len).await.unwrap();
    }
    let backup = Operator::of(&cluster).back_up().await;
    (cluster, backup)
}

#[tokio::test]
async fn the_states_return_to_their_partitions_and_survive_a_failover() {
    let (cluster, backup) = filled().await;
    let expected = totals(&cluster).await;
    for number in 100..140 {
        cluster.node(0).worker::<Pages>(number.to_string()).store(number, 1).await.unwrap();
    }

    let mut backup = backup;
    let (_, lines) = backup.kinds.remove(0);
    let reversed: Vec<_> = lines.lines().rev().collect();
    backup.kinds.extend(reversed.chunks(7).map(|lines| ("pages".to_owned(), lines.join("\n"))));
    Operator::of(&cluster).restore(&backup, Existing::Replace).await;
    assert_eq!(totals(&cluster).await, expected);

    cluster.crash(cluster.primary_of("a")).await;
    cluster.settle().await;
    assert_eq!(totals(&cluster).await, expected);
}

#[tokio::test]
async fn half_of_a_state_survives_a_restart_of_all_nodes() {
    let (source, backup) = filled().await;
    let expected = totals(&source).await;
    drop(source);

    let cluster = start(8).await;
    let operator = Operator::of(&cluster);
    let begun = operator.try_request("POST /restore", r#"{"backup":"other@monday"}"#).await.unwrap();
    let id = serde_json::from_str::<serde_json::Value>(&begun).unwrap()["id"].clone();
    let lines: Vec<_> = backup.kinds[0].1.lines().collect();
    for (number, page) in lines.chunks(7).enumerate() {
        // The log has reached the length of a state snapshot by then.
        if number == 10 {
            cluster.restart_all().await;
        }
        let request = format!("POST /backup/kinds/pages?restore={id}");
        operator.try_request(&request, &page.join("\n")).await.unwrap();
    }
    let next = operator.try_request(&format!("POST /restore/children?restore={id}"), "").await.unwrap();
    let id = serde_json::from_str::<serde_json::Value>(&next).unwrap()["id"].clone();
    operator.try_request(&format!("DELETE /restore?restore={id}"), "").await.unwrap();
    assert_eq!(totals(&cluster).await, expected);
}

#[tokio::test]
async fn another_number_of_partitions_is_rejected_by_the_check() {
    let (source, backup) = filled().await;
    drop(source);
    let cluster = start(4).await;
    let first = backup.kinds[0].1.lines().next().unwrap();
    let reason =
        Operator::of(&cluster).try_request("POST /backup/kinds/pages?check=true", first).await.unwrap_err();
    assert!(reason.contains("needs the same partitions as in the backup (8 by hash)"), "{reason}");
}
