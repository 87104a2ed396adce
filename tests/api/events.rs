//! Event listeners registered in the builder. One that panics and one that blocks affect neither the node nor each other.

use std::sync::mpsc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tumen::cluster::{ClusterEvent, EventKind};
use tumen::prelude::*;
use tumen_harness::PATIENCE;
use tumen_harness::own_process;

/// Returns the next event that satisfies `is_it`.
fn until(
    received: &mpsc::Receiver<ClusterEvent>,
    mut is_it: impl FnMut(&ClusterEvent) -> bool,
) -> ClusterEvent {
    loop {
        let event = received.recv_timeout(PATIENCE).unwrap();
        if is_it(&event) {
            return event;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn listeners_that_panic_or_sleep_harm_nobody() {
    if own_process::has_passed() {
        return;
    }
    let (sender, received) = mpsc::channel();
    let (panicking_sender, panicked) = mpsc::channel();
    let (wake, sleeping) = mpsc::channel::<()>();
    let slept: Arc<Mutex<Vec<ClusterEvent>>> = Arc::default();
    let sleeper = Arc::clone(&slept);
    let node = Node::builder("events", "node-1")
        .memory_only(true)
        .listen("127.0.0.1:0")
        .partitions(4)
        .replication(1)
        .kv()
        .echo()
        .on_cluster_event(move |event| drop(sender.send(event.clone())))
        .on_cluster_event(move |event| {
            drop(panicking_sender.send(event.clone()));
            assert!(event.number.is_none_or(|number| number % 100 != 1), "told to, from the first event on");
        })
        .on_cluster_event(move |event| {
            sleeper.lock().unwrap().push(event.clone());
            // Blocks the listener's own thread until the test releases it.
            let _ = sleeping.recv();
        })
        .start()
        .await
        .unwrap();
    tokio::time::timeout(PATIENCE, node.ready()).await.unwrap().unwrap();

    // More events than the node retains, while one listener is blocked.
    let mut number = 0_u32;
    let mut numbers = Vec::new();
    while numbers.last().is_none_or(|last| *last < 4_200) {
        let sets = (0..50).map(|more| node.cluster_config().set("number", number + more));
        for set in futures_util::future::join_all(sets).await {
            set.unwrap();
        }
        number += 50;
        numbers.extend(received.try_iter().filter_map(|event: ClusterEvent| event.number));
    }
    let expected: Vec<u64> = (1..=numbers.len() as u64).collect();
    assert_eq!(numbers, expected, "each once, in order, without a gap");
    // The listener that panics receives the same events.
    let last = *numbers.last().unwrap();
    let mut all = 0;
    until(&panicked, |event| {
        all += u64::from(event.number.is_some());
        event.number == Some(last)
    });
    assert_eq!(all, last);

    // Events about names are delivered too, but have no number.
    node.start_child::<tumen::names::echo::Echo>("greeter", String::new()).await.unwrap();
    let started = until(&received, |event| matches!(event.kind, EventKind::ChildStarted { .. }));
    let EventKind::ChildStarted { name, node: id, .. } = &started.kind else { unreachable!() };
    assert_eq!((started.number, name.as_bytes(), id), (None, &b"greeter"[..], node.id()));

    // A subscription receives the numbered events from now on, with the same numbers and ids.
    let mut events = node.subscribe::<ClusterEvent>();
    let written = node.cluster_config().set("subscribed", true).await.unwrap();
    let update = loop {
        let event = tokio::time::timeout(PATIENCE, events.next()).await.unwrap().unwrap();
        if matches!(&event.kind, EventKind::ConfigUpdated { key, .. } if key == "subscribed") {
            break event;
        }
    };
    let expected = EventKind::ConfigUpdated { key: "subscribed".into(), version: written, deleted: false };
    assert_eq!(update.kind, expected);
    assert_eq!(until(&received, |event| event.kind == expected), update);

    // The blocked listener receives the number of missed events and continues with the oldest retained one.
    assert_eq!(slept.lock().unwrap().len(), 1);
    drop(wake);
    let begun = Instant::now();
    loop {
        let events = slept.lock().unwrap().clone();
        let missed = events.iter().find_map(|event| match event.kind {
            EventKind::Missed { count } => Some(count),
            _ => None,
        });
        if let (Some(count), Some(next)) = (missed, events.iter().filter_map(|event| event.number).nth(1)) {
            assert_eq!(next, 1 + count + 1, "after the first and those that were missed");
            break;
        }
        assert!(begun.elapsed() < PATIENCE, "{} received", events.len());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    tokio::time::timeout(PATIENCE, node.stop()).await.unwrap();
}
