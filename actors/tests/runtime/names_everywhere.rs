//! Every node knows all names and all metadata, over the simulated network. That includes a node without a replica of
//! any directory, which receives them from the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::nodes::counting_child::{named, named_cluster, spec};
use crate::nodes::{all_ready, kinds, until};
use bytes::Bytes;
use tokio::sync::broadcast;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::names::{NameEntry, NameFailure};
use tumen_actors::node::Runtime;
use tumen_core::ids::NodeBoot;
use tumen_core::names::registry::directory::{DirectoryEvent, Refused, VALUE_LEN_MAX};
use tumen_core::names::{ActorAddress, Name, Reason, directory_of};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::supervision::Restart;
use tumen_lab::network::{NetworkConditions, SimulatedNetwork};

const WITHIN: Duration = Duration::from_secs(20);

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn actor(node: &Runtime) -> ActorAddress {
    node.names().host(|delivery: Delivery| delivery.reply(Ok(Bytes::new())))
}

async fn claim(node: &Runtime, actor: &ActorAddress, text: &str, value: &[u8]) {
    let value = Bytes::copy_from_slice(value);
    node.names().claim(actor.actor, &name(text), value, WITHIN).await.unwrap();
}

/// Starts a node that accepts no replicas, so it follows every directory.
async fn start_without_replicas(world: &SimulatedNetwork, n: usize) -> Runtime {
    let mut settings = named(world, n, &[1], 1);
    settings.weight = 0;
    Runtime::start(settings, kinds()).await.unwrap()
}

fn primary_of(node: &Runtime, name: &Name) -> NodeBoot {
    node.snapshots().newest().unwrap().primary_of(directory_of(name)).unwrap().0.clone()
}

#[tokio::test(start_paused = true)]
async fn metadata_is_put_read_and_deleted_from_any_node_and_is_no_name() {
    let world = SimulatedNetwork::new(701, NetworkConditions::default());
    let mut nodes = named_cluster(&world, 5).await;
    nodes.push(start_without_replicas(&world, 6).await);
    all_ready(&nodes).await;
    for (at, node) in nodes.iter().enumerate() {
        let key = name(&format!("key/{at}"));
        let value = Bytes::from(format!("value {at}"));
        let number = node.names().put_meta(&key, value.clone(), WITHIN).await.unwrap();
        let meta = node.names().meta(&key).expect("whoever told it reads it at once");
        assert_eq!((meta.number, &meta.value), (number, &value));
        assert_eq!(
            node.names().put_meta(&key, value.clone(), WITHIN).await.unwrap(),
            number,
            "twice is as once"
        );
        node.names().await_visible(&key, WITHIN).await.unwrap();
        assert!(nodes.iter().all(|other| other.names().meta(&key).is_some_and(|meta| meta.value == value)));
    }
    // A name with the same bytes as a key is separate from it: it is free, and is listed alone.
    let holder = actor(&nodes[0]);
    claim(&nodes[0], &holder, "key/0", b"").await;
    for node in &nodes {
        until("the name is seen", || node.names().table().count(b"", |_, _| true) == 1).await;
        assert_eq!(node.names().select(b"", 10).len(), 1);
        assert_eq!(node.names().select_meta(b"key/", 4).len(), 4);
        assert_eq!(node.names().select_meta(b"", 10).len(), 6);
    }
    nodes[0].names().release(holder.actor, &name("key/0"), WITHIN).await.unwrap();
    // After many writes from all nodes, all of them see the same last value.
    let key = name("key/1");
    let puts = (0..60).map(|n| {
        let node = &nodes[n % 6];
        let key = &key;
        async move { node.names().put_meta(key, Bytes::from(n.to_string()), WITHIN).await.unwrap() }
    });
    let newest = futures_util::future::join_all(puts).await.into_iter().max().unwrap();
    for node in &nodes {
        until("all have the last word", || node.names().meta(&key).is_some_and(|it| it.number == newest))
            .await;
    }
    let last: Vec<_> = nodes.iter().map(|node| node.names().meta(&key).unwrap().value).collect();
    assert!(last.iter().all(|value| *value == last[0]), "{last:?}");
    assert!(nodes[5].names().remove_meta(&key, WITHIN).await.unwrap());
    assert!(nodes[5].names().meta(&key).is_none());
    nodes[5].names().await_visible(&key, WITHIN).await.unwrap();
    assert!(nodes.iter().all(|node| node.names().meta(&key).is_none()));
    assert!(!nodes[2].names().remove_meta(&key, WITHIN).await.unwrap(), "there is nothing any more");
    let long = Bytes::from(vec![0; VALUE_LEN_MAX + 1]);
    let rejected = nodes[3].names().put_meta(&key, long, WITHIN).await.unwrap_err();
    assert!(matches!(rejected, NameFailure::Refused(Refused::TooLong(_))), "{rejected}");
}

