//! Two clusters with the same name meet, each with one node. The node of the cluster that yields claims its names,
//! children and singletons again in the other one. Names that are taken there keep their holders, and each loser learns
//! the reason.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::nodes::counting_child::{spec, start_named};
use crate::nodes::{all_ready, until};
use bytes::Bytes;
use tokio::sync::broadcast::Receiver;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::names::NameFailure;
use tumen_actors::node::{Event, Runtime};
use tumen_core::names::registry::directory::{DirectoryEvent, Refused};
use tumen_core::names::{ActorAddress, Name, Reason};
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_core::supervision::Restart;
use tumen_lab::network::{NetworkConditions, SimulatedNetwork};

const WITHIN: Duration = Duration::from_secs(40);

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

/// Starts two nodes, each with a cluster of its own. The first node's cluster is the older one.
async fn two_founders(world: &SimulatedNetwork) -> Vec<Runtime> {
    crate::nodes::show_logs();
    let mut nodes = vec![start_named(world, 1, &[], 1).await];
    all_ready(&nodes).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    nodes.push(start_named(world, 2, &[], 1).await);
    all_ready(&nodes).await;
    assert_ne!(nodes[0].snapshots().cluster(), nodes[1].snapshots().cluster());
    nodes
}

/// Gives the second node the address of the first.
fn connect(nodes: &[Runtime]) {
    nodes[1].node_up("127.0.0.1:7001");
}

fn have_merged(nodes: &[Runtime]) -> bool {
    let of = |node: &Runtime| node.snapshots().newest().map(|snapshot| (snapshot.cluster, snapshot.version));
    of(&nodes[0]) == of(&nodes[1])
        && nodes[0].snapshots().newest().is_some_and(|snapshot| snapshot.members.len() == 2)
        && nodes.iter().all(|node| node.ready().is_ok())
}

async fn wait_until_merged(nodes: &[Runtime]) {
    until("both are one cluster", || have_merged(nodes)).await;
}

fn host(node: &Runtime) -> ActorAddress {
    let me = node.id().node.to_string();
    node.names().host(move |delivery: Delivery| delivery.reply(Ok(Bytes::from(me.clone()))))
}

async fn claim(node: &Runtime, holder: &ActorAddress, text: &str) -> Result<(), NameFailure> {
    let value = Bytes::from(format!("of {}", node.id().node));
    node.names().claim(holder.actor, &name(text), value, WITHIN).await.map(drop)
}

/// Calls a name from this node and returns the answer of its holder.
async fn ask(node: &Runtime, text: &str) -> Result<String, NameFailure> {
    let response = node.names().call(&name(text), MessageId::of("tell"), Bytes::new(), WITHIN).await?;
    Ok(String::from_utf8(response.to_vec()).unwrap())
}

/// The node and fencing token of the present instance.
async fn instance(node: &Runtime, text: &str) -> String {
    let response = ask(node, text).await.unwrap();
    response.rsplit_once(' ').unwrap().0.to_owned()
}

/// The events about a name so far: each new holder, or the reason for the end and whether it will run again.
fn name_events(
    events: &mut Receiver<Arc<DirectoryEvent>>,
    text: &str,
) -> Vec<Result<ActorAddress, (Reason, bool)>> {
    let mut outcomes = Vec::new();
    while let Ok(item) = events.try_recv() {
        match &*item {
            DirectoryEvent::Registered { name: of, holder, .. } if *of == name(text) => {
                outcomes.push(Ok(holder.clone()));
            }
            DirectoryEvent::Unregistered { name: of, reason, will_restart, .. } if *of == name(text) => {
                outcomes.push(Err((reason.clone(), *will_restart)));
            }
            _ => {}
        }
    }
    outcomes
}

