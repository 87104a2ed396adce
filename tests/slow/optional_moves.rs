//! A rebalance or a trial fails no call, loses no work that waiting would save, and happens only for a lasting gain.

mod application;
mod casts;
mod handovers;

use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::ChildSpec;
use tumen::names::{PlacementStrategy, Restart};
use tumen::testing::TestCluster;

use self::application::{Game, LONG, Reports, counts, host, rebalancing, setup, start, world};
use crate::http_client::http;
use crate::{SECOND, assert_fails};

async fn passes_probe(cluster: &TestCluster, number: usize, seconds: u32) -> bool {
    for _ in 0..seconds {
        if http(cluster, number, "GET /ready?actors=tried", &[], "").await.0 == 200 {
            return true;
        }
        sleep(SECOND).await;
    }
    false
}

#[tokio::test]
async fn a_node_with_the_same_release_tries_nothing() {
    let cluster = start(1, 4, |node| setup(node).singleton::<Game>("only", ())).await;
    cluster.node(0).child::<Game>("only").size().await.unwrap();
    world(|it| it.is_database_away = true);

    let added = cluster.add_node().await;
    assert!(passes_probe(&cluster, added, 8).await);
    cluster.restart(added).await;
    assert!(passes_probe(&cluster, added, 8).await);
    assert_eq!(world(|it| it.stops), 0);
}

#[tokio::test]
async fn a_new_release_is_tried_once_and_after_a_long_call() {
    let release = |node| setup(node).singleton::<Game>("only", ());
    let cluster = start(1, 4, release).await;
    let only = cluster.node(0).child::<Game>("only").within(2 * LONG);

    cluster.deploy(release);
    let deploy = async {
        for _ in 0..2 {
            assert!(passes_probe(&cluster, cluster.add_node().await, 30).await);
        }
    };
    tokio::join!(biased; async { only.think(LONG).await.unwrap() }, deploy);
    assert_eq!(host(&cluster, "only"), 1);
    assert_eq!(world(|it| it.stops), 2);
}

#[tokio::test]
async fn idle_children_move_in_place_of_busy_ones() {
    let cluster = start(3, 120, rebalancing).await;
    let node = cluster.node(0);
    let think =
        async |number: usize| node.child::<Game>(number.to_string()).within(2 * LONG).think(LONG).await;
    let growth = async {
        cluster.add_node().await;
        sleep(4 * SECOND).await;
        counts(&cluster)
    };

    let (replies, meanwhile) = tokio::join!(biased; join_all((0..30).map(think)), growth);
    assert_eq!(replies.iter().filter(|reply| reply.is_err()).count(), 0);
    assert_eq!(meanwhile, [30; 4]);
}

#[tokio::test]
async fn later_replies_and_streams_finish_first_and_tasks_are_stopped() {
    let cluster = start(1, 12, rebalancing).await;
    let node = cluster.node(0);
    let work = async |number: usize| {
        let game = node.child::<Game>(number.to_string()).within(2 * LONG);
        match number % 3 {
            0 => game.answer_later().await.unwrap(),
            1 => assert_eq!(game.replay().await.unwrap().next().await.unwrap().unwrap(), 1),
            _ => game.export().await.unwrap(),
        }
    };
    tokio::join!(biased; join_all((0..12).map(work)), cluster.add_node());

    sleep(4 * SECOND).await;
    assert!(world(|it| it.finished_tasks) < 4);
    assert_eq!(counts(&cluster), [6, 6]);
}

#[tokio::test]
async fn a_shard_that_is_never_idle_moves_between_two_calls() {
    let cluster = start(1, 0, |node| setup(node).shards::<Game>("set", 2, ())).await;
    let shards = cluster.wait_for_shards().await.remove(0).shards;
    let node = cluster.node(0);
    let think = async |turn: usize| {
        node.child::<Game>(&shards[turn % 2].name).within(3 * LONG).think(LONG).await.unwrap();
    };
    let growth = async {
        cluster.add_node().await;
        sleep(LONG + 3 * SECOND).await;
        counts(&cluster)
    };
    assert_eq!(tokio::join!(biased; join_all((0..4).map(think)), growth).1, [1, 1]);
}

#[tokio::test]
async fn a_primary_moves_after_its_long_call() {
    let cluster = start(1, 0, |node| node.partitions(2).register::<Reports>()).await;
    let node = cluster.node(0);
    let mut keys = vec!["a", "b", "c", "d", "e", "f"];
    keys.sort_by_key(|key| node.locate(key).unwrap().id());
    keys.dedup_by_key(|key| node.locate(*key).unwrap().id());

    let write = async |key: &&str| node.worker::<Reports>(*key).within(2 * LONG).write().await.unwrap();
    tokio::join!(biased; join_all(keys.iter().map(write)), cluster.add_node());
    sleep(3 * SECOND).await;
    assert_ne!(cluster.primary_of(keys[0]), cluster.primary_of(keys[1]));
}

#[tokio::test]
async fn nothing_follows_a_child_that_runs_nowhere() {
    let cluster = start(1, 36, |node| rebalancing(node).shards::<Game>("set", 6, ())).await;
    cluster.wait_for_shards().await;
    world(|it| it.is_database_away = true);
    for _ in 0..2 {
        cluster.add_node().await;
        sleep(12 * SECOND).await;
    }
    assert_eq!(world(|it| it.stops), 1);

    assert_fails(cluster.node(1).admin().rebalance_children().await, "does not run");
    let (_, balance) = http(&cluster, 1, "GET /balance/children", &[], "").await;
    assert!(balance.contains("waits_for"), "{balance}");
    assert_eq!(world(|it| it.stops), 1);

    world(|it| it.is_database_away = false);
    sleep(18 * SECOND).await;
    assert_eq!(counts(&cluster), [14; 3]);
}

#[tokio::test]
async fn a_node_that_stays_gets_its_share_while_another_comes_and_goes() {
    let cluster = start(3, 120, |node| setup(node).rebalance_children_after(8 * SECOND)).await;
    cluster.add_node().await;
    for _ in 0..2 {
        let visitor = cluster.add_node().await;
        sleep(5 * SECOND).await;
        assert_eq!(counts(&cluster)[4], 0);
        cluster.remove_node(visitor).await;
        sleep(SECOND).await;
    }
    assert_eq!(counts(&cluster), [30; 4]);
}

#[tokio::test]
async fn temporary_children_move_only_with_their_node_and_never_restart() {
    let cluster = start(1, 0, rebalancing).await;
    let node = cluster.node(0);
    let spec = ChildSpec::new().restart(Restart::Temporary).placing(PlacementStrategy::UniformActive);
    for number in 0..8 {
        node.start_child_with::<Game>(number.to_string(), (), spec.clone()).await.unwrap();
    }
    cluster.add_node().await;
    sleep(3 * SECOND).await;
    assert_eq!(counts(&cluster), [8, 0]);

    // The drain kills this handler.
    node.child::<Game>("0").cast().think(2 * LONG).unwrap();
    node.admin().drain().await.unwrap();
    sleep(LONG).await;
    assert_eq!(counts(&cluster), [7]);
    assert_eq!(world(|it| it.starts), 15);
}
