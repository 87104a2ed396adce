//! Tests of the events of one node: their derivation from snapshots, their storage, and their delivery.

use std::time::Duration;

use futures_util::FutureExt;
use tumen_core::Version;
use tumen_core::cluster::health::{Balance, PartitionHealth, Standing};
use tumen_core::cluster::membership::member::Status;
use tumen_core::partitioner::Partitioner;

use super::snapshot_diff::Moves;
use super::*;
use crate::http::testing::{member, test_snapshot};
use crate::node::health::cluster_event::RebalanceTrigger;
use crate::reports::events::Event;

fn node_name(name: &str) -> NodeName {
    NodeName::new(name).unwrap()
}

/// Returns the next snapshot, with a change.
fn next(before: &Snapshot, change: impl FnOnce(&mut Snapshot)) -> Snapshot {
    let mut after = before.clone();
    after.version = after.version.next();
    change(&mut after);
    after.sealed()
}

/// Returns the events for a new snapshot as JSON types, so that the tests also cover the conversion.
fn differences(
    before: Option<&Snapshot>,
    after: &Snapshot,
    absent: &mut AbsentNodes,
    now: Instant,
) -> (Vec<Event>, Moves) {
    let (events, moves) = super::differences(before, after, absent, now);
    (events.iter().map(Event::from).collect(), moves)
}

fn event_names(events: &[Event]) -> Vec<&str> {
    events.iter().map(Event::name).collect()
}

fn between(before: Option<&Snapshot>, after: &Snapshot) -> (Vec<Event>, Moves) {
    differences(before, after, &mut AbsentNodes::default(), Instant::now())
}

