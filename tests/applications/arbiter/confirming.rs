//! Pods without disks acknowledge a change only once the arbiter's copy has it, and their successors decide what exists.

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tumen::ChildSpec;

use super::keeping::{noise, start_again};
use super::{Job, SECOND, TRACES, WINDOW, assert_reason, draw, replaced_within, setup, start, trace};
use crate::clients::leader_first;

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_crash_right_after_an_acknowledgement_loses_nothing() {
    for pods in 1..=3 {
        drop(TRACES.take());
        let cluster = start(pods, setup).await;
        cluster.any_node().start_child::<Job>("gone", ()).await.unwrap();
        let mut number = None;
        for round in 0..5 {
            let node = cluster.any_node();
            match round {
                0 => assert_eq!(draw(&cluster, "job").await, 1),
                1 => drop(node.start_child::<Job>("late", ()).await.unwrap()),
                2 => node.terminate_child("gone").await.unwrap(),
                3 => drop(node.cluster_config().set("limit", 8).await.unwrap()),
                _ => number = Some(node.put_meta("cursor", &7).await.unwrap()),
            }
            cluster.kill_all().await;
            for _ in 1..pods {
                cluster.add_node().await;
            }
            start_again(&cluster).await;
        }

        let node = cluster.any_node();
        assert_eq!([draw(&cluster, "job").await, draw(&cluster, "late").await], [2, 1]);
        assert!(node.lookup("gone").unwrap().is_none());
        assert_eq!(node.cluster_config().get("limit").unwrap(), Some(8));
        assert_eq!(node.get_meta("cursor").unwrap(), Some(7));
        assert!(node.put_meta("cursor", &8).await.unwrap().0 > number.unwrap().0 + 1000);
        cluster.kill_all().await;
    }
}

#[tokio::test]
async fn changes_wait_for_the_copy_until_each_quorum_has_a_disk() {
    for (pods, waits) in [(2, true), (1, false)] {
        let cluster = start(pods, setup).await;
        cluster.deploy(|node| setup(node).data_dir("/data"));
        for _ in pods..3 {
            cluster.add_node().await;
        }
        cluster.settle().await;

        cluster.arbiter().stop();
        let saved = cluster.node(0).put_meta("cursor", &7).await;
        assert_eq!(saved.err().map(|err| err.code()), waits.then_some("not_durable"), "{pods} pods");
    }
}

