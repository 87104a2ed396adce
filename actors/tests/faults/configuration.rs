//! The cluster configuration on whole nodes, over the simulated network. All nodes see the same order whatever happens
//! to them, and errors say correctly whether anything may have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::nodes::{all_ready, cluster, start, three_vote, until};
use futures_util::future::join_all;
use tumen_actors::cluster::pubsub;
use tumen_actors::node::{ConfigFailure, ConfigWriteStep, NotReady, Runtime};
use tumen_core::cluster::configuration::{ExpectedVersion, Json, Key, Refused, WatchEvent, Written};
use tumen_core::ids::{ConfigVersion, NodeName};
use tumen_core::partitions::public_error::CallError;
use tumen_lab::network::{NetworkConditions, SimulatedNetwork};

const WITHIN: Duration = Duration::from_secs(5);

async fn write(
    node: &Runtime,
    key: &str,
    expected: ExpectedVersion,
    value: Option<&str>,
) -> Result<Written, ConfigFailure> {
    let value = value.map(|value| Json::new(value).unwrap());
    node.configure(Key::new(key).unwrap(), expected, value, WITHIN).await
}

async fn set(node: &Runtime, key: &str, value: &str) -> Result<ConfigVersion, ConfigFailure> {
    write(node, key, ExpectedVersion::Anything, Some(value)).await.map(|written| written.version)
}

