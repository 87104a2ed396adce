//! A backup under load has each message once.

use futures_util::future::join_all;
use serde_json::Value;

use super::*;

async fn number(cluster: &TestCluster, request: &str, body: &str, field: &str) -> u64 {
    let (_, json) = http(cluster, 0, request, &[], body).await;
    serde_json::from_str::<Value>(&json).unwrap()[field].as_u64().unwrap_or_else(|| panic!("{json}"))
}

/// Reads one partition after the other, slowly.
pub(crate) async fn back_up(cluster: &TestCluster) -> Vec<String> {
    let cut = number(cluster, "POST /backup/cuts", "", "cut").await;
    let mut lines = Vec::new();
    for partition in 0..8 {
        let request = format!("GET /backup/kinds/tumen.entities/partition-{partition}?cut={cut}");
        lines.extend(http(cluster, 1, &request, &[], "").await.1.lines().map(String::from));
        assert!(lines.pop().unwrap().starts_with(r#"{"end""#));
        sleep(SECOND / 20).await;
    }
    assert_eq!(http(cluster, 0, &format!("DELETE /backup/cuts/{cut}"), &[], "").await.0, 204);
    lines
}

/// Sends each line on its own, the last one first, and all of them twice.
pub(crate) async fn restore(cluster: &TestCluster, lines: &[String]) {
    let id = number(cluster, "POST /restore", r#"{"backup": "monday"}"#, "id").await;
    assert_eq!(http(cluster, 0, &format!("DELETE /backup/messages?restore={id}"), &[], "").await.0, 204);
    let request = format!("POST /backup/kinds/tumen.entities?restore={id}");
    for _ in 0..2 {
        for (status, reason) in
            join_all(lines.iter().rev().map(|line| http(cluster, 0, &request, &[], line))).await
        {
            assert_eq!(status, 200, "{reason}");
        }
    }
    let id = number(cluster, &format!("POST /restore/children?restore={id}"), "", "id").await;
    assert_eq!(http(cluster, 0, &format!("DELETE /restore?restore={id}"), &[], "").await.0, 204);
}

#[tokio::test]
async fn a_bank_under_load_is_restored_exactly_in_place_and_into_other_partitions() {
    let cluster = TestCluster::new(3).seed(1).start(bank::accounts).await;
    bank::open(&cluster).await;
    let work = async {
        let mut backups = Vec::new();
        for _ in 0..3 {
            sleep(SECOND / 10).await;
            backups.push(back_up(&cluster).await);
        }
        restore(&cluster, &backups[0]).await;
        backups
    };
    let (backups, _) = bank::pay_during(&cluster, Duration::from_millis(1), work).await;
    assert_eq!(bank::total(&cluster).await, bank::TOTAL);
    let (_, without_cut) = http(&cluster, 0, "GET /backup/kinds/tumen.entities/partition-0", &[], "").await;
    assert!(without_cut.contains("needs a cut"), "{without_cut}");
    drop(cluster);
    for (lines, partitions) in backups.iter().zip([1, 5, 19]) {
        assert!(lines.len() > bank::ACCOUNTS, "no message was on its way");
        let cluster =
            TestCluster::new(1).seed(2).start(move |node| bank::accounts(node).partitions(partitions)).await;
        restore(&cluster, lines).await;
        assert_eq!(bank::total(&cluster).await, bank::TOTAL);
    }
}

#[tokio::test]
async fn delayed_failing_and_dead_messages_are_restored_as_they_were() {
    let cluster = TestCluster::new(3).seed(3).start(desks).await;
    desk(&cluster, "ben").call(Set(true, false)).await.unwrap();
    desk(&cluster, "cat").call(Set(false, true)).await.unwrap();
    desk(&cluster, "cat").send(Note("dead".into())).await.unwrap();
    desk(&cluster, "ann").call(pass("ben", ["1", "2"])).await.unwrap();
    desk(&cluster, "ann").call(PassLater("ben".into(), 10 * SECOND, "4".into())).await.unwrap();
    let lines = back_up(&cluster).await;
    let (status, reason) =
        http(&cluster, 0, "POST /backup/kinds/tumen.entities", &[], &lines.join("\n")).await;
    assert!(status == 422 && reason.contains("only by a restore"), "{reason}");
    drop(cluster);

    let cluster = TestCluster::new(3).seed(4).start(|node| desks(node).partitions(3)).await;
    restore(&cluster, &lines).await;
    desk(&cluster, "ann").call(pass("ben", ["3"])).await.unwrap();
    desk(&cluster, "ben").call(Set(false, false)).await.unwrap();
    sleep(15 * SECOND).await;
    assert_eq!(notes(&cluster, "ben").await, ["1", "2", "3", "4"]);
    assert_eq!(cluster.node(0).admin().dead_letters("", 9).await.unwrap()[0].message, "dead");
}

#[tokio::test]
async fn a_cut_that_a_failover_has_lost_is_not_read() {
    let cluster = TestCluster::new(3).seed(5).start(|node| desks(node).partitions(1)).await;
    desk(&cluster, "ann").call(pass("ben", ["1"])).await.unwrap();
    let cut = number(&cluster, "POST /backup/cuts", "", "cut").await;
    let primary = cluster.primary_of("ann");
    cluster.crash(primary).await;
    let request = format!("GET /backup/kinds/tumen.entities/partition-0?cut={cut}");
    let (status, reason) = http(&cluster, (primary + 1) % 3, &request, &[], "").await;
    assert!(status == 422 && reason.contains("repeat the command"), "{reason}");
}