#[tokio::test(start_paused = true)]
async fn two_clusters_that_run_the_same_singleton_join_split_and_heal_and_one_remains_seen_from_both() {
    for seed in 0..3 {
        let world = SimulatedNetwork::new(700 + seed, NetworkConditions::default());
        let nodes = two_founders(&world).await;
        let start = |node: &Runtime| {
            let names = node.names().clone();
            async move { names.start(&name("one"), spec("", Restart::Permanent), Bytes::new(), WITHIN).await }
        };
        let stays = start(&nodes[0]).await.unwrap();
        let goes = start(&nodes[1]).await.unwrap();
        assert_eq!((&stays.holder.node, &goes.holder.node), (nodes[0].id(), nodes[1].id()));
        let mut events = nodes[1].names().events();
        let names = nodes[1].names().clone();
        let loser = goes.holder.clone();
        let watch = tokio::spawn(async move { names.monitor(&loser).await });
        connect(&nodes);
        wait_until_merged(&nodes).await;
        until("both see the same", || {
            nodes.iter().all(|node| node.names().lookup(&name("one")).as_ref() == Some(&stays))
        })
        .await;
        assert_eq!(watch.await.unwrap(), Reason::Dropped, "who watched it was told why it ended");
        let changes = name_events(&mut events, "one");
        assert_eq!(changes, [Err((Reason::Dropped, true)), Ok(stays.holder.clone())], "seed {seed}");
        // Another start request returns the present instance.
        let again = start(&nodes[1]).await.unwrap();
        assert_eq!((again.number, again.holder), (stays.number, stays.holder));
        let each = [instance(&nodes[0], "one").await, instance(&nodes[1], "one").await];
        assert_eq!(each[0], each[1]);

        let of = |at: usize| vec![nodes[at].id().node.clone()];
        world.cut(&of(0), &of(1));
        tokio::time::sleep(Duration::from_secs(20)).await;
        world.heal_all();
        wait_until_merged(&nodes).await;
        until("both know the same one", || {
            let known: Vec<_> = nodes.iter().map(|node| node.names().lookup(&name("one"))).collect();
            known[0].is_some() && known[0] == known[1]
        })
        .await;
        let each = [instance(&nodes[0], "one").await, instance(&nodes[1], "one").await];
        assert_eq!(each[0], each[1], "seed {seed}");
        assert!(nodes.iter().all(|node| node.names().select(b"", 10).len() == 1));
        world.end();
    }
}

#[tokio::test(start_paused = true)]
async fn a_joining_node_claims_its_names_again_and_loses_those_that_are_taken() {
    let world = SimulatedNetwork::new(710, NetworkConditions::default());
    let nodes = two_founders(&world).await;
    let holders = [host(&nodes[0]), host(&nodes[1])];
    for (at, own) in [(0, "first"), (1, "second")] {
        claim(&nodes[at], &holders[at], own).await.unwrap();
        claim(&nodes[at], &holders[at], "both").await.unwrap();
    }
    for n in 0..300 {
        claim(&nodes[1], &holders[1], &format!("many/{n}")).await.unwrap();
    }
    let mut there = nodes[0].names().events();
    let mut here = nodes[1].names().events();
    let mut of_second = nodes[1].names().events();
    connect(&nodes);
    wait_until_merged(&nodes).await;
    until("all of them are settled", || nodes[1].names().names_of(holders[1].actor).len() == 301).await;
    for node in &nodes {
        let holds = |text: &str, at: usize| {
            let found = node.names().lookup(&name(text));
            found.is_some_and(|it| it.holder == holders[at] && it.value == format!("of node-{}", at + 1))
        };
        until("all is seen", || {
            node.names().table().count(b"many/", |_, _| true) == 300
                && holds("first", 0)
                && holds("second", 1)
                && holds("both", 0)
        })
        .await;
        for (text, by) in
            [("first", "node-1"), ("second", "node-2"), ("both", "node-1"), ("many/7", "node-2")]
        {
            assert_eq!(ask(node, text).await.unwrap(), by, "{text}");
        }
    }
    let mut kept = vec![name("second")];
    kept.extend((0..300).map(|n| name(&format!("many/{n}"))));
    kept.sort();
    assert_eq!(nodes[1].names().names_of(holders[1].actor), kept, "what it lost it does not want any more");
    let lost = name_events(&mut here, "both");
    // An event about the holder in the other cluster arrives at some time in between.
    let ends: Vec<_> = lost.iter().filter_map(|one| one.clone().err()).collect();
    let conflict = Reason::Conflict(Some(holders[0].clone()));
    assert_eq!(ends, [(Reason::Dropped, true), (conflict, false)]);
    let kept = name_events(&mut of_second, "second");
    assert_eq!(kept, [Err((Reason::Dropped, true)), Ok(holders[1].clone())]);
    assert_eq!(name_events(&mut there, "second"), [Ok(holders[1].clone())], "it is heard of there too");
    // The name behaves like any other. It becomes free when it is released, or when its actor exits.
    nodes[1].names().release(holders[1].actor, &name("second"), WITHIN).await.unwrap();
    claim(&nodes[0], &holders[0], "second").await.unwrap();
    nodes[1].names().unhost(holders[1].actor, Reason::Normal);
    until("they are free", || nodes.iter().all(|it| it.names().table().count(b"many/", |_, _| true) == 0))
        .await;
}

