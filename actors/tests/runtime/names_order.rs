//! Messages from one node to one name, over the simulated network. They arrive in the order in which they were sent,
//! whatever happens to the holder. The number of waiting messages is bounded, and each undelivered message returns an
//! error.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::nodes::counting_child::{kind, named, spec};
use crate::nodes::{kinds, until};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tumen_actors::names::NameFailure;
use tumen_actors::names::children::child::{ChildHost, ChildKinds, ChildStartInfo, FactoryError};
use tumen_actors::node::Runtime;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::names::children::specification::RestartLimit;
use tumen_core::names::queue::WAITING_MAX;
use tumen_core::names::{FencingToken, Name};
use tumen_core::partitions::request::{CallError, MessageId, PublicCallError, Reply};
use tumen_core::supervision::Restart;
use tumen_lab::network::{NetworkConditions, SimulatedNetwork};

const WITHIN: Duration = Duration::from_secs(40);

/// The received messages, each with the instance that handled it.
type Log = Arc<Mutex<Vec<(FencingToken, u64)>>>;

struct Recorder {
    info: ChildStartInfo,
    log: Log,
}

impl ChildHost for Recorder {
    fn handle(&mut self, _: MessageId, body: Bytes) -> BoxFuture<'_, Reply> {
        Box::pin(async move {
            assert_ne!(body.as_ref(), b"panic", "as requested");
            let number = u64::from_le_bytes(body.as_ref().try_into().unwrap());
            self.log.lock().unwrap().push((self.info.number, number));
            Ok(body)
        })
    }
}

/// Creates children that record their messages. The arguments say how later instances start: after three seconds,
/// never, or with an error.
fn recorders(log: &Log, first: &Arc<Mutex<BTreeSet<Name>>>) -> ChildKinds {
    let log = Arc::clone(log);
    let first = Arc::clone(first);
    let start = move |info: ChildStartInfo| -> BoxFuture<'static, Result<Box<dyn ChildHost>, FactoryError>> {
        let log = Arc::clone(&log);
        let is_first = first.lock().unwrap().insert(info.name.clone());
        Box::pin(async move {
            match info.args.as_ref() {
                b"slow" if !is_first => tokio::time::sleep(Duration::from_secs(3)).await,
                b"hangs" if !is_first => std::future::pending().await,
                b"once" if !is_first => return Err(FactoryError::Failed("once is enough".into())),
                _ => {}
            }
            Ok(Box::new(Recorder { info, log }) as Box<dyn ChildHost>)
        })
    };
    ChildKinds::new(vec![(kind(), Arc::new(start))]).unwrap()
}