/// Retries a write until it succeeds.
async fn set_at_last(node: &Runtime, key: &str, value: &str) -> ConfigVersion {
    for _ in 0..100 {
        match set(node, key, value).await {
            Ok(version) => return version,
            Err(ConfigFailure::NotVisible(version)) => return version,
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
    panic!("{key} cannot be set");
}

fn read(node: &Runtime, key: &str) -> Option<(u64, String)> {
    let entry = node.configuration().get(key)?;
    Some((entry.version.0, entry.value.as_str().to_owned()))
}

fn shown(node: &Runtime) -> BTreeMap<String, (u64, String)> {
    let view = node.configuration().view();
    let one = |(key, entry): (&Key, &tumen_core::cluster::configuration::ConfigurationEntry)| {
        (key.to_string(), (entry.version.0, entry.value.to_string()))
    };
    view.configuration().under("").map(one).collect()
}

async fn until_all_agree(nodes: &[&Runtime]) {
    until("all hold the same", || {
        let first = (nodes[0].configuration().version(), shown(nodes[0]));
        nodes.iter().all(|node| (node.configuration().version(), shown(node)) == first)
    })
    .await;
}

async fn five() -> (SimulatedNetwork, Vec<Runtime>) {
    let world = SimulatedNetwork::new(71, NetworkConditions::default());
    let nodes = cluster(&world, 5).await;
    until("five vote", || nodes.iter().all(|node| node.voters().len() == 5)).await;
    (world, nodes)
}

fn leader_of(nodes: &[Runtime]) -> usize {
    nodes.iter().position(|node| node.leader().as_ref() == Some(&node.id().node)).unwrap()
}

/// Collects all changes that a node receives during the test.
fn watch_events(node: &Runtime) -> Arc<Mutex<Vec<WatchEvent>>> {
    let received = Arc::new(Mutex::new(Vec::new()));
    let mut watch = node.configuration().watch(String::new());
    let to = Arc::clone(&received);
    tokio::spawn(async move {
        loop {
            let event = watch.next().await;
            to.lock().unwrap().extend(event);
        }
    });
    received
}

/// The versions of the received changes. Panics if any was missed.
fn versions(received: &Mutex<Vec<WatchEvent>>) -> Vec<u64> {
    let version = |event: &WatchEvent| match event {
        WatchEvent::Changed { version, .. } => version.0,
        WatchEvent::Missed { count } => panic!("{count} are missed"),
    };
    received.lock().unwrap().iter().map(version).collect()
}

#[tokio::test(start_paused = true)]
async fn one_node_alone_is_configured() {
    let world = SimulatedNetwork::new(70, NetworkConditions::default());
    let nodes = cluster(&world, 1).await;
    assert_eq!(set(&nodes[0], "feature", "true").await, Ok(ConfigVersion(1)));
    assert_eq!(read(&nodes[0], "feature"), Some((1, "true".into())));
    let gone = write(&nodes[0], "feature", ExpectedVersion::Something, None).await;
    assert_eq!(gone, Ok(Written { version: ConfigVersion(2), changed: true }));
    assert_eq!(read(&nodes[0], "feature"), None);
    let not_there = write(&nodes[0], "feature", ExpectedVersion::Anything, None).await;
    assert_eq!(not_there, Ok(Written { version: ConfigVersion(2), changed: false }));
    nodes[0].stop().await;
}

#[tokio::test(start_paused = true)]
async fn three_of_five_agree_and_whoever_was_away_catches_up() {
    let (world, nodes) = five().await;
    let leader = leader_of(&nodes);
    let away = [(leader + 1) % 5, (leader + 2) % 5];
    away.iter().for_each(|at| world.freeze(&nodes[*at].id().node));
    let awake: Vec<&Runtime> = (0..5).filter(|at| !away.contains(at)).map(|at| &nodes[at]).collect();
    for (number, node) in awake.iter().enumerate() {
        let key = format!("key/{number}");
        let version = set(node, &key, "[1]").await.unwrap();
        assert_eq!(read(node, &key), Some((version.0, "[1]".into())), "at once, where it was set");
        for other in &awake {
            tokio::time::timeout(WITHIN, other.configuration().reached(version)).await.unwrap();
            assert_eq!(read(other, &key), Some((version.0, "[1]".into())));
        }
    }
    away.iter().for_each(|at| world.thaw(&nodes[*at].id().node));
    until_all_agree(&nodes.iter().collect::<Vec<_>>()).await;
    assert_eq!(shown(&nodes[away[0]]).len(), 3);
}

/// Freezes three of five nodes, lets the other two write, and then checks whether their results were true.
async fn two_of_five(freeze_leader: bool, wait: Duration) {
    let (world, nodes) = five().await;
    set(&nodes[0], "before", "0").await.unwrap();
    let leader = leader_of(&nodes);
    let first = if freeze_leader { 0 } else { 1 };
    let frozen: Vec<usize> = (first..first + 3).map(|step| (leader + step) % 5).collect();
    frozen.iter().for_each(|at| world.freeze(&nodes[*at].id().node));
    let awake: Vec<&Runtime> = (0..5).filter(|at| !frozen.contains(at)).map(|at| &nodes[at]).collect();
    tokio::time::sleep(wait).await;
    let tries = awake.iter().enumerate().map(|(number, node)| async move {
        let key = format!("try/{number}");
        (set(node, &key, "1").await, key)
    });
    let outcomes = join_all(tries).await;
    for (outcome, key) in &outcomes {
        let is_true = matches!(
            outcome,
            Err(ConfigFailure::Call(CallError::NoQuorum | CallError::Timeout { maybe_applied: true }))
        );
        assert!(is_true, "{key}: {outcome:?}");
        // Without a majority no node shows the value.
        assert!(awake.iter().all(|node| read(node, key).is_none()));
    }
    if wait > Duration::from_secs(3) {
        let none = Err(ConfigFailure::Call(CallError::NoQuorum));
        assert!(outcomes.iter().all(|(outcome, _)| *outcome == none), "{outcomes:?}");
    }
    frozen.iter().for_each(|at| world.thaw(&nodes[*at].id().node));
    all_ready(&nodes).await;
    // After this time, messages that were in flight have arrived or are lost.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let last = set_at_last(awake[0], "after", "2").await;
    until("all have it", || nodes.iter().all(|node| node.configuration().version() >= last)).await;
    until_all_agree(&nodes.iter().collect::<Vec<_>>()).await;
    for (outcome, key) in outcomes {
        if outcome == Err(ConfigFailure::Call(CallError::NoQuorum)) {
            assert_eq!(read(&nodes[0], &key), None, "surely nothing changed");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn writes_on_two_of_five_nodes_report_the_true_outcome() {
    for freeze_leader in [true, false] {
        for wait in tumen_harness::quick_or_long(vec![700], vec![0, 700, 10_000]) {
            two_of_five(freeze_leader, Duration::from_millis(wait)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_returns_or_joins_has_the_whole_configuration_once_it_is_ready() {
    let (world, mut nodes) = five().await;
    let leader = leader_of(&nodes);
    // While the snapshot stays the same, a voter that was isolated may vote again. A node that restarts is a new voter.
    let away = (leader + 1) % 5;
    let others: Vec<NodeName> =
        (0..5).filter(|at| *at != away).map(|at| nodes[at].id().node.clone()).collect();
    let own = [nodes[away].id().node.clone()];
    world.cut(&own, &others);
    // More changes than nodes keep.
    for batch in 0..25 {
        let sets = (0..50).map(|n| {
            let node = &nodes[(leader + 2 + n % 3) % 5];
            async move { set_at_last(node, &format!("key/{}", n * batch % 200), &n.to_string()).await }
        });
        join_all(sets).await;
    }
    assert!(nodes[leader].configuration().version() > ConfigVersion(1200));
    assert_eq!(nodes[away].configuration().version(), ConfigVersion::ZERO);
    world.heal_all();
    until_all_agree(&nodes.iter().collect::<Vec<_>>()).await;
    // Another boot of that node, and two new nodes.
    world.crash(nodes[away].id());
    let again = start(&world, away + 1, &[leader + 1], 1).await;
    nodes.push(start(&world, 6, &[leader + 1], 1).await);
    nodes.push(start(&world, 7, &[leader + 1], 1).await);
    nodes[away] = again;
    let newest = nodes[leader].configuration().version();
    let all = shown(&nodes[leader]);
    for at in [away, 5, 6] {
        let node = &nodes[at];
        until("it is ready", || {
            let ready = node.ready();
            if ready.is_ok() {
                assert_eq!((node.configuration().version(), shown(node)), (newest, all.clone()));
            }
            ready.is_ok()
        })
        .await;
    }
    // Nodes that aren't voters receive each change and can write too.
    let version = set(&nodes[6], "by/7", "7").await.unwrap();
    assert_eq!(read(&nodes[6], "by/7"), Some((version.0, "7".into())));
    until_all_agree(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_to_one_key_have_the_same_order_on_every_node() {
    let (_world, nodes) = five().await;
    let received: Vec<_> = nodes.iter().map(watch_events).collect();
    for round in 0..20 {
        let sets = nodes.iter().enumerate().map(|(at, node)| async move {
            let value = format!("[{round},{at}]");
            (set(node, "same", &value).await.unwrap().0, value)
        });
        let written = join_all(sets).await;
        let last = written.iter().max().unwrap().clone();
        until_all_agree(&nodes.iter().collect::<Vec<_>>()).await;
        assert_eq!(read(&nodes[0], "same"), Some(last), "the last in the order is what stands");
        let each: BTreeSet<u64> = written.iter().map(|(version, _)| *version).collect();
        assert_eq!(each, (5 * round + 1..=5 * round + 5).collect::<BTreeSet<u64>>(), "each its own place");
    }
    until("all have heard", || received.iter().all(|received| received.lock().unwrap().len() == 100)).await;
    let first = received[0].lock().unwrap().clone();
    assert!(
        received.iter().all(|received| *received.lock().unwrap() == first),
        "the same, in the same order"
    );
    assert_eq!(versions(&received[0]), (1..=100).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn one_of_several_concurrent_compare_and_sets_succeeds() {
    let (_world, nodes) = five().await;
    let mut there = ExpectedVersion::Nothing;
    for round in 1..=20 {
        let races = (0..10).map(|n| {
            let node = &nodes[n % 5];
            async move { write(node, "counter", there, Some(&format!("{round}"))).await }
        });
        let outcomes = join_all(races).await;
        let won: Vec<ConfigVersion> = outcomes.iter().flatten().map(|written| written.version).collect();
        assert_eq!(won, [ConfigVersion(round)], "{outcomes:?}");
        let lost = Err(ConfigFailure::Refused(Refused::Differs { found: Some(won[0]) }));
        assert_eq!(outcomes.iter().filter(|outcome| **outcome == lost).count(), 9, "{outcomes:?}");
        there = ExpectedVersion::Version(won[0]);
    }
}

/// While leaders are lost one after the other, all acknowledged changes stay, and each watcher receives each change
/// once.
#[tokio::test(start_paused = true)]
async fn each_watcher_receives_each_version_once_despite_leader_changes() {
    let (world, nodes) = five().await;
    let received: Vec<_> = nodes.iter().map(watch_events).collect();
    let acknowledged = Arc::new(Mutex::new(Vec::new()));
    let stopping = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let writers: Vec<_> = (0..5)
        .map(|at| {
            let node = nodes[at].clone();
            let acknowledged = Arc::clone(&acknowledged);
            let stopping = Arc::clone(&stopping);
            tokio::spawn(async move {
                let mut number = 0;
                while !stopping.load(std::sync::atomic::Ordering::Relaxed) {
                    number += 1;
                    let key = format!("of/{at}");
                    let value = number.to_string();
                    match set(&node, &key, &value).await {
                        Ok(version) => acknowledged.lock().unwrap().push((version.0, key, value)),
                        Err(error) => assert!(
                            matches!(
                                error,
                                ConfigFailure::NotVisible(_)
                                    | ConfigFailure::Call(
                                        CallError::NoQuorum | CallError::Timeout { maybe_applied: true }
                                    )
                            ),
                            "{error}"
                        ),
                    }
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            })
        })
        .collect();
    for round in 0..6 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let leader = leader_of(&nodes);
        let name = nodes[leader].id().node.clone();
        if round % 2 == 0 {
            world.freeze(&name);
        } else {
            let others: Vec<NodeName> =
                nodes.iter().map(|node| node.id().node.clone()).filter(|other| *other != name).collect();
            world.cut(std::slice::from_ref(&name), &others);
        }
        until("another one leads", || {
            nodes.iter().enumerate().any(|(at, node)| {
                at != leader && node.leader().is_some_and(|now| now != name && node.id().node == now)
            })
        })
        .await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        world.thaw(&name);
        world.heal_all();
        all_ready(&nodes).await;
    }
    stopping.store(true, std::sync::atomic::Ordering::Relaxed);
    for writer in writers {
        writer.await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(10)).await;
    until_all_agree(&nodes.iter().collect::<Vec<_>>()).await;
    let newest = nodes[0].configuration().version().0;
    until("all have heard", || {
        received.iter().all(|received| received.lock().unwrap().len() as u64 == newest)
    })
    .await;
    let first = received[0].lock().unwrap().clone();
    assert_eq!(versions(&received[0]), (1..=newest).collect::<Vec<_>>(), "each once, in order");
    assert!(received.iter().all(|received| *received.lock().unwrap() == first), "the same everywhere");
    // Each acknowledged write has the reported version, and none was applied twice.
    let written: BTreeMap<u64, (String, String)> = first
        .iter()
        .map(|event| match event {
            WatchEvent::Changed { version, key, value: Some(value) } => {
                (version.0, (key.to_string(), value.to_string()))
            }
            other => panic!("{other:?}"),
        })
        .collect();
    let acknowledged = acknowledged.lock().unwrap().clone();
    assert!(acknowledged.len() > 100, "{}", acknowledged.len());
    for (version, key, value) in acknowledged {
        assert_eq!(written[&version], (key, value));
    }
    let each: BTreeSet<&(String, String)> = written.values().collect();
    assert_eq!(each.len(), written.len(), "what was sent again was carried out once");
}

#[tokio::test(start_paused = true)]
async fn broken_sessions_neither_lose_nor_duplicate_changes() {
    let world = SimulatedNetwork::new(
        72,
        NetworkConditions { breaks_per_million: 2_000, ..NetworkConditions::default() },
    );
    let nodes = cluster(&world, 5).await;
    let received: Vec<_> = nodes.iter().map(watch_events).collect();
    for number in 0..60 {
        let node = &nodes[number % 5];
        // The outcome may be unknown, but it is never reported wrongly.
        if let Ok(version) = set(node, "same", &number.to_string()).await {
            assert!(node.configuration().version() >= version);
        }
    }
    world.set_conditions(NetworkConditions::default());
    tokio::time::sleep(Duration::from_secs(10)).await;
    until_all_agree(&nodes.iter().collect::<Vec<_>>()).await;
    let newest = nodes[0].configuration().version().0;
    until("all have heard", || {
        received.iter().all(|received| received.lock().unwrap().len() as u64 == newest)
    })
    .await;
    let first = received[0].lock().unwrap().clone();
    assert_eq!(versions(&received[0]), (1..=newest).collect::<Vec<_>>());
    assert!(received.iter().all(|received| *received.lock().unwrap() == first));
    let values = |event: &WatchEvent| match event {
        WatchEvent::Changed { value: Some(value), .. } => value.to_string(),
        other => panic!("{other:?}"),
    };
    let each: BTreeSet<String> = first.iter().map(values).collect();
    assert_eq!(each.len(), first.len(), "none is carried out twice");
}

#[tokio::test(start_paused = true)]
async fn requests_and_acknowledgements_appear_on_the_control_topic() {
    let world = SimulatedNetwork::new(73, NetworkConditions::default());
    let nodes = cluster(&world, 4).await;
    crate::nodes::three_of_them_vote(&nodes).await;
    let voting = nodes[0].voters();
    let observer = nodes.iter().find(|node| !voting.contains(&node.id().node)).unwrap();
    let mut reports: Vec<_> = nodes.iter().map(|node| node.config_write_steps(64)).collect();
    let version = set(observer, "feature", "true").await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    for reports in &mut reports {
        let mut asked = Vec::new();
        let mut acked = BTreeSet::new();
        while let Ok(Some(pubsub::TopicEvent::Message(message))) = reports.try_recv() {
            match ConfigWriteStep::read(&message).unwrap() {
                ConfigWriteStep::Requested { id, key } => {
                    assert_eq!(
                        (key.as_str(), &message.publisher),
                        ("feature", observer.id()),
                        "who wants it says so"
                    );
                    asked.push(id);
                }
                ConfigWriteStep::Acked { id, version: at } => {
                    assert_eq!((id, at), (asked[0], version), "the answer to what was asked");
                    acked.insert(message.publisher.node.clone());
                }
            }
        }
        assert_eq!(asked.len(), 1);
        assert_eq!(acked, voting, "each voter says that it has it, and nobody else");
    }
    // A false report changes nothing.
    let key = Key::new("made/up").unwrap();
    let topic = tumen_core::cluster::topics::Topic::new("control").unwrap();
    for report in [
        ConfigWriteStep::Requested { id: 1, key },
        ConfigWriteStep::Acked { id: 1, version: ConfigVersion(99) },
    ] {
        nodes[0].hub().publish(&topic, tumen_actors::codec::pack(&report)).unwrap();
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(nodes.iter().all(|node| node.configuration().version() == version));
}

#[tokio::test(start_paused = true)]
async fn a_lone_founder_with_a_configuration_is_not_dropped_for_an_older_cluster() {
    let world = SimulatedNetwork::new(74, NetworkConditions::default());
    let nodes = cluster(&world, 3).await;
    three_vote(&nodes).await;
    set(&nodes[0], "of", "\"the elder\"").await.unwrap();
    let lone = start(&world, 4, &[], 1).await;
    until("it founded its own", || lone.ready().is_ok()).await;
    set(&lone, "of", "\"the lone\"").await.unwrap();
    lone.node_up("127.0.0.1:7001");
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(read(&lone, "of"), Some((1, "\"the lone\"".into())), "somebody relies on it");
    assert_ne!(lone.snapshots().cluster(), nodes[0].snapshots().cluster());
    // A cluster on which no client relied yields, and its node takes over the configuration of the older one.
    let other = start(&world, 5, &[], 1).await;
    until("it founded its own", || other.ready().is_ok()).await;
    other.node_up("127.0.0.1:7001");
    let joined =
        |node: &Runtime| node.snapshots().cluster() == nodes[0].snapshots().cluster() && node.ready().is_ok();
    until("it joined", || joined(&other)).await;
    assert_eq!(read(&other, "of"), read(&nodes[0], "of"));
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_configuration_is_not_ready() {
    let world = SimulatedNetwork::new(75, NetworkConditions::default());
    let node = start(&world, 1, &[9], 1).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(matches!(node.ready(), Err(NotReady::NoPlan(_))));
    assert_eq!(set(&node, "a", "1").await, Err(ConfigFailure::Call(CallError::NoQuorum)));
    assert_eq!(node.configuration().version(), ConfigVersion::ZERO);
}
