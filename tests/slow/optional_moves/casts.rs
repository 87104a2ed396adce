//! Casts that wait in the mailbox of a moving shard arrive, and in order.

use std::collections::BTreeMap;

use tokio::time::sleep;
use tumen::testing::TestCluster;

use super::application::{Game, counts, host, setup, start, world};
use crate::SECOND;

#[tokio::test]
async fn a_stopping_sender_passes_on_the_casts_that_return() {
    let cluster = start(3, 0, |node| setup(node).shards::<Game>("set", 1, ())).await;
    let shard = cluster.wait_for_shards().await[0].shards[0].name.clone();
    let receiver = host(&cluster, &shard);
    let sender = (receiver + 1) % 3;
    for number in 0..150 {
        cluster.node(sender).child::<Game>(&shard).cast().score(0, number).unwrap();
    }

    let next_step = async {
        sleep(2 * SECOND).await;
        cluster.node(receiver).admin().move_child(&shard).await.unwrap();
    };
    tokio::join!(biased; cluster.stop(sender), next_step);
    sleep(3 * SECOND).await;
    assert_eq!(world(|it| it.scores.len()), 150);
}

#[tokio::test]
async fn a_rebalance_waits_for_the_casts_of_a_node_that_is_gone() {
    let cluster = start(3, 0, |node| setup(node).shards::<Game>("set", 3, ())).await;
    for shard in &cluster.wait_for_shards().await[0].shards {
        for number in 0..500 {
            cluster.node(2).child::<Game>(&shard.name).cast().score(0, number).unwrap();
        }
    }
    cluster.stop(2).await;
    cluster.restart(2).await;
    sleep(12 * SECOND).await;
    assert_eq!(world(|it| it.scores.len()), 1500);
    assert_eq!(counts(&cluster), [1; 3]);
}

#[test]
fn no_cast_runs_after_a_later_one_through_resizes_kills_and_freezes() {
    for seed in tumen_harness::storm_seeds(1, 40) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(cast_through_faults(seed));

        let scores = world(std::mem::take).scores;
        assert!(scores.len() > 300, "seed {seed}: {}", scores.len());
        let mut last = BTreeMap::new();
        for (key, number) in scores {
            assert!(last.insert(key, number) < Some(number), "seed {seed}: {number} was overtaken");
        }
    }
}

async fn cast_through_faults(seed: u64) {
    let with_set = |node| setup(node).silence_grace(SECOND / 2).shards::<Game>("set", 3, ());
    let cluster = TestCluster::new(3).seed(seed).start(with_set).await;
    let node = cluster.node(0);
    let casts = async {
        for number in 0..u32::MAX {
            let key = number % 16;
            // A rejected cast has no place in the order.
            drop(node.shard::<Game>("set", key.to_string()).cast().score(key, number));
            sleep(SECOND / 150).await;
        }
    };
    let faults = async {
        for round in 0..3 {
            let victim = 1 + cluster.random(2);
            let count = 2 + cluster.random(5) as u32;
            drop(
                tokio::time::timeout(
                    SECOND / 50 * cluster.random(8) as u32,
                    node.admin().resize("set", count),
                )
                .await,
            );
            if round == 1 {
                cluster.kill(victim).await;
            } else {
                cluster.freeze(victim);
            }

            sleep(SECOND * (1 + cluster.random(4) as u32)).await;
            cluster.heal();
            cluster.restart_all().await;
        }
    };
    tokio::select! {
        biased;
        () = faults => {}
        () = casts => {}
    }
}