async fn cluster(world: &SimulatedNetwork, n: usize) -> (Vec<Runtime>, Log) {
    crate::nodes::show_logs();
    let mut nodes = Vec::new();
    let log = Log::default();
    let first = Arc::default();
    for at in 1..=n {
        let (seeds, min_nodes) = if at == 1 { (&[][..], n) } else { (&[1][..], 1) };
        let mut settings = named(world, at, seeds, min_nodes);
        settings.child_kinds = recorders(&log, &first);
        nodes.push(Runtime::start(settings, kinds()).await.unwrap());
    }
    crate::nodes::all_ready(&nodes).await;
    (nodes, log)
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn options(within: Duration) -> CallOptions {
    CallOptions { within, ..CallOptions::default() }
}

fn cast(node: &Runtime, text: &str, number: u64) -> Result<(), NameFailure> {
    let body = Bytes::copy_from_slice(&number.to_le_bytes());
    node.names().cast(&name(text), MessageId::of("record"), body, options(WITHIN))
}

/// Sends a call now, and waits for its answer in another task.
async fn start_call(node: &Runtime, text: &str, number: u64, within: Duration) -> JoinHandle<CallResult> {
    let node = node.clone();
    let name = name(text);
    let mut calling = Box::pin(async move {
        let body = Bytes::copy_from_slice(&number.to_le_bytes());
        node.names().call_with(&name, MessageId::of("record"), body, options(within)).await
    });
    match futures_util::poll!(calling.as_mut()) {
        std::task::Poll::Ready(result) => tokio::spawn(async move { result }),
        std::task::Poll::Pending => tokio::spawn(calling),
    }
}

type CallResult = Result<Bytes, NameFailure>;

async fn start(node: &Runtime, text: &str, args: &str) -> tumen_actors::names::NameHolder {
    node.names().start(&name(text), spec(args, Restart::Permanent), Bytes::new(), WITHIN).await.unwrap()
}

async fn send_panic(node: &Runtime, text: &str) {
    let body = Bytes::from_static(b"panic");
    let result = node.names().call(&name(text), MessageId::of("record"), body, WITHIN).await;
    assert!(matches!(result, Err(NameFailure::Call(PublicCallError::WorkerFailed(_)))), "{result:?}");
}

fn arrived(log: &Log) -> Vec<u64> {
    log.lock().unwrap().iter().map(|(_, number)| *number).collect()
}

/// Sends messages, every third one as a call, and runs `between` before each. Returns the results.
async fn send_all(
    node: &Runtime,
    text: &str,
    count: u64,
    mut between: impl FnMut(u64),
) -> (Vec<(u64, Result<(), NameFailure>)>, Vec<(u64, CallResult)>) {
    let mut casts = Vec::new();
    let mut calls = Vec::new();
    for number in 0..count {
        between(number);
        if number % 3 == 0 {
            calls.push((number, start_call(node, text, number, WITHIN).await));
        } else {
            casts.push((number, cast(node, text, number)));
        }
        if number % 10 == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    let mut results = Vec::new();
    for (number, call) in calls {
        results.push((number, call.await.unwrap()));
    }
    (casts, results)
}

#[tokio::test(start_paused = true)]
async fn messages_sent_while_the_holders_node_is_killed_arrive_in_order_and_never_twice() {
    for seed in 0..4 {
        let world = SimulatedNetwork::new(700 + seed, NetworkConditions::default());
        let (nodes, log) = cluster(&world, 3).await;
        let first = start(&nodes[0], "one", "").await;
        let sender = nodes.iter().find(|node| *node.id() != first.holder.node).unwrap();
        // Once the sender knows that the name has no holder, all messages wait.
        let known = Arc::new(Mutex::new(None));
        let (casts, calls) = send_all(sender, "one", 3000, |number| {
            if number == 500 + 7 * seed {
                world.crash(&first.holder.node);
            }
            let found = sender.names().lookup(&name("one"));
            if found.is_none_or(|found| found.number != first.number) {
                known.lock().unwrap().get_or_insert(number);
            }
        })
        .await;
        until("the last has arrived", || arrived(&log).last() == Some(&2999)).await;
        let known = known.lock().unwrap().expect("the crash was seen while messages were sent");
        let log = log.lock().unwrap().clone();
        assert!(
            log.is_sorted_by(|one, other| one.0 <= other.0),
            "seed {seed}: an instance after a later one"
        );
        assert!(log.is_sorted_by(|one, other| one.1 < other.1), "seed {seed}: not in order, or twice");
        let there: BTreeSet<u64> = log.iter().map(|(_, number)| *number).collect();
        assert_eq!(log.iter().map(|(number, _)| number).collect::<BTreeSet<_>>().len(), 2, "two instances");
        for (number, result) in &calls {
            match result {
                Ok(_) => assert!(there.contains(number), "seed {seed}: {number} was answered"),
                Err(NameFailure::Call(failure)) if failure.maybe_changed() => {
                    assert!(*number < known, "seed {seed}: {number} waited, and {failure}");
                }
                Err(err) => assert!(!there.contains(number), "seed {seed}: {number} was told {err}"),
            }
        }
        let mut lost = 0;
        for (number, result) in &casts {
            match result {
                Ok(()) if *number >= known => assert!(there.contains(number), "seed {seed}: {number} waited"),
                Ok(()) => lost += u64::from(!there.contains(number)),
                Err(err) => panic!("seed {seed}: {number}: {err}"),
            }
        }
        // Only messages that were in flight when the node died are lost.
        assert!(lost < 200, "seed {seed}: {lost}");
        assert_eq!(sender.names().queued_messages(), 0);
        world.end();
    }
}

#[tokio::test(start_paused = true)]
async fn messages_sent_while_a_child_moves_twice_all_arrive_in_order() {
    let world = SimulatedNetwork::new(711, NetworkConditions::default());
    let (nodes, log) = cluster(&world, 3).await;
    start(&nodes[0], "one", "").await;
    let mover = nodes[1].clone();
    let (casts, calls) = send_all(&nodes[0], "one", 3000, |number| {
        if number % 500 == 250 {
            let mover = mover.clone();
            tokio::spawn(async move { mover.names().relocate(&name("one"), WITHIN).await });
        }
    })
    .await;
    until("the last has arrived", || arrived(&log).last() == Some(&2999)).await;
    assert!(casts.iter().all(|(_, result)| result.is_ok()));
    for (number, result) in &calls {
        assert!(result.is_ok(), "{number}: {result:?}");
    }
    assert_eq!(arrived(&log), (0..3000).collect::<Vec<_>>());
    let instances: BTreeSet<_> = log.lock().unwrap().iter().map(|(number, _)| *number).collect();
    assert!(instances.len() > 2, "it moved: {instances:?}");
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_rejects_messages_at_once_and_delays_no_other_name() {
    let world = SimulatedNetwork::new(712, NetworkConditions::default());
    let (nodes, log) = cluster(&world, 2).await;
    start(&nodes[0], "one", "slow").await;
    start(&nodes[0], "other", "").await;
    send_panic(&nodes[0], "one").await;
    until("nobody answers", || nodes[0].names().lookup(&name("one")).is_none()).await;
    let begun = Instant::now();
    for number in 0..WAITING_MAX as u64 {
        cast(&nodes[0], "one", number).unwrap();
    }
    let full = NameFailure::QueueFull(name("one"));
    assert_eq!(cast(&nodes[0], "one", 9999), Err(full.clone()));
    assert_eq!(start_call(&nodes[0], "one", 9999, WITHIN).await.await.unwrap(), Err(full.clone()));
    assert_eq!(begun.elapsed(), Duration::ZERO, "at once");
    assert!(full.to_string().contains("the message was not sent"), "{full}");
    assert_eq!(nodes[0].names().queued_messages(), WAITING_MAX);
    // Other names and other nodes aren't affected.
    start_call(&nodes[0], "other", 7, WITHIN).await.await.unwrap().unwrap();
    assert!(begun.elapsed() < Duration::from_millis(100), "{:?}", begun.elapsed());
    let patient = start_call(&nodes[1], "one", 10_000, WITHIN).await;
    // Each message has a deadline of its own, and doesn't delay the others.
    let hurried = start_call(&nodes[1], "one", 8888, Duration::from_millis(300)).await.await.unwrap();
    assert_eq!(hurried, Err(CallError::NotReady.into()));
    let late = begun.elapsed();
    assert!((300..500).contains(&late.as_millis()), "{late:?}");
    assert!(patient.await.unwrap().is_ok());
    until("all have arrived", || arrived(&log).len() == WAITING_MAX + 2).await;
    let mine: Vec<u64> = arrived(&log).into_iter().filter(|number| *number < 4096 && *number != 7).collect();
    let expected: Vec<u64> = (0..WAITING_MAX as u64).filter(|number| *number != 7).collect();
    assert_eq!(mine, expected);
    assert!(
        !arrived(&log).iter().any(|number| [8888, 9999].contains(number)),
        "they were told that it was not"
    );
    cast(&nodes[0], "one", 20_000).unwrap();
    until("and it goes on", || arrived(&log).last() == Some(&20_000)).await;
}

#[tokio::test(start_paused = true)]
async fn waiting_messages_fail_once_the_name_is_free_for_good() {
    let world = SimulatedNetwork::new(713, NetworkConditions::default());
    let (nodes, log) = cluster(&world, 2).await;
    let mut limited = spec("once", Restart::Permanent);
    limited.limit = RestartLimit::of(Some(6), None);
    nodes[0].names().start(&name("one"), limited, Bytes::new(), WITHIN).await.unwrap();
    send_panic(&nodes[0], "one").await;
    until("nobody answers", || nodes[1].names().lookup(&name("one")).is_none()).await;
    let waits = start_call(&nodes[1], "one", 1, 1000 * WITHIN).await;
    cast(&nodes[1], "one", 2).unwrap();
    let begun = Instant::now();
    let result = waits.await.unwrap();
    assert!(matches!(result, Err(NameFailure::Call(PublicCallError::NoPartition(_)))), "{result:?}");
    assert!(begun.elapsed() < WITHIN, "{:?}", begun.elapsed());
    assert!(matches!(cast(&nodes[1], "one", 3), Err(NameFailure::Call(PublicCallError::NoPartition(_)))));
    assert_eq!((nodes[1].names().queued_messages(), arrived(&log)), (0, vec![]));
}

#[tokio::test(start_paused = true)]
async fn waiting_messages_fail_when_their_node_stops() {
    let world = SimulatedNetwork::new(714, NetworkConditions::default());
    let (nodes, log) = cluster(&world, 3).await;
    let started = start(&nodes[0], "one", "hangs").await;
    let node = nodes.iter().find(|node| *node.id() != started.holder.node).unwrap();
    send_panic(node, "one").await;
    until("nobody answers", || node.names().lookup(&name("one")).is_none()).await;
    let waits = start_call(node, "one", 1, 1000 * WITHIN).await;
    node.stop().await;
    let result = tokio::time::timeout(Duration::from_secs(1), waits).await.unwrap().unwrap();
    let answered = matches!(&result, Err(NameFailure::Call(PublicCallError::NoPartition(reason))) if reason.contains("left"));
    assert!(answered && arrived(&log).is_empty(), "{result:?}");
}
