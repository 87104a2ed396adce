//! The lease as a setting: the pause of a failover, changes under faults, and how an automatic lease adapts.

use std::time::Duration;

use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef};
use tokio::time::{Instant, sleep};
use tumen::cluster::{CrashDetection, SplitPolicy};
use tumen::kv::Get;
use tumen::testing::TestCluster;
use tumen_actors::cluster::assignment_coordinator::AssignmentCoordinatorMsg;

use crate::SECOND;
use crate::clients::{leader_first, setup, under_load};

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn between_hosts(node: tumen::Builder) -> tumen::Builder {
    setup(node).crash_proof(CrashDetection::Never)
}

fn lease(cluster: &TestCluster) -> Duration {
    cluster.any_node().runtime().lease_setting().length
}

async fn set(cluster: &TestCluster, length: Option<Duration>) {
    cluster.any_node().runtime().set_lease(length, 20 * SECOND).await.unwrap();
}

/// Kills a node, and returns the time until another one has an answer for one of its keys.
async fn pause_after_kill(cluster: &TestCluster, victim: usize, client: usize) -> Duration {
    let key = (0..1000).map(|n| format!("key-{n}")).find(|key| cluster.primary_of(key) == victim).unwrap();
    let begun = Instant::now();
    cluster.freeze(victim);
    cluster.kill(victim).await;
    while cluster.node(client).call(&key, Get { key: key.clone().into() }).await.is_err() {
        assert!(begun.elapsed() < 20 * SECOND, "no failover");
        sleep(ms(1)).await;
    }
    begun.elapsed()
}

#[tokio::test]
async fn a_killed_node_pauses_its_keys_for_little_more_than_a_short_lease() {
    let cluster = TestCluster::new(3).seed(1).disks().start(between_hosts).await;
    for round in 0..8 {
        sleep(2 * SECOND + ms(cluster.random(300) as u64)).await;
        let nodes = leader_first(&cluster, 3);
        let victim = nodes[round % 2];
        let pause = pause_after_kill(&cluster, victim, nodes[2]).await;
        eprintln!("round {round}: {pause:?}");
        assert!(pause > ms(300) && pause < ms([800, 700][round % 2]), "round {round}: {pause:?}");
        cluster.heal();
        cluster.restart(victim).await;
        cluster.settle().await;
        assert_eq!(lease(&cluster), ms(600));
    }
}

#[tokio::test]
async fn a_successor_waits_for_the_long_leases_of_an_unfinished_change() {
    let cluster = TestCluster::new(3).seed(1).start(|node| between_hosts(node).lease(8 * SECOND)).await;
    sleep(10 * SECOND).await;
    set(&cluster, Some(ms(700))).await;
    let nodes = leader_first(&cluster, 3);
    let pause = pause_after_kill(&cluster, nodes[0], nodes[1]).await;
    assert!(pause > 8 * SECOND, "{pause:?}");
    sleep(SECOND).await;
    assert_eq!(cluster.node(nodes[1]).runtime().lease_setting().bound, ms(700));
}

/// Cuts a link for this time. Returns whether its two nodes still have the sessions that they had.
async fn keeps_sessions(cluster: &TestCluster, [one, other]: [usize; 2], cut_for: Duration) -> bool {
    let sessions = || [1, 2].map(|number| cluster.node(number).runtime().transport().sessions());
    let before = sessions();
    cluster.cut(one, other);
    sleep(cut_for).await;
    let has_kept = sessions() == before;
    cluster.heal();
    sleep(5 * SECOND).await;
    has_kept
}