#[tokio::test]
async fn changes_that_wait_together_share_their_writes() {
    let cluster = start(2, setup).await;
    let begun = Instant::now();
    let put = async |key: usize| cluster.any_node().put_meta(format!("key-{key}"), &key).await.unwrap();
    join_all((0..500).map(put)).await;
    // Each write takes the simulated store at least 8 ms.
    assert!(begun.elapsed() < SECOND / 2, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn concurrent_changes_of_two_pods_never_overfill_the_copy() {
    let own = super::keeping::Own::keeping(100_000);
    let cluster = own.start().await;
    cluster.add_node().await;
    cluster.settle().await;
    assert_eq!(draw(&cluster, "job").await, 1);
    sleep(2 * SECOND).await;

    let put =
        async |key: usize| cluster.node(key % 2).put_meta(format!("key-{key}"), &noise(&cluster, 2000)).await;
    let errors: Vec<_> = join_all((0..100).map(put)).await.into_iter().filter_map(Result::err).collect();
    assert!((50..80).contains(&errors.len()), "{}", errors.len());
    assert!(errors.iter().all(|error| error.code() == "copy_full"), "{errors:?}");
    assert_eq!(draw(&cluster, "job").await, 2);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_save_fails_with_the_stores_answer_while_the_copy_is_not_written() {
    let cluster = start(1, |node| setup(node).arbiter_window(60 * SECOND)).await;
    cluster.node(0).put_meta("gone", &1).await.unwrap();
    cluster.node(0).start_child::<Job>("gone", ()).await.unwrap();
    cluster.arbiter().stop();
    // A repeated deletion finds nothing, and that is not durable either.
    for _ in 0..2 {
        let node = cluster.node(0);
        let (meta, child) = tokio::join!(node.delete_meta("gone"), node.terminate_child("gone"));
        assert_eq!([meta.unwrap_err().code(), child.unwrap_err().code()], ["not_durable"; 2]);
    }
    let error = cluster.node(0).put_meta("key", &1).await.unwrap_err();
    assert_eq!((error.code(), error.changed()), ("not_durable", None));
    assert!(error.to_string().contains("it is stopped"), "{error}");

    cluster.arbiter().heal();
    cluster.node(0).put_meta("key", &1).await.unwrap();
    cluster.kill_all().await;
    let pod = cluster.add_node().await;
    sleep(90 * SECOND).await;
    assert_eq!(cluster.node(pod).get_meta("key").unwrap(), Some(1));
}

#[tokio::test]
async fn a_full_copy_rejects_what_would_grow_it_until_a_deletion() {
    let own = super::keeping::Own::keeping(8000);
    let cluster = own.start().await;
    let node = cluster.node(0);
    node.put_meta("early", &noise(&cluster, 4400)).await.unwrap();
    sleep(2 * SECOND).await;
    assert_reason(&cluster, 0, "arbiter_copy_large", "8000 bytes");

    let late = noise(&cluster, 4400);
    for error in [
        node.put_meta("late", &late).await.unwrap_err(),
        node.cluster_config().set("late", late.clone()).await.unwrap_err(),
    ] {
        assert_eq!((error.code(), error.changed()), ("copy_full", Some(false)));
    }
    assert_eq!(draw(&cluster, "job").await, 1);

    assert!(node.delete_meta("early").await.unwrap());
    node.put_meta("late", &late).await.unwrap();
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_deletion_in_an_overfull_copy_survives_a_crash() {
    let own = super::keeping::Own::keeping(8000);
    let cluster = own.start().await;
    let node = cluster.node(0);
    node.start_child::<Job>("gone", ()).await.unwrap();
    node.put_meta("gone", &1).await.unwrap();
    node.put_meta("kept", &1).await.unwrap();
    node.cluster_config().set("gone", 1).await.unwrap();
    assert_eq!(draw(&cluster, "job").await, 1);

    // Changes that fail stay in memory, so together they can exceed the limit.
    own.copy.stop();
    for key in 0..6 {
        let error = node.put_meta(format!("late-{key}"), &noise(&cluster, 3000)).await.unwrap_err();
        assert_eq!(error.code(), "not_durable");
    }
    own.copy.heal();
    sleep(2 * WINDOW).await;
    assert_reason(&cluster, 0, "arbiter_copy_behind", "exceeds");

    node.terminate_child("gone").await.unwrap();
    assert!(node.delete_meta("gone").await.unwrap());
    node.cluster_config().delete("gone").await.unwrap();
    // The stored copy has the position of this change, but not its content.
    assert_eq!(node.put_meta("kept", &2).await.unwrap_err().code(), "not_durable");
    cluster.kill_all().await;

    let node = cluster.node(start_again(&cluster).await);
    assert!(node.lookup("gone").unwrap().is_none());
    assert_eq!(node.get_meta::<u8>("gone").unwrap(), None);
    assert_eq!(node.cluster_config().get::<u8>("gone").unwrap(), None);
    assert_eq!(node.get_meta("kept").unwrap(), Some(1));
    assert_eq!(draw(&cluster, "job").await, 2);
}

#[tokio::test]
async fn an_overfull_copy_gets_all_changes_once_they_fit() {
    let own = super::keeping::Own::keeping(8000);
    let cluster = own.start().await;
    let node = cluster.node(0);
    node.put_meta("early", &1).await.unwrap();
    own.copy.stop();
    for key in 0..6 {
        node.put_meta(format!("late-{key}"), &noise(&cluster, 2000)).await.unwrap_err();
    }
    own.copy.heal();

    for key in 1..6 {
        assert!(node.delete_meta(format!("late-{key}")).await.unwrap());
    }
    cluster.kill_all().await;
    let node = cluster.node(start_again(&cluster).await);
    assert!(node.get_meta::<String>("late-0").unwrap().is_some());
    assert_eq!(node.get_meta::<String>("late-5").unwrap(), None);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_caller_node_waits_for_the_copy_too() {
    let long_window = |node| setup(node).arbiter_window(60 * SECOND);
    let cluster = start(2, long_window).await;
    cluster.deploy(move |node| long_window(node).caller(true));
    let caller = cluster.node(cluster.add_node().await);
    caller.ready().await.unwrap();
    cluster.deploy(long_window);

    cluster.arbiter().stop();
    assert_eq!(caller.put_meta("key", &1).await.unwrap_err().code(), "not_durable");
    cluster.arbiter().heal();
    caller.put_meta("key", &2).await.unwrap();
    caller.start_child_with::<Job>("late", (), ChildSpec::new().value("shown")).await.unwrap();
    cluster.kill_all().await;

    let node = cluster.node(cluster.add_node().await);
    sleep(90 * SECOND).await;
    assert_eq!(node.get_meta("key").unwrap(), Some(2));
    assert_eq!(node.lookup("late").unwrap().unwrap().value, "shown");
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn an_accepted_loss_of_directories_loses_no_acknowledged_change() {
    let cluster = start(5, setup).await;
    cluster.deploy(|node| setup(node).weight(0));
    for _ in 0..2 {
        cluster.add_node().await;
    }
    cluster.settle().await;
    let leader = leader_first(&cluster, 7)[0];
    let node = cluster.node(leader);
    // These names reach every directory.
    for nth in 0..64 {
        node.start_child::<Job>(format!("child-{nth}"), ()).await.unwrap();
        assert_eq!(draw(&cluster, &format!("child-{nth}")).await, 1);
    }
    for nth in 32..64 {
        node.terminate_child(format!("child-{nth}")).await.unwrap();
    }

    // The nodes without weight take over the votes of lost nodes, but no replicas. So the voters keep their majority, but the
    // directories lose four of their five replicas.
    let holders: Vec<_> = (0..5).filter(|number| *number != leader).collect();
    for pair in holders.chunks(2) {
        join_all(pair.iter().map(|number| cluster.kill(*number))).await;
        sleep(WINDOW).await;
    }

    sleep(4 * WINDOW).await;
    assert_reason(&cluster, leader, "arbiter_takeover", "accepted the loss");
    for nth in 0..32 {
        assert_eq!(draw(&cluster, &format!("child-{nth}")).await, 2);
        assert!(node.lookup(format!("child-{}", nth + 32)).unwrap().is_none());
    }
}

#[tokio::test]
async fn single_failed_requests_only_delay_a_takeover() {
    let cluster = start(2, |node| setup(node).arbiter_window(10 * SECOND)).await;
    sleep(2 * SECOND).await;
    cluster.arbiter().disturb_one_in(10);
    cluster.kill(leader_first(&cluster, 2)[0]).await;
    replaced_within(&cluster, trace("job").fence, 20 * SECOND).await;
}