#[tokio::test(start_paused = true)]
async fn children_continue_in_the_joined_cluster_except_temporary_ones() {
    let world = SimulatedNetwork::new(720, NetworkConditions::default());
    let nodes = two_founders(&world).await;
    let start = |text: &'static str, args: &'static str, restart| {
        let names = nodes[1].names().clone();
        async move { names.start(&name(text), spec(args, restart), Bytes::new(), WITHIN).await.unwrap() }
    };
    for n in 0..20 {
        start(["a", "b", "c", "d"][n % 4], "", Restart::Permanent).await;
    }
    let passing = start("passing", "", Restart::Temporary).await;
    let of_another = start("mixed", "this", Restart::Permanent).await;
    let there =
        nodes[0].names().start(&name("mixed"), spec("that", Restart::Permanent), Bytes::new(), WITHIN).await;
    let there = there.unwrap();
    let mut events = nodes[1].names().events();
    let mut mixed = nodes[1].names().events();
    connect(&nodes);
    wait_until_merged(&nodes).await;
    for text in ["a", "b", "c", "d"] {
        let each = [instance(&nodes[0], text).await, instance(&nodes[1], text).await];
        assert_eq!(each[0], each[1]);
    }
    assert_eq!(nodes[1].names().monitor(&passing.holder).await, Reason::Dropped);
    assert_eq!(name_events(&mut events, "passing"), [Err((Reason::Dropped, false))]);
    assert_eq!(nodes[1].names().monitor(&of_another.holder).await, Reason::Dropped);
    let new_events = || name_events(&mut mixed, "mixed");
    let ends: Vec<_> = {
        let mut new_events = new_events;
        let mut ends = Vec::new();
        until("it is told who has it", || {
            ends.extend(new_events().into_iter().filter_map(Result::err));
            ends.len() == 2
        })
        .await;
        ends
    };
    let conflict = Reason::Conflict(Some(there.holder.clone()));
    assert_eq!(ends, [(Reason::Dropped, true), (conflict, false)], "another child has the name");
    until("nothing else is there", || nodes.iter().all(|node| node.names().select(b"", 20).len() == 5)).await;
    assert_eq!(nodes[1].names().lookup(&name("mixed")), Some(there));
}

