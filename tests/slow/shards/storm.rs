//! Kills, cuts, deploys, rollbacks, resizes, recoveries and restores in a random order, while a client sends to the keys.

use tokio::time::{sleep, timeout};
use tumen::testing::TestCluster;

use super::{Consumer, KEYS, SEEN, Version, assert_at_rest, key, orders};
use crate::SECOND;
use crate::singletons::Backup;

const NODES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    /// Each second one is a rollback.
    Deploy,
    Fault,
    Resize,
    ResizeAndKill,
    ResizeAndCut,
    Recover,
    Restore,
}

async fn keep_sending(cluster: &TestCluster) {
    loop {
        let key = key(cluster.random(KEYS));
        let set = ["orders", "mails"][cluster.random(2)];
        let shard = cluster.node(cluster.random(NODES)).shard::<Consumer>(set, &key);
        // Any message may fail during a fault.
        drop(shard.cast().note(key.clone(), 0));
        drop(timeout(SECOND / 2, shard.note(key, 0)).await);
        sleep(SECOND / 10).await;
    }
}

/// Returns the count that `orders` has afterwards.
async fn take(step: Step, cluster: &TestCluster, version: &mut Version, backup: &Backup) -> u32 {
    let before = orders(cluster).count;
    let next = 1 + cluster.random(20) as u32;
    let node = cluster.node(cluster.random(NODES));
    let admin = node.admin();

    match step {
        Step::Deploy => {
            *version =
                if version.orders == 12 { Version { orders: 15, url: "second" } } else { Version::FIRST };
            version.deploy(cluster).await;
            version.orders
        }
        Step::Fault => {
            cluster.random_fault().await;
            before
        }
        Step::Resize => admin.resize("orders", next).await.unwrap().count,
        Step::ResizeAndKill | Step::ResizeAndCut => {
            // The count is stored by then, and the shards are still stopping or starting.
            drop(timeout(SECOND / 100 * (4 + cluster.random(8) as u32), admin.resize("orders", next)).await);
            if step == Step::ResizeAndKill {
                cluster.kill(cluster.random(NODES)).await;
            } else {
                cluster.split(&[cluster.random(NODES)]);
            }
            sleep(SECOND * cluster.random(7) as u32).await;
            cluster.heal();
            next
        }
        Step::Recover => {
            for number in (0..NODES).filter(|number| *number != cluster.number_of(node.name())) {
                cluster.lose_disk(number).await;
            }
            sleep(8 * SECOND).await;
            let survey = admin.survey_recovery().await.unwrap();
            admin.recover_cluster(&survey.missing, false).await.unwrap();
            before
        }
        Step::Restore => {
            backup.restore(cluster).await;
            if version.orders == 12 { 8 } else { version.orders }
        }
    }
}

async fn run(seed: u64, steps_max: usize) {
    let mut version = Version::FIRST;
    let cluster = TestCluster::new(NODES).seed(seed).disks().start(version.setup()).await;
    cluster.node(0).admin().resize("orders", 8).await.unwrap();
    let backup = Backup::take(&cluster).await;
    cluster.node(0).admin().resize("orders", 12).await.unwrap();
    assert_at_rest(&cluster).await;

    let mut steps = vec![Step::Deploy, Step::Deploy, Step::Fault, Step::Fault, Step::Resize];
    steps.extend([Step::ResizeAndKill, Step::ResizeAndCut, Step::Recover, Step::Restore]);
    for _ in 0..steps.len().min(steps_max) {
        let step = steps.remove(cluster.random(steps.len()));
        eprintln!("seed {seed}: {step:?}");
        let count = tokio::select! {
            biased;
            count = take(step, &cluster, &mut version, &backup) => count,
            () = keep_sending(&cluster) => unreachable!("it never ends"),
        };
        cluster.restart_all().await;

        let sets = assert_at_rest(&cluster).await;
        assert_eq!(sets.iter().map(|set| set.count).collect::<Vec<_>>(), [5, count]);
        for shard in cluster.any_node().shards::<Consumer>("orders").unwrap() {
            assert_eq!(shard.url().await.unwrap(), version.url);
        }
    }

    cluster.kill_all().await;
    drop(SEEN.take());
}

#[tokio::test]
async fn a_short_storm_gives_no_key_two_owners() {
    run(1, 2).await;
}

#[tokio::test]
#[ignore = "slow: .ci/full runs it"]
async fn no_key_has_two_owners_and_the_sets_are_even_at_rest() {
    for seed in tumen_harness::storm_seeds(1, 20) {
        run(seed, usize::MAX).await;
    }
}
