//! Deploys, rollbacks, kills, losses and restores in a random order, while a client draws tickets.

use std::cell::RefCell;

use tokio::time::sleep;
use tumen::partitions::PartitionId;
use tumen::testing::TestCluster;
use tumen_core::names::{Name, directories, directory_of};

use super::losses::{NODES, lose_directory, recover_from};
use super::{Backup, JOBS, Tickets, Version, assert_once, draw, job, url};
use crate::SECOND;

const SINGLETONS: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    /// Changes arguments and names. Each second one is a rollback.
    Deploy,
    Kill,
    AcceptLoss,
    Recover,
    Restore,
}

/// The tickets of one singleton since the last check, after the last one before it.
type Drawn = RefCell<Vec<u64>>;

async fn keep_drawing(cluster: &TestCluster, drawn: &[Drawn]) {
    loop {
        let number = cluster.random(SINGLETONS);
        let name = format!("{}/{number}", ["old", "new"][cluster.random(2)]);
        let tickets = cluster.node(cluster.random(NODES)).child::<Tickets>(name);
        // Any call may fail during a fault.
        if let Ok(Ok(ticket)) = tokio::time::timeout(SECOND, tickets.draw()).await {
            drawn[number].borrow_mut().push(ticket);
        }
        sleep(SECOND / 20).await;
    }
}

/// Drained nodes vote and hold no data, so the voters can outlast the directories.
async fn lose_directories(cluster: &TestCluster, name: &str) -> Vec<PartitionId> {
    let drained: Vec<_> = (3..NODES).map(|number| cluster.node(number)).collect();
    for node in &drained {
        node.admin().begin_drain(node.name(), false).await.unwrap();
    }
    sleep(5 * SECOND).await;

    let lost = lose_directory(cluster, name).await;
    assert!(directories().any(|id| lost.contains(&id)), "{lost:?}");
    for node in &drained {
        node.admin().undrain_node(node.name()).await.unwrap();
    }
    lost
}

/// Returns the directories whose loss an operator has accepted.
async fn take(step: Step, cluster: &TestCluster, version: &mut Version, backup: &Backup) -> Vec<PartitionId> {
    let mut lost = Vec::new();
    match step {
        Step::Deploy => {
            version.prefix = if version.prefix == "old" { "new" } else { "old" };
            version.url = ["first", "second"][cluster.random(2)];
            version.deploy(cluster).await;
        }
        Step::Kill => {
            cluster.kill(cluster.random(NODES)).await;
            sleep(SECOND * cluster.random(4) as u32).await;
        }
        Step::AcceptLoss => lost = lose_directories(cluster, &version.names()[0]).await,
        Step::Recover => {
            recover_from(cluster, cluster.random(NODES)).await;
            lost.extend(directories());
        }
        Step::Restore => backup.restore(cluster).await,
    }
    cluster.restart_all().await;
    sleep(3 * SECOND).await;
    lost
}

async fn run(seed: u64, steps_max: usize) {
    let mut version = Version { singletons: SINGLETONS, ..Version::FIRST };
    let cluster = TestCluster::new(NODES).seed(seed).disks().start(version.setup()).await;
    let mut drawn = Vec::new();
    for name in version.names() {
        drawn.push(RefCell::new(vec![draw(&cluster, &name).await]));
    }
    let backup = Backup::take(&cluster).await;

    let mut steps =
        vec![Step::Deploy, Step::Deploy, Step::Kill, Step::AcceptLoss, Step::Recover, Step::Restore];
    for _ in 0..steps.len().min(steps_max) {
        let step = steps.remove(cluster.random(steps.len()));
        eprintln!("seed {seed}: {step:?}");
        let lost = tokio::select! {
            biased;
            lost = take(step, &cluster, &mut version, &backup) => lost,
            () = keep_drawing(&cluster, &drawn), if step != Step::Restore => unreachable!("it never ends"),
        };

        for (name, drawn) in version.names().iter().zip(&drawn) {
            let next = draw(&cluster, name).await;
            let mut tickets = drawn.replace(vec![next]);
            tickets.push(next);

            if step == Step::Restore {
                assert_eq!(next, 2, "{name} continues from the backup");
            } else if !lost.contains(&directory_of(&Name::new(name).unwrap())) {
                assert!(tickets.is_sorted_by(|one, later| one < later), "{name}: {tickets:?}");
            }
            assert_eq!(url(&cluster, name).await, version.url);
        }
        assert_once(&cluster, &version.names());
    }

    cluster.kill_all().await;
    sleep(SECOND).await;
    version.names().iter().for_each(|name| assert_eq!(job(name, |job| job.instances), 0));
    drop(JOBS.take());
}

#[tokio::test]
async fn no_singleton_runs_twice_and_no_fence_or_saved_value_falls() {
    let steps_max = if std::env::var("TUMEN_SEEDS").is_ok() {
        usize::MAX
    } else {
        tumen_harness::quick_or_long(3, usize::MAX)
    };
    for seed in tumen_harness::storm_seeds(1, 10) {
        run(seed, steps_max).await;
    }
}