#[tokio::test(start_paused = true)]
async fn metadata_survives_its_writer_and_its_directorys_primary() {
    let world = SimulatedNetwork::new(702, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let key = name("schema");
    let primary = primary_of(&nodes[0], &key);
    let counting_child = nodes.iter().find(|node| *node.id() == primary).unwrap();
    counting_child.names().put_meta(&key, Bytes::from_static(b"7"), WITHIN).await.unwrap();
    world.crash(&primary);
    let left: Vec<&Runtime> = nodes.iter().filter(|node| *node.id() != primary).collect();
    left[0].names().put_meta(&name("other"), Bytes::new(), WITHIN).await.unwrap();
    until("another one leads", || primary_of(left[0], &key) != primary).await;
    assert!(left.iter().all(|node| node.names().meta(&key).is_some_and(|meta| meta.value == b"7"[..])));
    left[1].names().put_meta(&key, Bytes::from_static(b"8"), WITHIN).await.unwrap();
    until("both read it", || left.iter().all(|node| node.names().meta(&key).unwrap().value == b"8"[..]))
        .await;
}

/// Sends a directory that is longer than any answer to a new node, which never shows a part of it.
async fn transfer_large_directory(seed: u64, crash: bool) {
    const NAMES: usize = 1_100;
    let world = SimulatedNetwork::new(seed, NetworkConditions::default());
    let mut nodes = named_cluster(&world, 5).await;
    let directory = directory_of(&name("big/0"));
    let of_it = |prefix: &'static str| {
        let all = (0..).map(move |n| format!("{prefix}/{n}"));
        all.filter(move |text| directory_of(&name(text)) == directory)
    };
    let primary = primary_of(&nodes[0], &name("big/0"));
    let holding = nodes.iter().find(|node| *node.id() != primary).unwrap().clone();
    let holder = actor(&holding);
    let value = vec![b'v'; VALUE_LEN_MAX];
    let names: Vec<String> = of_it("big").take(NAMES).collect();
    for some in names.chunks(50) {
        futures_util::future::join_all(some.iter().map(|text| claim(&holding, &holder, text, &value))).await;
    }
    for key in names.iter().take(50) {
        holding.names().put_meta(&name(key), Bytes::from(value.clone()), WITHIN).await.unwrap();
    }
    const { assert!(NAMES * VALUE_LEN_MAX > 16 << 20) };

    let late = start_without_replicas(&world, 6).await;
    nodes.push(late.clone());
    let more: Vec<String> = of_it("more").take(40).collect();
    let writing = async {
        for text in &more {
            claim(&holding, &holder, text, b"").await;
            tokio::time::sleep(Duration::from_millis(3)).await;
        }
    };
    let crashing = async {
        if crash {
            tokio::time::sleep(Duration::from_millis(40)).await;
            world.crash(&primary);
        }
    };
    let watching = async {
        let table = late.names().table();
        let mut waited = 0;
        while table.position(directory) == LogPosition::ZERO {
            assert!(table.is_empty() || table.claim(&name(&names[0])).is_none(), "half of it shows");
            waited += 1;
            assert!(waited < 60_000, "it is never told");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let all = names.iter().filter(|text| table.claim(&name(text)).is_some()).count();
        assert_eq!(all, NAMES, "all at once");
        assert_eq!(table.select_meta(b"big/", 100).len(), 50);
    };
    tokio::join!(writing, crashing, watching);
    let newest = more.last().unwrap();
    until("it follows from there", || late.names().lookup(&name(newest)).is_some()).await;
    let known = |node: &Runtime| node.names().select(b"", 2 * NAMES);
    until("it knows the same", || known(&late) == known(&holding)).await;
    assert_eq!(known(&late).len(), NAMES + more.len());
    world.end();
}

#[tokio::test(start_paused = true)]
async fn a_large_directory_is_transferred_in_parts_and_never_shown_incomplete() {
    transfer_large_directory(703, false).await;
}

#[tokio::test(start_paused = true)]
async fn a_transfer_of_a_directory_continues_with_its_next_primary() {
    transfer_large_directory(704, true).await;
}

#[tokio::test(start_paused = true)]
async fn a_value_is_set_by_its_owner_only_and_seen_everywhere() {
    let world = SimulatedNetwork::new(705, NetworkConditions::default());
    let nodes = named_cluster(&world, 5).await;
    let owner = actor(&nodes[0]);
    let other = actor(&nodes[1]);
    for text in ["a", "b", "c"] {
        claim(&nodes[0], &owner, text, b"first").await;
    }
    assert_eq!(nodes[0].names().names_of(owner.actor), [name("a"), name("b"), name("c")]);
    let rejected = nodes[1].names().update(other.actor, &name("a"), Bytes::new(), WITHIN).await.unwrap_err();
    assert!(matches!(rejected, NameFailure::Refused(Refused::NotTheHolder { .. })), "{rejected}");
    nodes[0].names().update(owner.actor, &name("a"), Bytes::from_static(b"second"), WITHIN).await.unwrap();
    nodes[0].names().await_visible(&name("a"), WITHIN).await.unwrap();
    for node in &nodes {
        let value = |text: &str| node.names().lookup(&name(text)).unwrap().value;
        assert_eq!(value("a"), b"second"[..]);
        until("the others are as they were", || node.names().lookup(&name("c")).is_some()).await;
        assert_eq!(value("c"), b"first"[..]);
    }
}

#[tokio::test(start_paused = true)]
async fn queries_are_answered_while_all_other_nodes_are_frozen() {
    let world = SimulatedNetwork::new(706, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    for (at, node) in nodes.iter().enumerate() {
        let holder = actor(node);
        for n in 0..10 {
            claim(node, &holder, &format!("user/{at}/{n}"), &[at as u8]).await;
        }
    }
    until("all is seen", || nodes[0].names().table().count(b"user/", |_, _| true) == 30).await;
    nodes[1..].iter().for_each(|node| world.freeze(&node.id().node));
    let began = tokio::time::Instant::now();
    let table = nodes[0].names().table();
    let first: Vec<String> =
        table.select(b"user/1/", 3, |_, _| true).iter().map(|(it, _)| it.to_string()).collect();
    assert_eq!(first, ["user/1/0", "user/1/1", "user/1/2"]);
    assert_eq!(table.count(b"user/", |_, standing: &NameEntry| *standing.value() == [2_u8][..]), 10);
    assert!(nodes[0].names().lookup(&name("user/2/7")).is_some());
    assert_eq!(began.elapsed(), Duration::ZERO);
}

/// Reason for the release of each of these names, from the first event that this listener receives.
async fn unregistered_reasons(
    events: &mut broadcast::Receiver<Arc<DirectoryEvent>>,
    of: &[&str],
) -> BTreeMap<String, (Reason, bool)> {
    let mut reasons = BTreeMap::new();
    while reasons.len() < of.len() {
        let event = tokio::time::timeout(Duration::from_secs(60), events.recv()).await.unwrap().unwrap();
        if let DirectoryEvent::Unregistered { name, reason, will_restart, .. } = &*event
            && of.contains(&&*name.to_string())
        {
            reasons.entry(name.to_string()).or_insert((reason.clone(), *will_restart));
        }
    }
    reasons
}

#[tokio::test(start_paused = true)]
async fn listeners_on_every_node_learn_why_a_name_changed() {
    let world = SimulatedNetwork::new(707, NetworkConditions::default());
    let mut nodes = named_cluster(&world, 5).await;
    nodes.push(start_without_replicas(&world, 6).await);
    all_ready(&nodes).await;
    let here = actor(&nodes[0]);
    let gone = actor(&nodes[4]);
    claim(&nodes[0], &here, "given_back", b"").await;
    claim(&nodes[0], &here, "crashed", b"").await;
    claim(&nodes[4], &gone, "node_down", b"").await;
    let started =
        nodes[0].names().start(&name("child"), spec("", Restart::Permanent), Bytes::new(), WITHIN).await;
    started.unwrap();
    let all = ["child", "crashed", "given_back", "node_down"];
    for text in all {
        nodes[0].names().await_visible(&name(text), WITHIN).await.unwrap();
    }
    let mut listeners: Vec<_> =
        [0, 1, 2, 3, 5].into_iter().map(|at: usize| nodes[at].names().events()).collect();
    nodes[0].names().release(here.actor, &name("given_back"), WITHIN).await.unwrap();
    nodes[0].names().unhost(here.actor, Reason::Crashed("as requested".into()));
    nodes[0].names().relocate(&name("child"), WITHIN).await.unwrap();
    until("it has moved", || nodes[0].names().lookup(&name("child")).is_none()).await;
    world.crash(nodes[4].id());
    for events in &mut listeners {
        let reasons = unregistered_reasons(events, &all).await;
        assert_eq!(reasons["child"], (Reason::Moved, true));
        assert_eq!(reasons["crashed"], (Reason::Crashed("as requested".into()), false));
        assert_eq!(reasons["given_back"], (Reason::Normal, false));
        assert_eq!(reasons["node_down"], (Reason::NodeDown, false));
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_node_learns_the_names_of_a_cluster_that_shrank_and_grew_again() {
    let world = SimulatedNetwork::new(720, NetworkConditions::default());
    let mut nodes = Vec::new();
    for n in 1..=4 {
        let mut settings = if n == 1 { named(&world, n, &[], 4) } else { named(&world, n, &[1], 1) };
        settings.coordinator.rebuild_after = Duration::from_secs(1);
        nodes.push(Runtime::start(settings, kinds()).await.unwrap());
    }
    all_ready(&nodes).await;
    let writer = nodes[0].clone();
    let holder = actor(&nodes[0]);
    let claim_many = async |prefix: &str| {
        for n in 0..50 {
            claim(&writer, &holder, &format!("{prefix}/{n}"), b"").await;
        }
    };
    claim_many("four").await;
    world.crash(nodes.pop().unwrap().id());
    // Each of three members has a replica of every directory, so none keeps steps for others.
    until("three members are left", || writer.snapshots().newest().unwrap().members.len() == 3).await;
    claim_many("three").await;
    nodes.push(start_without_replicas(&world, 5).await);
    all_ready(&nodes).await;
    claim_many("four-again").await;
    nodes.push(start_without_replicas(&world, 6).await);
    let all = writer.names().select(b"", 1_000);
    assert_eq!(all.len(), 150);
    for node in &nodes {
        until("every node has all names", || node.names().select(b"", 1_000) == all).await;
    }
}