#[tokio::test(start_paused = true)]
async fn a_plan_is_told_by_what_it_changed() {
    let first = test_snapshot(Partitioner::Hash);
    let (told, moves) = between(None, &first);
    assert_eq!(event_names(&told), ["node_up", "node_up", "node_up", "node_up", "snapshot"]);
    assert_eq!(moves.count, 0, "the first plan is what there is");
    let same = next(&first, |_| {});
    assert_eq!(event_names(&between(Some(&first), &same).0), ["snapshot"]);
    let lost = next(&first, |plan| {
        plan.members[1].status = Status::Lost;
        let assignment = &mut plan.groups[0].assignments[1];
        assignment.copies = vec![2, 1];
        assignment.epoch = assignment.epoch.next();
    });
    let mut absent = AbsentNodes::default();
    let (told, moves) = differences(Some(&first), &lost, &mut absent, Instant::now());
    assert_eq!(event_names(&told), ["node_down", "snapshot", "partition_moved"]);
    let moved = Event::PartitionMoved {
        partition: "partition-1".into(),
        from: Some("node-2".into()),
        to: Some("node-3".into()),
        epoch: 2,
        version: 8,
        copies_from: vec!["node-3".into()],
        reason: "node_lost".into(),
    };
    assert_eq!(told[2], moved);
    assert!(matches!(&told[0], Event::NodeDown { reason, .. } if reason == "lost"), "{told:?}");
    assert_eq!(
        (moves.count, moves.trigger, &*moves.nodes),
        (1, RebalanceTrigger::NodeDown, &[node_name("node-2")][..])
    );
    // The node returns with a new boot. Its previous replicas and the time of its absence are remembered.
    tokio::time::advance(Duration::from_secs(7)).await;
    let back = next(&lost, |plan| plan.members[1] = member("node-2", 77, Status::Up));
    let (told, _) = differences(Some(&lost), &back, &mut absent, Instant::now());
    let Event::NodeUp { rejoined: Some(rejoined), .. } = &told[0] else { panic!("{told:?}") };
    assert_eq!((rejoined.away_ms, &*rejoined.primaries), (7_000, &["partition-1".to_owned()][..]));
    assert_eq!((&*rejoined.replicas, rejoined.replicas_held), (&["partition-0".to_owned()][..], 1));
    let removed = next(&lost, |plan| {
        let _ = plan.members.remove(1);
        plan.groups[0].assignments.iter_mut().for_each(|one| one.copies.clear());
    });
    assert_eq!(event_names(&between(Some(&lost), &removed).0)[..1], ["node_removed"]);
    let reborn = next(&first, |plan| plan.members[3] = member("node-4", 99, Status::Up));
    let (told, _) = between(Some(&first), &reborn);
    assert_eq!(event_names(&told), ["node_down", "node_up", "snapshot"]);
    assert!(matches!(&told[0], Event::NodeDown { reason, .. } if reason == "restarted"), "{told:?}");
    // Replicas can move while the primary stays.
    let copied = next(&first, |plan| plan.groups[0].assignments[0].copies = vec![0, 3]);
    let (told, moves) = between(Some(&first), &copied);
    let copies = Event::PartitionCopies {
        partition: "partition-0".into(),
        added: vec!["node-4".into()],
        removed: vec!["node-2".into()],
        copies_from: vec!["node-1".into(), "node-2".into()],
        version: 8,
    };
    assert_eq!((event_names(&told)[0], &told[1], moves.count), ("snapshot", &copies, 1));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_cut_off_tells_once_who_is_down_and_who_is_back() {
    let first = test_snapshot(Partitioner::Hash);
    let mut absent = AbsentNodes::default();
    let ids = first.members.iter().map(|one| one.id().clone());
    let ids: Vec<_> = ids.collect();
    let contact = |cut_off, reached: &[usize]| Connectivity {
        cut_off,
        reached: reached.iter().map(|at| ids[*at].clone()).collect(),
    };
    let tell = |absent: &mut AbsentNodes, contact: &Connectivity| {
        let events = absent.handle_connectivity(Instant::now(), &first, contact);
        let node = |event: &EventKind| match Event::from(event) {
            Event::NodeDown { node, reason, .. } => format!("{reason} {node}"),
            Event::NodeUp { node, rejoined, .. } => format!("back {node} {}", rejoined.is_some()),
            other => panic!("{other:?}"),
        };
        events.iter().map(node).collect::<Vec<_>>()
    };
    assert!(tell(&mut absent, &contact(false, &[0])).is_empty(), "the voters tell who is gone");
    let down = tell(&mut absent, &contact(true, &[0, 3]));
    assert_eq!(down, ["unreachable node-2", "unreachable node-3"]);
    assert!(tell(&mut absent, &contact(true, &[0, 3])).is_empty(), "it is known");
    assert_eq!(tell(&mut absent, &contact(true, &[0, 1, 3])), ["back node-2 true"]);
    assert!(tell(&mut absent, &contact(false, &[0, 1, 3])).is_empty(), "the third is still gone");
    // The next snapshot reports the same loss, which causes no second event. Then the third node returns with a new boot.
    let lost = next(&first, |plan| plan.members[2].status = Status::Lost);
    let (told, _) = differences(Some(&first), &lost, &mut absent, Instant::now());
    assert_eq!(event_names(&told), ["snapshot", "partition_moved"]);
    assert!(tell(&mut absent, &contact(false, &[0, 1, 2, 3])).is_empty(), "a plan has to take it in");
    let back = next(&lost, |plan| plan.members[2] = member("node-3", 77, Status::Up));
    let (told, _) = differences(Some(&lost), &back, &mut absent, Instant::now());
    assert!(matches!(&told[0], Event::NodeUp { rejoined: Some(_), .. }), "{told:?}");
}

#[tokio::test(start_paused = true)]
async fn a_rebalance_is_over_once_all_is_there_and_even() {
    let mut rebalancing = RebalanceTracker::default();
    let moves = |count| Moves { count, trigger: RebalanceTrigger::NodeUp, nodes: vec![node_name("node-4")] };
    let version = Version;
    assert_eq!(rebalancing.handle_snapshot(Instant::now(), version(2), moves(0)), None);
    let started = rebalancing.handle_snapshot(Instant::now(), version(3), moves(6)).unwrap();
    assert!(
        matches!(started, EventKind::RebalanceStarted { moves: 6, version: Version(3), .. }),
        "{started:?}"
    );
    let one = PartitionHealth {
        id: PartitionId::user(0),
        standing: Standing::Serving,
        total: 3,
        planned: 3,
        healthy: 2,
        behind: 0,
        waiting: 0,
    };
    let mut seen = Assessment { version: version(3), partitions: vec![one], ..Assessment::default() };
    assert_eq!(rebalancing.handle_health(Instant::now(), &seen), None, "a copy is on its way");
    seen.partitions[0].healthy = 3;
    seen.balance = vec![(GroupId::Users, Balance { primary_moves: 2, judged: true, ..Balance::default() })];
    assert_eq!(rebalancing.handle_health(Instant::now(), &seen), None, "primaries follow");
    assert_eq!(rebalancing.handle_snapshot(Instant::now(), version(4), moves(2)), None, "it is the same");
    seen.balance.clear();
    assert_eq!(rebalancing.handle_health(Instant::now(), &seen), None, "that was before");
    tokio::time::advance(Duration::from_secs(2)).await;
    seen.version = version(4);
    let over = rebalancing.handle_health(Instant::now(), &seen).unwrap();
    let expected =
        Event::RebalanceCompleted { trigger: "node_up".into(), moves: 8, version: 4, took_ms: 2_000 };
    assert_eq!(Event::from(&over), expected);
    assert_eq!(rebalancing.handle_health(Instant::now(), &seen), None);
}

#[tokio::test]
async fn a_listener_hears_the_present_and_then_everything_in_order() {
    let news = EventLog::new();
    let first = test_snapshot(Partitioner::Hash);
    news.handle_snapshot(Arc::new(first.clone()));
    let mut listener = news.listen(None);
    assert_eq!(listener.next().await.unwrap(), (5, snapshot_event(&first)));
    assert!(listener.next().now_or_never().is_none(), "nothing happened yet");
    news.handle_leader(Some(NodeName::new("node-2").unwrap()), Term(3));
    news.handle_leader(Some(NodeName::new("node-2").unwrap()), Term(3));
    let second = next(&first, |_| {});
    news.handle_snapshot(Arc::new(second.clone()));
    news.handle_snapshot(Arc::new(first));
    assert!(matches!(listener.next().await.unwrap().1, EventKind::Leader { .. }));
    assert_eq!(listener.next().await.unwrap(), (7, snapshot_event(&second)));
    assert!(listener.next().now_or_never().is_none(), "old news is recognised");
}

#[tokio::test]
async fn a_listener_that_comes_back_reads_on_where_it_was() {
    let news = EventLog::new();
    news.handle_snapshot(Arc::new(test_snapshot(Partitioner::Hash)));
    let mut back = news.listen(Some(4));
    assert_eq!(back.next().await.unwrap().0, 5);
    let mut stranger = news.listen(Some(1_000));
    assert!(stranger.next().now_or_never().is_none());
}

#[tokio::test]
async fn a_slow_listener_is_told_how_many_it_missed() {
    let news = EventLog::new();
    let mut slow = news.listen(None);
    for term in 0..STORED_MIN as u64 + 10 {
        news.handle_leader(None, Term(term));
    }
    assert_eq!(slow.next().await.unwrap(), (10, EventKind::Missed { count: 10 }));
    assert_eq!(slow.next().await.unwrap(), (11, EventKind::Leader { leader: None, term: Term(10) }));
    assert_eq!(news.shared.buffer.lock().events.len(), STORED_MIN);
}

#[tokio::test]
async fn who_asks_for_what_is_not_kept_is_told_from_where_one_can_go_on() {
    let news = EventLog::new();
    assert_eq!(news.listen_from(0).unwrap_err(), NotStored { oldest: 1, newest: 0 });
    assert!(news.listen_from(1).unwrap().next().now_or_never().is_none(), "it is the next one");
    assert_eq!(news.listen_from(2).unwrap_err(), NotStored { oldest: 1, newest: 0 });
    for term in 0..STORED_MIN as u64 + 10 {
        news.handle_leader(None, Term(term));
    }
    let newest = STORED_MIN as u64 + 10;
    assert_eq!(news.listen_from(10).unwrap_err(), NotStored { oldest: 11, newest });
    assert_eq!(news.listen_from(11).unwrap().next().await.unwrap().0, 11);
    assert_eq!(news.listen_from(newest).unwrap().next().await.unwrap().0, newest);
}
