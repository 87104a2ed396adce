//! Supervised children on whole nodes, over the simulated network. Each has one instance, which is restarted when it
//! fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::nodes::counting_child::{named_cluster, spec, start_named};
use crate::nodes::until;
use bytes::Bytes;
use tumen_actors::names::{NameEntry, NameFailure, NameHolder};
use tumen_actors::node::Runtime;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::cluster::consensus::requests::ClusterRequest;
use tumen_core::cluster::placement::coordinator::Departure;
use tumen_core::names::children::placement::{Placement, PlacementRequest, PlacementStrategy};
use tumen_core::names::children::placement_registry::PlacementRegistry;
use tumen_core::names::children::specification::RestartLimit;
use tumen_core::names::registry::directory::{DirectoryEvent, Refused};
use tumen_core::names::{FencingToken, Name, Reason, Specification, directory_of};
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::supervision::Restart;
use tumen_lab::network::{NetworkConditions, SimulatedNetwork};

const WITHIN: Duration = Duration::from_secs(40);

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

async fn start(node: &Runtime, text: &str, args: &str, restart: Restart) -> Result<NameHolder, NameFailure> {
    node.names().start(&name(text), spec(args, restart), Bytes::new(), WITHIN).await
}

async fn send_text(node: &Runtime, text: &str, what: &str) -> Reply {
    let body = Bytes::copy_from_slice(what.as_bytes());
    node.names().call(&name(text), MessageId::of("tell"), body, WITHIN).await.map_err(crate::nodes::of_call)
}

/// Returns the child's node, its number, and how many calls it has received. The call is repeated if its outcome is
/// unknown.
async fn call_child(node: &Runtime, text: &str) -> (String, u64, u64) {
    let options = CallOptions { within: WITHIN, idempotent: true, ..CallOptions::default() };
    let reply = node.names().call_with(&name(text), MessageId::of("tell"), Bytes::new(), options).await;
    let reply = reply.unwrap_or_else(|err| panic!("{text}: {err}"));
    let reply = String::from_utf8(reply.to_vec()).unwrap();
    let mut parts = reply.split(' ');
    let mut next = || parts.next().unwrap().to_owned();
    (next(), next().parse().unwrap(), next().parse().unwrap())
}

fn node_named<'a>(nodes: &'a [Runtime], node: &str) -> &'a Runtime {
    nodes.iter().find(|it| it.id().node.as_str() == node).unwrap()
}

