//! Names on whole nodes, over the simulated network: claims, lookups, and the ways in which a name becomes free.

use std::sync::Arc;
use std::time::Duration;

use crate::nodes::counting_child::named_cluster;
use crate::nodes::until;
use bytes::Bytes;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::names::NameFailure;
use tumen_actors::node::Runtime;
use tumen_core::names::registry::directory::{DirectoryEvent, Refused};
use tumen_core::names::{ActorAddress, Name, Reason};
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_lab::network::{NetworkConditions, SimulatedNetwork};

const WITHIN: Duration = Duration::from_secs(20);

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

/// Hosts an actor that replies with its node's name.
fn actor(node: &Runtime) -> ActorAddress {
    let me = node.id().node.clone();
    node.names().host(move |delivery: Delivery| delivery.reply(Ok(Bytes::from(me.to_string()))))
}

async fn ask(node: &Runtime, text: &str) -> Result<Bytes, CallError> {
    let response = node.names().call(&name(text), MessageId::of("who"), Bytes::new(), WITHIN).await;
    response.map_err(crate::nodes::of_call)
}

#[tokio::test(start_paused = true)]
async fn a_registered_name_is_found_at_once_and_a_second_claim_returns_the_holder() {
    let world = SimulatedNetwork::new(101, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let mut holders = Vec::new();
    for (at, node) in nodes.iter().enumerate() {
        let holder = actor(node);
        for n in 0..40 {
            let text = format!("user/{at}/{n}");
            let number =
                node.names().claim(holder.actor, &name(&text), Bytes::from_static(b"hi"), WITHIN).await;
            let found = node.names().lookup(&name(&text)).expect("whoever got Ok finds it at once");
            assert_eq!((found.number, &found.holder), (number.unwrap(), &holder));
            assert_eq!(found.value, b"hi"[..]);
        }
        holders.push(holder);
    }
    for (at, holder) in holders.iter().enumerate() {
        let text = format!("user/{at}/7");
        for node in &nodes {
            let other = actor(node);
            let rejected =
                node.names().claim(other.actor, &name(&text), Bytes::new(), WITHIN).await.unwrap_err();
            let expected = |there: &NameFailure| matches!(there, NameFailure::Refused(Refused::AlreadyRegistered { holder: Some(held), .. }) if held == holder);
            assert!(expected(&rejected), "{rejected}");
            assert_eq!(ask(node, &text).await.unwrap(), Bytes::from(holder.node.node.to_string()));
        }
        let own = nodes[at].names().names_of(holder.actor);
        assert_eq!(own.len(), 40);
    }
    until("all nodes see all names", || {
        nodes.iter().all(|node| node.names().table().count(b"user/", |_, _| true) == 120)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn exactly_one_of_several_concurrent_claims_succeeds() {
    let world = SimulatedNetwork::new(102, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    for round in 0..20 {
        let wanted = name(&format!("round/{round}"));
        let claims = nodes.iter().flat_map(|node| [node, node]).map(|node| {
            let names = node.names().clone();
            let holder = actor(node);
            let wanted = wanted.clone();
            async move { (holder.clone(), names.claim(holder.actor, &wanted, Bytes::new(), WITHIN).await) }
        });
        let result = futures_util::future::join_all(claims).await;
        let won: Vec<&ActorAddress> =
            result.iter().filter(|(_, got)| got.is_ok()).map(|(holder, _)| holder).collect();
        assert_eq!(won.len(), 1, "{result:?}");
        for (_, lost) in result.iter().filter(|(_, got)| got.is_err()) {
            assert!(
                matches!(lost, Err(NameFailure::Refused(Refused::AlreadyRegistered { holder: Some(by), .. })) if by == won[0])
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_is_free_after_its_release_or_its_actors_end_and_listeners_learn_the_reason() {
    let world = SimulatedNetwork::new(103, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let mut events = nodes[2].names().events();
    let holder = actor(&nodes[0]);
    for text in ["a", "b", "c"] {
        nodes[0].names().claim(holder.actor, &name(text), Bytes::new(), WITHIN).await.unwrap();
    }
    nodes[0].names().release(holder.actor, &name("a"), WITHIN).await.unwrap();
    assert!(nodes[0].names().lookup(&name("a")).is_none());
    let rejected = nodes[1].names().update(9, &name("b"), Bytes::new(), WITHIN).await.unwrap_err();
    assert!(matches!(rejected, NameFailure::Refused(Refused::NotTheHolder { .. })), "{rejected}");
    nodes[0].names().update(holder.actor, &name("b"), Bytes::from_static(b"new"), WITHIN).await.unwrap();
    nodes[0].names().unhost(holder.actor, Reason::Crashed("as requested".into()));
    for node in &nodes {
        until("its names are free", || node.names().table().count(b"", |_, _| true) == 0).await;
    }
    assert!(matches!(ask(&nodes[1], "b").await, Err(CallError::NoPartition(_))));
    let next = actor(&nodes[1]);
    nodes[1].names().claim(next.actor, &name("b"), Bytes::new(), WITHIN).await.unwrap();
    let mut reasons: Vec<(String, Option<Reason>)> = Vec::new();
    while reasons.len() < 8 {
        let event = tokio::time::timeout(Duration::from_secs(30), events.recv()).await.unwrap().unwrap();
        reasons.push(match Arc::unwrap_or_clone(event) {
            DirectoryEvent::Registered { name, .. } => (format!("+{name}"), None),
            DirectoryEvent::Updated { name, .. } => (format!("={name}"), None),
            DirectoryEvent::Unregistered { name, reason, .. } => (format!("-{name}"), Some(reason)),
        });
    }
    let of =
        |name: &str| -> Vec<_> { reasons.iter().filter(|(text, _)| text.ends_with(name)).cloned().collect() };
    let crashed = Some(Reason::Crashed("as requested".into()));
    assert_eq!(of("a"), [("+a".into(), None), ("-a".into(), Some(Reason::Normal))]);
    assert_eq!(
        of("b"),
        [("+b".into(), None), ("=b".into(), None), ("-b".into(), crashed.clone()), ("+b".into(), None)]
    );
    assert_eq!(of("c"), [("+c".into(), None), ("-c".into(), crashed)]);
}

#[tokio::test(start_paused = true)]
async fn the_names_of_a_failed_node_disappear_on_the_others_and_can_be_claimed() {
    let world = SimulatedNetwork::new(104, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let here = actor(&nodes[0]);
    let gone = actor(&nodes[2]);
    for n in 0..30 {
        nodes[2].names().claim(gone.actor, &name(&format!("gone/{n}")), Bytes::new(), WITHIN).await.unwrap();
        nodes[0].names().claim(here.actor, &name(&format!("here/{n}")), Bytes::new(), WITHIN).await.unwrap();
    }
    world.crash(nodes[2].id());
    for node in &nodes[..2] {
        until("its names are gone", || node.names().table().count(b"gone/", |_, _| true) == 0).await;
        assert_eq!(node.names().table().count(b"here/", |_, _| true), 30);
    }
    let next = actor(&nodes[1]);
    for n in 0..30 {
        let wanted = name(&format!("gone/{n}"));
        nodes[1].names().claim(next.actor, &wanted, Bytes::new(), WITHIN).await.unwrap();
        assert_eq!(nodes[1].names().lookup(&wanted).unwrap().holder, next);
    }
}

#[tokio::test(start_paused = true)]
async fn a_frozen_holder_blocks_no_lookup_and_answers_nothing_once_others_took_over() {
    let world = SimulatedNetwork::new(105, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let frozen = actor(&nodes[2]);
    nodes[2].names().claim(frozen.actor, &name("x"), Bytes::new(), WITHIN).await.unwrap();
    until("the others see it", || nodes[..2].iter().all(|node| node.names().lookup(&name("x")).is_some()))
        .await;
    world.freeze(&nodes[2].id().node);
    let began = tokio::time::Instant::now();
    assert_eq!(nodes[0].names().lookup(&name("x")).unwrap().holder, frozen);
    assert_eq!(began.elapsed(), Duration::ZERO, "a lookup is a local read");
    until("it is a member no more", || nodes[0].names().lookup(&name("x")).is_none()).await;
    let next = actor(&nodes[0]);
    nodes[0].names().claim(next.actor, &name("x"), Bytes::new(), WITHIN).await.unwrap();
    world.thaw(&nodes[2].id().node);
    until("it knows the new holder", || {
        nodes[2].names().lookup(&name("x")).is_some_and(|found| found.holder == next)
    })
    .await;
    assert_eq!(ask(&nodes[2], "x").await.unwrap(), Bytes::from(nodes[0].id().node.to_string()));
}

#[tokio::test(start_paused = true)]
async fn a_caller_can_wait_until_all_nodes_see_a_name_also_without_local_replicas() {
    let world = SimulatedNetwork::new(106, NetworkConditions::default());
    let nodes = named_cluster(&world, 5).await;
    for (at, node) in nodes.iter().enumerate() {
        let holder = actor(node);
        for n in 0..10 {
            let text = format!("{at}/{n}");
            node.names().claim(holder.actor, &name(&text), Bytes::new(), WITHIN).await.unwrap();
            node.names().await_visible(&name(&text), WITHIN).await.unwrap();
            for other in &nodes {
                assert_eq!(other.names().lookup(&name(&text)).unwrap().holder, holder);
            }
        }
    }
    world.cut(&[nodes[0].id().node.clone()], &[nodes[1].id().node.clone()]);
    let holder = actor(&nodes[0]);
    nodes[0].names().claim(holder.actor, &name("x"), Bytes::new(), WITHIN).await.unwrap();
    let seen = nodes[0].names().await_visible(&name("x"), Duration::from_millis(300)).await;
    assert!(matches!(seen, Err(NameFailure::NotVisible)), "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn a_monitor_learns_how_an_actor_ended_and_never_confuses_it_with_a_later_one() {
    let world = SimulatedNetwork::new(107, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let ends = actor(&nodes[1]);
    let stays = actor(&nodes[2]);
    let unknown = actor(&nodes[1]);
    let watch = |node: &Runtime, holder: &ActorAddress| {
        let names = node.names().clone();
        let holder = holder.clone();
        tokio::spawn(async move { names.monitor(&holder).await })
    };
    let watched = [watch(&nodes[0], &ends), watch(&nodes[1], &ends), watch(&nodes[2], &ends)];
    let gone = [watch(&nodes[0], &stays), watch(&nodes[1], &stays)];
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert!(
        watched.iter().chain(&gone).all(|watched| !watched.is_finished()),
        "as long as it is there nothing is said"
    );
    let reason = Reason::Crashed("as requested".into());
    nodes[1].names().unhost(ends.actor, reason.clone());
    for watched in watched {
        assert_eq!(watched.await.unwrap(), reason);
    }
    world.crash(nodes[2].id());
    for gone in gone {
        assert_eq!(gone.await.unwrap(), Reason::NodeDown);
    }
    nodes[1].names().unhost(unknown.actor, Reason::Normal);
    until("it ended", || nodes[1].names().names_of(unknown.actor).is_empty()).await;
    assert!(matches!(nodes[0].names().monitor(&unknown).await, Reason::Crashed(_) | Reason::Normal));
    let previous = ActorAddress {
        node: tumen_core::NodeBoot { boot: tumen_core::ids::Boot(1), ..unknown.node.clone() },
        ..unknown
    };
    assert_eq!(nodes[0].names().monitor(&previous).await, Reason::NodeDown);
}
