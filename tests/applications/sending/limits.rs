//! Backlogs have limits.

use super::*;

fn large(to: &str) -> Pass {
    Pass(to.into(), vec!["x".repeat(900_000)])
}

/// Sends large notes until one is rejected, and returns the number that were accepted.
async fn fill(cluster: &TestCluster, from: &str, to: &str) -> usize {
    for sent in 0..40 {
        if let Err(err) = desk(cluster, from).call(large(to)).await {
            assert_eq!(
                (err.code(), err.changed(), err.is_safe_to_retry()),
                ("backlog_full", Some(false), true),
                "{err}"
            );
            return sent;
        }
        sleep(SECOND / 20).await;
    }
    panic!("nothing was refused");
}

#[tokio::test]
async fn a_full_receiver_rejects_its_senders_and_no_others() {
    let cluster = TestCluster::new(1).seed(1).start(|node| desks(node).partitions(1)).await;
    let ann = desk(&cluster, "ann");
    let ben = desk(&cluster, "ben");
    ben.call(Set(true, false)).await.unwrap();
    assert_eq!(fill(&cluster, "ann", "ben").await, 10);
    assert_eq!(ben.send(Note("outside".into())).await.unwrap_err().code(), "backlog_full");
    let keyed = async || {
        http(&cluster, 0, "POST /entities/desk/ann/pass", &[("idempotency-key", "k")], r#"["ben", ["last"]]"#)
            .await
    };
    assert_eq!(keyed().await.0, 503);
    assert!(health(&cluster).await.contains("further ones are refused"));

    ann.call(pass("cat", ["1"])).await.unwrap();
    assert_eq!(notes(&cluster, "cat").await, ["1"]);
    // The handler of a message may still add to it.
    ann.send(pass("ben", ["passed on"])).await.unwrap();
    sleep(SECOND).await;
    assert_eq!(backlog(&cluster).await.failing, 1);

    ben.call(Set(false, false)).await.unwrap();
    drain(&cluster).await;
    assert_eq!(keyed().await.0, 200);
    assert_eq!(notes(&cluster, "ben").await[10..], ["passed on", "last"]);
}

#[tokio::test]
async fn messages_for_a_partition_without_a_primary_wait_up_to_a_limit() {
    let cluster = TestCluster::new(3).seed(2).disks().start(|node| desks(node).replication(1)).await;
    let key_on =
        |node| (0..).map(|nth| format!("k{nth}")).find(|key| cluster.primary_of(key) == node).unwrap();
    let sender = key_on(0);
    let other = key_on(1);
    let away = key_on(2);
    cluster.freeze(2);
    sleep(5 * SECOND).await;
    assert_eq!(fill(&cluster, &sender, &away).await, 10);
    desk(&cluster, &sender).call(pass(&other, ["1"])).await.unwrap();
    assert_eq!(notes(&cluster, &other).await, ["1"]);
    cluster.heal();
    cluster.settle().await;
    drain(&cluster).await;
    assert_eq!(notes(&cluster, &away).await.len(), 10);
}