#[tokio::test(start_paused = true)]
async fn ten_children_land_on_more_than_one_node_and_are_listed_and_ended_from_any() {
    let world = SimulatedNetwork::new(201, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let mut used = BTreeMap::<String, usize>::new();
    for n in 0..10 {
        let started = start(&nodes[n % 3], &format!("child/{n}"), "", Restart::Permanent).await.unwrap();
        *used.entry(started.holder.node.node.to_string()).or_default() += 1;
        assert_eq!(call_child(&nodes[(n + 1) % 3], &format!("child/{n}")).await.1, started.number.0);
    }
    assert!(used.len() > 1, "{used:?}");
    for node in &nodes {
        until("all are listed", || node.names().children(b"child/", 100).len() == 10).await;
    }
    nodes[1].names().terminate(&name("child/3"), WITHIN).await.unwrap();
    assert!(matches!(send_text(&nodes[1], "child/3", "").await, Err(CallError::NoPartition(_))));
    for node in &nodes {
        until("nine are left", || node.names().children(b"", 100).len() == 9).await;
    }
    let missing = nodes[0].names().terminate(&name("child/3"), WITHIN).await.unwrap_err();
    assert!(matches!(missing, NameFailure::Refused(Refused::NotFound(_))), "{missing}");
}

#[tokio::test(start_paused = true)]
async fn a_hundred_starts_at_once_of_one_singleton_give_one_instance_and_equal_handles() {
    let world = SimulatedNetwork::new(202, NetworkConditions::default());
    let nodes = named_cluster(&world, 5).await;
    let starts = (0..100).map(|n| start(&nodes[n % 5], "one", "", Restart::Permanent));
    let result = futures_util::future::join_all(starts).await;
    let handles: BTreeSet<_> =
        result.into_iter().map(|got| got.unwrap()).map(|found| (found.number, found.holder)).collect();
    assert_eq!(handles.len(), 1, "{handles:?}");
    let others =
        nodes[0].names().start(&name("one"), spec("other", Restart::Permanent), Bytes::new(), WITHIN).await;
    assert!(matches!(others, Err(NameFailure::Refused(Refused::AlreadyRegistered { .. }))), "{others:?}");
}

#[tokio::test(start_paused = true)]
async fn a_child_that_fails_is_started_again_as_its_restart_says() {
    let world = SimulatedNetwork::new(203, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    for (text, restart) in [("p", Restart::Permanent), ("t", Restart::Transient), ("x", Restart::Temporary)] {
        start(&nodes[0], text, "", restart).await.unwrap();
    }
    let before = call_child(&nodes[0], "p").await;
    assert!(matches!(send_text(&nodes[1], "p", "panic").await, Err(CallError::WorkerFailed(_))));
    let after = call_child(&nodes[1], "p").await;
    assert!(after.1 > before.1 && after.2 == 1, "{before:?} {after:?}");
    assert_eq!(after.0, before.0, "local first");
    assert!(send_text(&nodes[1], "p", "stop").await.is_ok());
    assert!(call_child(&nodes[2], "p").await.1 > after.1, "a permanent one always");

    let before = call_child(&nodes[0], "t").await;
    assert!(send_text(&nodes[0], "t", "fail").await.is_ok());
    until("it runs again", || nodes[0].names().lookup(&name("t")).is_some_and(|it| it.number.0 > before.1))
        .await;
    assert!(send_text(&nodes[0], "t", "stop").await.is_ok());
    until("a transient one that ended is gone", || nodes[0].names().table().claim(&name("t")).is_none())
        .await;

    assert!(matches!(send_text(&nodes[2], "x", "panic").await, Err(CallError::WorkerFailed(_))));
    until("a temporary one is gone", || nodes[0].names().table().claim(&name("x")).is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn too_many_failures_in_a_row_are_given_up() {
    let world = SimulatedNetwork::new(204, NetworkConditions::default());
    let nodes = named_cluster(&world, 2).await;
    let mut limited = spec("", Restart::Permanent);
    limited.limit = RestartLimit::of(None, Some(2 * RestartLimit::DEFAULT.window));
    nodes[0].names().start(&name("p"), limited, Bytes::new(), WITHIN).await.unwrap();
    for _ in 0..6 {
        until("it runs", || nodes[0].names().lookup(&name("p")).is_some()).await;
        let number = nodes[0].names().lookup(&name("p")).unwrap().number;
        drop(send_text(&nodes[0], "p", "panic").await);
        let over = |node: &Runtime| node.names().lookup(&name("p")).is_none_or(|it| it.number > number);
        until("that instance is over", || over(&nodes[0])).await;
    }
    until("it is given up", || nodes[0].names().table().claim(&name("p")).is_none()).await;
    // Its name is free again.
    start(&nodes[1], "p", "", Restart::Permanent).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_factory_that_rejects_fails_panics_or_never_returns_leaves_nothing() {
    let world = SimulatedNetwork::new(205, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    for args in ["ignore", "fail", "panic", "never"] {
        let began = start(&nodes[0], args, args, Restart::Permanent);
        let other = format!("beside {args}");
        let beside = start(&nodes[1], &other, "", Restart::Permanent);
        let (failed, beside) = tokio::join!(began, beside);
        beside.expect("a slow start of one child holds up no other");
        match args {
            "ignore" => assert!(matches!(failed, Err(NameFailure::Ignored)), "{failed:?}"),
            args => assert!(matches!(failed, Err(NameFailure::StartFailed(_))), "{args}: {failed:?}"),
        }
        assert!(nodes[0].names().table().claim(&name(args)).is_none());
    }
    let none = spec("", Restart::Permanent);
    let none = Specification::new(tumen_core::ids::Kind::new("none").unwrap(), none.args, none.restart);
    let unknown = nodes[0].names().start(&name("u"), none, Bytes::new(), WITHIN).await.unwrap_err();
    assert!(matches!(&unknown, NameFailure::NoSuchKind { known, .. } if known.len() == 1), "{unknown}");
    assert!(unknown.to_string().ends_with("known kinds: counting"), "{unknown}");
    assert!(nodes[0].names().table().claim(&name("u")).is_none());
}

#[tokio::test(start_paused = true)]
async fn a_caller_waits_for_a_slow_start_until_its_deadline_and_the_start_continues() {
    let world = SimulatedNetwork::new(212, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let names = nodes[0].names();
    let second = Duration::from_secs(1);
    let slow = || spec("slow", Restart::Permanent);
    let patient = names.start_with_timeouts(&name("patient"), slow(), Bytes::new(), second, 6 * second).await;
    patient.expect("it takes five seconds, and was waited for six");
    let hurried = names.start_with_timeouts(&name("hurried"), slow(), Bytes::new(), second, 2 * second).await;
    assert_eq!(hurried, Err(NameFailure::StartTimeout));
    until("it runs all the same", || names.lookup(&name("hurried")).is_some()).await;
}

#[tokio::test(start_paused = true)]
async fn children_of_a_crashed_node_run_again_elsewhere_and_only_there() {
    let world = SimulatedNetwork::new(206, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let names: Vec<String> = (0..60).map(|n| format!("child/{n}")).collect();
    let mut before = BTreeMap::new();
    for text in &names {
        before.insert(text.clone(), start(&nodes[0], text, "", Restart::Permanent).await.unwrap());
    }
    let victim = 2;
    world.crash(nodes[victim].id());
    let gone = nodes[victim].id().node.to_string();
    let mut moved = 0;
    for text in &names {
        let (node, number, _) = call_child(&nodes[0], text).await;
        let was = &before[text];
        if was.holder.node == *nodes[victim].id() {
            moved += 1;
            assert!(
                node != gone && FencingToken(number) > was.number,
                "{text}: {node} {number} after {was:?}"
            );
        } else {
            assert_eq!(
                (node, FencingToken(number)),
                (was.holder.node.node.to_string(), was.number),
                "{text} stays"
            );
        }
        assert_eq!(call_child(&nodes[1], text).await.1, number);
    }
    assert!(moved > 5, "{moved}");
}

#[tokio::test(start_paused = true)]
async fn a_frozen_nodes_child_runs_elsewhere_and_the_old_one_never_answers_again() {
    let world = SimulatedNetwork::new(207, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let started = start(&nodes[0], "one", "", Restart::Permanent).await.unwrap();
    let holder = started.holder.node.node.to_string();
    world.freeze(&started.holder.node.node);
    let asking = nodes.iter().find(|node| node.id().node.as_str() != holder).unwrap();
    let (node, number, _) = call_child(asking, "one").await;
    assert!(node != holder && number > started.number.0);
    world.thaw(&started.holder.node.node);
    let thawed = node_named(&nodes, &holder);
    until("the thawed node knows", || {
        thawed.names().lookup(&name("one")).is_some_and(|found| found.number.0 >= number)
    })
    .await;
    assert_eq!(call_child(thawed, "one").await.1, number);
    // The new holder's node fails too.
    let next = node_named(&nodes, &node);
    world.crash(next.id());
    let asking = nodes.iter().find(|it| it.id() != next.id()).unwrap();
    let (last, newest, _) = call_child(asking, "one").await;
    assert!(last != node && newest > number, "{last} {newest}");
}

#[tokio::test(start_paused = true)]
async fn a_child_that_is_moved_hands_its_state_over_when_it_has_ended() {
    let world = SimulatedNetwork::new(208, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let started = start(&nodes[0], "one", "", Restart::Permanent).await.unwrap();
    for _ in 0..4 {
        call_child(&nodes[1], "one").await;
    }
    nodes[1].names().relocate(&name("one"), WITHIN).await.unwrap();
    let (_, number, count) = call_child(&nodes[2], "one").await;
    assert!(number > started.number.0);
    assert_eq!(count, 5, "it goes on where it was");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_hands_its_children_over() {
    let world = SimulatedNetwork::new(209, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let mut there = Vec::new();
    for n in 0..12 {
        let text = format!("child/{n}");
        let started = start(&nodes[0], &text, "", Restart::Permanent).await.unwrap();
        call_child(&nodes[0], &text).await;
        if started.holder.node == *nodes[2].id() {
            there.push(text);
        }
    }
    assert!(!there.is_empty());
    nodes[2].stop().await;
    for text in &there {
        let (node, _, count) = call_child(&nodes[0], text).await;
        assert!(node != nodes[2].id().node.as_str());
        assert_eq!(count, 2, "{text} goes on where it was");
    }
}

#[tokio::test(start_paused = true)]
async fn a_child_of_an_unknown_kind_is_rejected_until_a_node_with_that_kind_joins() {
    let world = SimulatedNetwork::new(210, NetworkConditions::default());
    let mut settings = crate::nodes::counting_child::named(&world, 1, &[], 1);
    settings.child_kinds = tumen_actors::names::children::child::ChildKinds::default();
    let first = Runtime::start(settings, crate::nodes::kinds()).await.unwrap();
    until("it is ready", || first.ready().is_ok()).await;
    let none = start(&first, "one", "", Restart::Permanent).await.unwrap_err();
    assert!(matches!(none, NameFailure::NoSuchKind { .. }), "{none}");
    let second = start_named(&world, 2, &[1], 1).await;
    until("both are ready", || second.ready().is_ok() && first.names().child_kinds().len() == 1).await;
    let started = start(&first, "one", "", Restart::Permanent).await.unwrap();
    assert_eq!(started.holder.node, *second.id());
    assert_eq!(call_child(&first, "one").await.0, second.id().node.to_string());
}

#[tokio::test(start_paused = true)]
async fn on_a_join_children_with_a_new_owner_move_and_passive_ones_stay() {
    let world = SimulatedNetwork::new(211, NetworkConditions::default());
    let mut nodes = named_cluster(&world, 2).await;
    let mut before = BTreeMap::new();
    for n in 0..40 {
        let text = format!("child/{n}");
        let placing = if n % 2 == 0 { PlacementStrategy::UniformActive } else { PlacementStrategy::Uniform };
        let spec = spec("", Restart::Permanent).placed(Default::default(), placing).unwrap();
        let found = nodes[0].names().start(&name(&text), spec, Bytes::new(), WITHIN).await.unwrap();
        before.insert(text, (n % 2 == 0, found));
    }
    let mut events = nodes[0].names().events();
    let third = start_named(&world, 3, &[1], 1).await;
    nodes.push(third);
    crate::nodes::all_ready(&nodes).await;
    let newcomer = nodes[2].id().node.to_string();
    until("those who belong there have moved", || {
        let there = |_: &Name, standing: &NameEntry| standing.holder_node() == Some(nodes[2].id());
        nodes[0].names().table().count(b"", there) >= 3
    })
    .await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    for (text, (active, was)) in &before {
        let (node, number, _) = call_child(&nodes[0], text).await;
        let stayed = FencingToken(number) == was.number;
        assert_eq!(stayed, node == was.holder.node.node.as_str(), "{text}");
        assert!(stayed || (*active && node == newcomer), "{text}: {was:?} {node}");
    }
    while let Ok(event) = events.try_recv() {
        if let DirectoryEvent::Unregistered { name, reason, will_restart, .. } = &*event {
            assert_eq!((reason, will_restart), (&Reason::Moved, &true), "{name}");
        }
    }
}

/// Chooses the last node. It panics for names that begin with p, and chooses a node that doesn't exist for those with
/// f.
struct Last;

impl Placement for Last {
    fn pick(&self, choice: &PlacementRequest<'_>) -> Option<usize> {
        match choice.name.as_bytes()[0] {
            b'p' => panic!("as requested"),
            b'f' => Some(choice.candidates.len()),
            b'n' => None,
            _ => choice.candidates.len().checked_sub(1),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_users_placement_runs_on_the_directorys_primary_and_starts_nothing_if_it_fails() {
    let world = SimulatedNetwork::new(212, NetworkConditions::default());
    let mut nodes = Vec::new();
    for at in 1..=4 {
        let mut settings = crate::nodes::counting_child::named(
            &world,
            at,
            if at == 1 { &[] } else { &[1] },
            if at == 1 { 4 } else { 1 },
        );
        // The last node doesn't have the placement function.
        if at < 4 {
            let own = (tumen_core::PlacementName::new("last").unwrap(), Arc::new(Last) as Arc<dyn Placement>);
            settings.placements = PlacementRegistry::new(vec![own]).unwrap();
        }
        nodes.push(Runtime::start(settings, crate::nodes::kinds()).await.unwrap());
    }
    crate::nodes::all_ready(&nodes).await;
    let own = || spec("", Restart::Permanent).placed(Default::default(), "last".parse().unwrap()).unwrap();
    let snapshot = nodes[0].snapshots().newest().unwrap();
    let leads = |text: &str| snapshot.primary_of(directory_of(&name(text))).unwrap().0.clone();
    let mut ran = 0;
    let mut rejected = 0;
    for n in 0..24 {
        let text = format!("c/{n}");
        let started = nodes[n % 4].names().start(&name(&text), own(), Bytes::new(), WITHIN).await;
        if leads(&text) == *nodes[3].id() {
            let Err(NameFailure::StartFailed(reason)) = started else { panic!("{text}: {started:?}") };
            assert!(reason.contains("has no placement named last (none is registered there)"), "{reason}");
            assert!(nodes[n % 4].names().table().claim(&name(&text)).is_none(), "nothing is tracked");
            rejected += 1;
        } else {
            assert_eq!(started.unwrap().holder.node, *nodes[3].id(), "{text}");
            ran += 1;
        }
    }
    assert!(ran > 0 && rejected > 0, "{ran} {rejected}");
    for (text, says) in [
        ("panics", "placement last panicked: as requested"),
        ("far", "placement last returned index 4"),
        ("nobody", "no node was selected: placement last selected none of 4"),
    ] {
        // Uses a name whose directory is led by a node with the placement function.
        let text = (0..).map(|n| format!("{text}/{n}")).find(|text| leads(text) != *nodes[3].id()).unwrap();
        let failed = nodes[1].names().start(&name(&text), own(), Bytes::new(), WITHIN).await;
        let Err(NameFailure::StartFailed(reason)) = failed else { panic!("{text}: {failed:?}") };
        assert!(reason.contains(says), "{reason}");
        assert!(nodes[1].names().table().claim(&name(&text)).is_none(), "nothing is tracked");
    }
    until("nothing else is there", || nodes[0].names().figures().known == ran).await;
}

#[tokio::test(start_paused = true)]
async fn without_a_node_that_takes_children_a_start_is_rejected_and_nothing_is_tracked() {
    let world = SimulatedNetwork::new(213, NetworkConditions::default());
    let mut nodes = Vec::new();
    for at in 1..=3 {
        let mut settings = crate::nodes::counting_child::named(
            &world,
            at,
            if at == 1 { &[] } else { &[1] },
            if at == 1 { 3 } else { 1 },
        );
        if at != 3 {
            settings.child_kinds = tumen_actors::names::children::child::ChildKinds::default();
        }
        nodes.push(Runtime::start(settings, crate::nodes::kinds()).await.unwrap());
    }
    crate::nodes::all_ready(&nodes).await;
    let departure = Departure::Drain { leave: false };
    let drain = ClusterRequest::Depart { node: nodes[2].id().node.clone(), departure };
    nodes[0].request_leader(drain, WITHIN).await.unwrap();
    for placing in PlacementStrategy::BUILT_IN {
        let spec = spec("", Restart::Permanent).placed(Default::default(), placing.clone()).unwrap();
        let failed = nodes[0].names().start(&name("one"), spec, Bytes::new(), WITHIN).await;
        let Err(NameFailure::StartFailed(reason)) = failed else { panic!("{placing}: {failed:?}") };
        assert!(
            reason.contains("no member with a factory for counting accepts children"),
            "{placing}: {reason}"
        );
        assert!(nodes[0].names().table().claim(&name("one")).is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn two_hundred_children_of_a_killed_node_all_run_again_within_two_seconds() {
    let world = SimulatedNetwork::new(214, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let all: Vec<String> = (0..200).map(|n| format!("child/{n}")).collect();
    let starts = all.iter().map(|text| start(&nodes[0], text, "", Restart::Permanent));
    let began = futures_util::future::join_all(starts).await;
    let victim = began[0].as_ref().unwrap().holder.node.clone();
    let lost = began.iter().filter(|it| it.as_ref().unwrap().holder.node == victim).count();
    assert!(lost > 20, "{lost}");
    let left = nodes.iter().find(|node| *node.id() != victim).unwrap();
    world.crash(&victim);
    let killed = tokio::time::Instant::now();
    until("all of them run", || {
        let runs = |_: &Name, standing: &NameEntry| standing.holder_node().is_some_and(|it| *it != victim);
        left.names().table().count(b"child/", runs) == 200
    })
    .await;
    assert!(killed.elapsed() < Duration::from_secs(2), "{:?}", killed.elapsed());
    for text in all.iter().step_by(20) {
        assert_ne!(call_child(left, text).await.0, victim.node.to_string());
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_start_of_one_child_holds_up_no_restart_of_another() {
    let world = SimulatedNetwork::new(215, NetworkConditions::default());
    let nodes = named_cluster(&world, 1).await;
    let before = start(&nodes[0], "one", "", Restart::Permanent).await.unwrap();
    let slow = start(&nodes[0], "slow", "slow", Restart::Permanent);
    let restarted = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        drop(send_text(&nodes[0], "one", "panic").await);
        let again = call_child(&nodes[0], "one").await;
        (again, nodes[0].names().lookup(&name("slow")).is_none())
    };
    let (slow, (again, still_starts)) = tokio::join!(slow, restarted);
    assert!(again.1 > before.number.0 && still_starts);
    assert_eq!(slow.unwrap().holder.node, *nodes[0].id());
}

#[tokio::test(start_paused = true)]
async fn only_the_present_instance_stores_schedules() {
    let world = SimulatedNetwork::new(230, NetworkConditions::default());
    let nodes = named_cluster(&world, 1).await;
    let names = nodes[0].names();
    let job = name("job");
    let previous = start(&nodes[0], "job", "", Restart::Permanent).await.unwrap().number;
    let put = |number| names.put_schedules(&job, number, Bytes::from("{}"), WITHIN);
    put(previous).await.unwrap();
    names.terminate(&job, WITHIN).await.unwrap();
    let present = start(&nodes[0], "job", "", Restart::Permanent).await.unwrap().number;
    assert!(matches!(put(previous).await, Err(NameFailure::Refused(Refused::NotFound(_)))));
    assert_eq!(names.select_meta(b"", 9), []);
    put(present).await.unwrap();
}