#[tokio::test]
async fn a_long_lease_lets_a_session_be_silent_for_half_of_it() {
    let cluster = TestCluster::new(3).seed(1).start(between_hosts).await;
    assert!(!keeps_sessions(&cluster, [1, 2], ms(2500)).await);

    set(&cluster, Some(6 * SECOND)).await;
    sleep(SECOND).await;
    assert!(keeps_sessions(&cluster, [1, 2], ms(2500)).await);
    assert!(!keeps_sessions(&cluster, [1, 2], ms(3500)).await);

    // The same holds for a relayed session.
    cluster.cut(1, 2);
    sleep(8 * SECOND).await;
    assert_eq!(cluster.node(1).runtime().transport().relayed_sessions().len(), 1);
    assert!(keeps_sessions(&cluster, [0, 1], ms(2500)).await);
}

#[tokio::test]
async fn a_chosen_lease_outlasts_restarts_until_all_nodes_have_a_new_one() {
    let cluster = TestCluster::new(3).seed(1).disks().start(|node| setup(node).lease(ms(1500))).await;
    assert_eq!(lease(&cluster), ms(1500));
    set(&cluster, Some(SECOND)).await;
    cluster.rolling_restart().await;
    cluster.kill_all().await;
    cluster.restart_all().await;
    cluster.settle().await;
    assert_eq!(lease(&cluster), SECOND);
    cluster.deploy(|node| setup(node).lease(2 * SECOND));
    cluster.rolling_restart().await;
    // A longer lease takes two snapshots, and the cluster may settle between them.
    sleep(SECOND).await;
    assert_eq!(lease(&cluster), 2 * SECOND);
    cluster.deploy(setup);
    let joined = cluster.add_node().await;
    cluster.settle().await;
    assert_eq!(cluster.node(joined).runtime().lease_setting().length, 2 * SECOND);
    set(&cluster, None).await;
    assert_eq!(lease(&cluster), ms(600));
}

#[tokio::test]
async fn a_side_continues_with_the_lease_of_its_cluster() {
    let cluster = TestCluster::new(3)
        .seed(1)
        .start(|node| node.consistency(SplitPolicy::Available).mode(tumen::Mode::Async))
        .await;
    set(&cluster, Some(SECOND)).await;
    cluster.split(&[2]);
    sleep(15 * SECOND).await;
    assert_eq!(cluster.node(2).snapshot().unwrap().members.len(), 1);
    assert_eq!(cluster.node(2).runtime().lease_setting().length, SECOND);
}

async fn slow_for_a_while() -> TestCluster {
    let cluster = TestCluster::new(3).seed(1).start(between_hosts).await;
    let epochs =
        || cluster.node(0).snapshot().unwrap().partitions().map(|(_, it)| it.epoch).collect::<Vec<_>>();
    let before = epochs();
    under_load(&cluster, 3, async |load| {
        cluster.set_latency(ms(155));
        load.assert_served(&[0, 1, 2], 4 * SECOND).await;
        load.assert_served(&[0, 1, 2], ms(1500)).await;
        cluster.set_latency(ms(1));
    })
    .await;
    assert_eq!(epochs(), before, "nothing has failed over");
    cluster
}

#[tokio::test]
async fn a_link_that_gets_slow_lengthens_the_lease() {
    assert_eq!(lease(&slow_for_a_while().await), ms(1500));
}

#[tokio::test]
#[ignore = "simulates more than three minutes"]
async fn a_lengthened_lease_returns_slowly() {
    let cluster = slow_for_a_while().await;
    let mut seen = Vec::new();
    for _ in 0..200 {
        seen.push(lease(&cluster).as_millis());
        sleep(SECOND).await;
    }
    assert_eq!(seen[55], 1500);
    seen.dedup();
    assert_eq!(seen, [1500, 900, 600]);
}