/// Calls, starts and claims that are in progress when the clusters meet finish in the remaining cluster.
#[tokio::test(start_paused = true)]
async fn pending_requests_complete_in_the_cluster_that_remains() {
    for seed in 0..tumen_harness::quick_or_long(2, 8) {
        let world = SimulatedNetwork::new(730 + seed, NetworkConditions::default());
        let nodes = two_founders(&world).await;
        let joins = &nodes[1];
        let one = spec("", Restart::Permanent);
        joins.names().start(&name("one"), one, Bytes::new(), WITHIN).await.unwrap();
        let holder = host(joins);
        let meets = async {
            tokio::time::sleep(Duration::from_millis(3 * seed)).await;
            connect(&nodes);
        };
        // This start takes five seconds, and the clusters meet during it.
        let of_slow = (name("slow"), spec("slow", Restart::Permanent));
        let slow = joins.names().start(&of_slow.0, of_slow.1.clone(), Bytes::new(), WITHIN);
        let claims = async {
            for n in 0..200 {
                claim(joins, &holder, &format!("n/{n}")).await.unwrap_or_else(|err| panic!("{n}: {err}"));
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let calls = async {
            for n in 0..200 {
                let response = ask(joins, "one").await;
                // The outcome is unknown if the instance was handling the call when it exited.
                let unknown = CallError::Timeout { maybe_applied: true };
                let fine = response.is_ok() || response == Err(NameFailure::Call(unknown.into()));
                assert!(fine, "seed {seed}, {n}: {response:?}");
                tokio::time::sleep(Duration::from_millis(7)).await;
            }
        };
        let (found, (), (), ()) = tokio::join!(slow, claims, calls, meets);
        let found = found.unwrap_or_else(|err| panic!("seed {seed}: {err}"));
        wait_until_merged(&nodes).await;
        until("both know it", || {
            nodes.iter().all(|node| node.names().lookup(&name("slow")).as_ref() == Some(&found))
        })
        .await;
        for node in &nodes {
            until("all claims stand", || {
                let of_it = node.names().select(b"n/", 300);
                of_it.len() == 200 && of_it.iter().all(|(_, claim)| claim.holder() == Some(&holder))
            })
            .await;
        }
        assert_eq!(instance(&nodes[0], "one").await, instance(&nodes[1], "one").await);
        world.end();
    }
}

#[tokio::test(start_paused = true)]
async fn writes_keep_a_node_in_its_cluster_and_names_do_not() {
    let world = SimulatedNetwork::new(740, NetworkConditions::default());
    let nodes = two_founders(&world).await;
    // The older cluster has only names, the newer one has metadata. So the older one yields.
    let holder = host(&nodes[0]);
    claim(&nodes[0], &holder, "mine").await.unwrap();
    nodes[1].names().put_meta(&name("key"), Bytes::from_static(b"told"), WITHIN).await.unwrap();
    let stays = nodes[1].snapshots().cluster();
    connect(&nodes);
    wait_until_merged(&nodes).await;
    assert_eq!(nodes[0].snapshots().cluster(), stays);
    until("all is there", || {
        nodes.iter().all(|node| {
            node.names().meta(&name("key")).is_some_and(|meta| meta.value == "told")
                && node.names().lookup(&name("mine")).is_some_and(|found| found.holder == holder)
        })
    })
    .await;
    // A client relies on the third cluster too, so both reject each other.
    let third = start_named(&world, 3, &[], 1).await;
    until("it is ready", || third.ready().is_ok()).await;
    third.names().put_meta(&name("key"), Bytes::from_static(b"otherwise"), WITHIN).await.unwrap();
    let own = third.snapshots().cluster();
    let mut events = third.events();
    third.node_up("127.0.0.1:7001");
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!((third.snapshots().cluster(), nodes[0].snapshots().cluster()), (own, stays));
    assert_eq!(third.names().meta(&name("key")).unwrap().value, "otherwise");
    let rejected = std::iter::from_fn(|| events.try_recv().ok());
    assert!(rejected.into_iter().any(|event| matches!(event, Event::SessionRejected { .. })), "both say so");
    // The third node still works in its own cluster.
    let claimed = claim(&third, &host(&third), "mine").await;
    claimed.unwrap();
}

/// A cluster that had another member isn't dropped by its last node, even if that node answered no client itself.
#[tokio::test(start_paused = true)]
async fn a_node_that_was_not_alone_does_not_drop_its_cluster() {
    let world = SimulatedNetwork::new(750, NetworkConditions::default());
    let nodes = two_founders(&world).await;
    let other = start_named(&world, 4, &[2], 1).await;
    until("it joined", || {
        other.ready().is_ok() && other.snapshots().cluster() == nodes[1].snapshots().cluster()
    })
    .await;
    other.names().put_meta(&name("key"), Bytes::from_static(b"told"), WITHIN).await.unwrap();
    other.stop().await;
    until("it is alone again", || {
        nodes[1].snapshots().newest().is_some_and(|snapshot| snapshot.members.len() == 1)
    })
    .await;
    let stays = nodes[1].snapshots().cluster();
    connect(&nodes);
    wait_until_merged(&nodes).await;
    assert_eq!(nodes[0].snapshots().cluster(), stays, "the elder yields, which nobody relied on");
    until("what was told is there", || {
        nodes.iter().all(|node| node.names().meta(&name("key")).is_some_and(|meta| meta.value == "told"))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_new_cluster_disappears_bootstraps_another_and_keeps_its_names() {
    let world = SimulatedNetwork::new(760, NetworkConditions::default());
    let nodes = two_founders(&world).await;
    let left = nodes[1].snapshots().cluster();
    let holder = host(&nodes[1]);
    claim(&nodes[1], &holder, "mine").await.unwrap();
    let one = spec("", Restart::Permanent);
    nodes[1].names().start(&name("one"), one, Bytes::new(), WITHIN).await.unwrap();
    connect(&nodes);
    while nodes[1].snapshots().cluster() == left {
        tokio::time::sleep(Duration::from_micros(100)).await;
    }
    world.crash(nodes[0].id());
    until("it has a cluster again", || nodes[1].ready().is_ok()).await;
    assert_ne!(nodes[1].snapshots().cluster(), left);
    until("it holds what it held", || {
        nodes[1].names().lookup(&name("mine")).is_some_and(|found| found.holder == holder)
    })
    .await;
    assert!(instance(&nodes[1], "one").await.starts_with("node-2"));
}

/// Clusters meet at any moment of work on both sides, in any network conditions. In the end each name has one holder
/// that both nodes see. Each actor whose claim succeeded still holds the name, or has received the event that it lost
/// it.
#[tokio::test(start_paused = true)]
async fn whenever_they_meet_each_name_has_one_holder_in_the_end() {
    let runs = tumen_harness::quick_or_long(8, 60);
    for seed in 0..runs {
        let world = SimulatedNetwork::new(7000 + seed, NetworkConditions::default());
        let nodes = two_founders(&world).await;
        let holders = [host(&nodes[0]), host(&nodes[1])];
        let mut events = [nodes[0].names().events(), nodes[1].names().events()];
        let work = |at: usize| {
            let node = &nodes[at];
            let holder = &holders[at];
            async move {
                let mut held = Vec::new();
                for n in 0..60 {
                    let text = format!("x/{}", n % 20);
                    if n % 7 == 3 {
                        node.names().release(holder.actor, &name(&text), WITHIN).await.unwrap();
                        held.retain(|known| *known != text);
                    } else {
                        match claim(node, holder, &text).await {
                            Ok(()) => held.push(text),
                            Err(NameFailure::Refused(Refused::AlreadyRegistered { .. })) => {}
                            Err(err) => panic!("seed {seed}: {text} on {}: {err}", node.id()),
                        }
                    }
                    let pause = 1 + (seed * 13 + n * 7) % 17;
                    tokio::time::sleep(Duration::from_millis(pause)).await;
                }
                held
            }
        };
        let meets = async {
            tokio::time::sleep(Duration::from_millis(seed * 29 % 500)).await;
            connect(&nodes);
        };
        let (first, second, ()) = tokio::join!(work(0), work(1), meets);
        wait_until_merged(&nodes).await;
        until("both see the same", || {
            let known: Vec<_> = nodes.iter().map(|node| node.names().select(b"x/", 50)).collect();
            let wanted = (0..2).all(|at| {
                let wants = nodes[at].names().names_of(holders[at].actor);
                let has = known[at].iter().filter(|(_, claim)| claim.holder() == Some(&holders[at]));
                has.map(|(name, _)| name.clone()).eq(wants)
            });
            known[0] == known[1] && wanted
        })
        .await;
        let mut lost = BTreeMap::new();
        for listener in &mut events {
            while let Ok(item) = listener.try_recv() {
                if let DirectoryEvent::Unregistered {
                    name,
                    holder: Some(holder),
                    reason: Reason::Conflict(_),
                    ..
                } = &*item
                {
                    lost.insert((name.clone(), holder.clone()), ());
                }
            }
        }
        for (at, held) in [(0, first), (1, second)] {
            for text in held {
                let holds = nodes[at].names().lookup(&name(&text)).is_some_and(|it| it.holder == holders[at]);
                let was_lost = lost.contains_key(&(name(&text), holders[at].clone()));
                assert!(holds || was_lost, "seed {seed}: {text} of {}", holders[at]);
            }
        }
        world.end();
    }
}
