//! Who is online.

use futures_util::FutureExt;
use tokio::time::{sleep, timeout};
use tumen::node::Subscription;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::topics::{Presence, PresenceEntry, PresenceEvent};

use crate::http_client::http;
use crate::{SECOND, assert_fails};

async fn start(nodes: usize) -> TestCluster {
    TestCluster::new(nodes).seed(1).start(|node| node).await
}

fn room(node: &Node) -> Presence<u32> {
    node.presence("room").unwrap()
}

fn text_of(entries: &[PresenceEntry<u32>]) -> String {
    let entries: Vec<String> = entries.iter().map(|it| format!("{}={}", it.key, it.value.unwrap())).collect();
    entries.join(" ")
}

async fn next(changes: &mut Subscription<PresenceEvent<u32>>) -> String {
    match timeout(10 * SECOND, changes.next()).await.unwrap() {
        Some(PresenceEvent::Present(entries)) => format!("present {}", text_of(&entries)),
        Some(PresenceEvent::Joined(entry)) => format!("joined {}", text_of(&[entry])),
        Some(PresenceEvent::Updated(entry)) => format!("updated {}", text_of(&[entry])),
        Some(PresenceEvent::Left(entry)) => format!("left {}", text_of(&[entry])),
        other => format!("{other:?}"),
    }
}

#[tokio::test]
async fn a_watcher_gets_the_entries_and_then_each_change() {
    let cluster = start(3).await;
    let phone = room(&cluster.node(0)).track("ann", 1).unwrap();
    room(&cluster.node(0)).await_visible().await.unwrap();
    let mut changes = room(&cluster.node(2)).watch();
    assert_eq!(next(&mut changes).await, "present ann=1");

    let laptop = room(&cluster.node(1)).track("ann", 2).unwrap();
    assert_eq!(next(&mut changes).await, "joined ann=2");
    laptop.update(2).unwrap();
    laptop.update(3).unwrap();
    assert_eq!(next(&mut changes).await, "updated ann=3");
    drop(phone);
    assert_eq!(next(&mut changes).await, "left ann=1");
    assert_eq!(room(&cluster.node(2)).list()[0].id, laptop.id());
    assert_eq!(cluster.node(2).admin().groups(), []);

    cluster.stop(1).await;
    assert_eq!(next(&mut changes).await, "left ann=3");
    assert!(matches!(laptop.update(4), Err(Error::Stopped)));
    cluster.stop(2).await;
    assert_eq!(next(&mut changes).await, "None");
}

#[tokio::test]
async fn entries_leave_before_their_node_is_lost_and_return_with_it() {
    let cluster = start(3).await;
    let node = cluster.node(0);
    let mut changes = room(&node).watch();
    let ann = room(&cluster.node(2)).track("ann", 1).unwrap();
    assert_eq!(next(&mut changes).await, "present ");
    assert_eq!(next(&mut changes).await, "joined ann=1");

    cluster.freeze(2);
    assert_eq!(timeout(2 * SECOND, next(&mut changes)).await.unwrap(), "left ann=1");
    assert!(node.snapshot().unwrap().member("node-2").unwrap().status.may_serve());

    ann.update(2).unwrap();
    sleep(10 * SECOND).await;
    cluster.heal();
    assert_eq!(next(&mut changes).await, "joined ann=2");

    cluster.crash(2).await;
    assert_eq!(timeout(2 * SECOND, next(&mut changes)).await.unwrap(), "left ann=2");
}

#[tokio::test]
async fn a_slow_watcher_gets_the_entries_again() {
    let cluster = start(1).await;
    let room = room(&cluster.node(0));
    let ann = room.track("ann", 0).unwrap();
    let mut changes = room.watch();
    assert_eq!(next(&mut changes).await, "present ann=0");

    (1..=2000).for_each(|value| ann.update(value).unwrap());
    assert_eq!(next(&mut changes).await, "present ann=2000");
    assert_eq!(changes.next().now_or_never(), None);
    drop(ann);
    assert_eq!(next(&mut changes).await, "left ann=2000");
}

#[tokio::test]
async fn keys_values_and_entries_have_limits() {
    let cluster = start(1).await;
    let texts = cluster.node(0).presence::<String>("texts").unwrap();
    assert_fails(texts.track("k".repeat(256), String::new()), "at most 255");
    assert_fails(texts.track("ann", "v".repeat(1025)), "at most 1024 bytes");
    let longest = texts.track("k".repeat(255), "v".repeat(1000)).unwrap();
    assert_fails(longest.update("v".repeat(1025)), "nothing changed");
    assert_eq!(texts.list()[0].value, Some("v".repeat(1000)));

    let room = room(&cluster.node(0));
    let _others: Vec<_> = (1..65_536).map(|value| room.track("", value).unwrap()).collect();
    assert_fails(room.track("ann", 0), "65536 entries");
    let full = room.track("ann", 0).unwrap_err();
    assert_eq!((full.code(), full.is_safe_to_retry()), ("overloaded", true));
    drop(longest);
    let _ann = room.track("ann", 0).unwrap();
    assert_eq!(room.count(), 65_536);
}

#[tokio::test]
async fn an_entry_with_an_unreadable_value_is_still_online() {
    let cluster = start(1).await;
    let _ann = cluster.node(0).presence("room").unwrap().track("ann", "away".to_owned()).unwrap();
    let entry = room(&cluster.node(0)).list().remove(0);
    assert_eq!(entry.key, "ann");
    assert_eq!(entry.value, None);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_starting_node_is_ready_only_with_all_entries() {
    let cluster = start(3).await;
    let crowd = cluster.node(0).presence::<String>("crowd").unwrap();
    let _crowd: Vec<_> = (0..6000).map(|_| crowd.track("guest", "x".repeat(1000)).unwrap()).collect();
    let _users: Vec<_> = (0..20).map(|value| room(&cluster.node(0)).track("ann", value).unwrap()).collect();
    crowd.await_visible().await.unwrap();
    assert!(http(&cluster, 0, "GET /metrics", &[], "").await.1.contains("\ntumen_presence_entries 6020\n"));

    cluster.set_bandwidth(Some(2 << 20));
    cluster.restart(2).await;
    let node = cluster.node(2);
    let mut reasons = Vec::new();
    while let Some(reason) = node.not_ready() {
        reasons.push(reason.to_string());
        sleep(SECOND / 100).await;
    }
    assert_eq!(room(&node).count(), 20);
    assert!(reasons.last().unwrap().contains("presence"), "{:?}", reasons.last());

    // A node that serves stays ready while the entries arrive again.
    cluster.set_bandwidth(None);
    cluster.split(&[0]);
    sleep(5 * SECOND).await;
    cluster.settle().await;
    assert_eq!(room(&node).count(), 0);
    cluster.set_bandwidth(Some(2 << 20));
    cluster.heal();
    while room(&node).count() < 20 {
        assert!(node.not_ready().is_none_or(|reason| !reason.to_string().contains("presence")));
        sleep(SECOND / 100).await;
    }
}