#[tokio::test]
#[ignore = "simulates three clusters for a minute each"]
async fn nodes_found_join_and_fail_over_on_slow_links() {
    for latency in [ms(70), ms(150), ms(240)] {
        let cluster = TestCluster::new(3).seed(1).start(between_hosts).await;
        // Without disks the nodes found a new cluster.
        cluster.kill_all().await;
        cluster.set_latency(latency);
        cluster.restart_all().await;
        cluster.settle().await;
        cluster.add_node().await;
        cluster.settle().await;
        under_load(&cluster, 3, async |load| {
            for _ in 0..3 {
                load.assert_served(&[0, 1, 2], latency * 10).await;
            }
        })
        .await;
        let nodes = leader_first(&cluster, 3);
        let pause = pause_after_kill(&cluster, nodes[0], nodes[1]).await;
        eprintln!("latency {latency:?}: lease {:?}, pause {pause:?}", lease(&cluster));
    }
}

#[tokio::test]
async fn only_repeated_lapses_lengthen_the_lease() {
    let cluster = TestCluster::new(3).seed(1).start(between_hosts).await;
    let follower = leader_first(&cluster, 3)[1];
    for frozen_for in [ms(5000), ms(800), ms(800), ms(800)] {
        assert_eq!(lease(&cluster), ms(600));
        cluster.freeze(follower);
        sleep(frozen_for).await;
        cluster.heal();
        sleep(4 * SECOND).await;
    }
    assert_eq!(lease(&cluster), ms(1500));
}

struct Parent;

impl Actor for Parent {
    type Msg = ();
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<()>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }
}

#[tokio::test]
async fn a_restarted_coordinator_grants_and_changes_leases_again() {
    let (parent, _) = Actor::spawn(None, Parent, ()).await.unwrap();
    let supervisor = parent.get_cell();
    let cluster =
        TestCluster::new(3).seed(1).start(move |node| between_hosts(node).under(supervisor.clone())).await;
    let mut coordinators: Vec<_> = parent.get_children().iter().flat_map(ActorCell::get_children).collect();
    coordinators.retain(|actor| actor.is_message_type_of::<AssignmentCoordinatorMsg>() == Some(true));
    coordinators.sort_by_key(ActorCell::get_id);
    assert_eq!(coordinators.len(), 3);
    under_load(&cluster, 3, async |load| {
        coordinators[leader_first(&cluster, 3)[0]].kill();
        sleep(3 * SECOND).await;
        set(&cluster, Some(SECOND)).await;
        load.assert_served(&[0, 1, 2], SECOND).await;
    })
    .await;
}

async fn change_under_faults(seed: u64) {
    let cluster = TestCluster::new(3).seed(seed).disks().start(between_hosts).await;
    let change = async || {
        let length = [None, Some(ms(600)), Some(ms(1100)), Some(ms(3000)), Some(ms(6000))][cluster.random(5)];
        cluster.node(cluster.random(3)).runtime().set_lease(length, 8 * SECOND).await.is_ok()
    };
    let fault = async || {
        sleep(ms(cluster.random([12, 2000][cluster.random(2)]) as u64)).await;
        let victim = cluster.random(3);
        let kind = cluster.random(3);
        match kind {
            0 => cluster.kill(victim).await,
            1 => cluster.freeze(victim),
            _ => cluster.split(&[victim]),
        }
        sleep(ms(cluster.random(4000) as u64)).await;
        cluster.heal();
        if kind == 0 {
            cluster.restart(victim).await;
        }
    };
    under_load(&cluster, 3, async |load| {
        let mut changes = 0;
        for _ in 0..8 {
            let (one, other, ()) = tokio::join!(change(), change(), fault());
            changes += usize::from(one || other);
            sleep(SECOND).await;
        }
        assert!(changes >= 3, "{changes}");
        cluster.settle().await;
        sleep(8 * SECOND).await;
        assert!(!cluster.any_node().runtime().lease_setting().is_changing());
        load.assert_served(&[0, 1, 2], SECOND).await;
    })
    .await;
}

#[tokio::test]
async fn histories_stay_linearizable_while_the_lease_changes_under_faults() {
    change_under_faults(0).await;
}

#[tokio::test]
#[ignore = "takes minutes"]
async fn histories_stay_linearizable_for_many_seeds() {
    for seed in 1..=10 {
        change_under_faults(seed).await;
    }
}
