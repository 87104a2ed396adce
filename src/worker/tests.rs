//! Tests of workers without a cluster. They start and call workers as the runtime does.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tumen_actors::calls::worker::KindsError;
use tumen_core::encoding::Encoding;
use tumen_core::partitions::request::{BODY_LEN_MAX, CallError, MessageId};

use super::testing::{TestWorker, start_host};
use super::{Context, Handle, Merge, Replicated, Worker, WorkerHandlers, replicated_kind, worker_kind};
use crate::error::WorkerError;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::node::Application;

#[derive(Serialize, Deserialize)]
struct Add(u32);

impl Message for Add {
    type Reply = u32;
}

#[derive(Serialize, Deserialize)]
struct Where;

impl Message for Where {
    type Reply = (String, String, u64);
    const IDEMPOTENT: bool = true;

    fn name() -> &'static str {
        "where"
    }
}

/// Requests a reply with this number of bytes.
#[derive(Serialize, Deserialize)]
struct Fill(usize);

impl Message for Fill {
    type Reply = String;
}

#[derive(Default)]
struct Counter {
    total: u32,
    stopped: Arc<AtomicU32>,
}

impl Worker for Counter {
    const KIND: &'static str = "counter";

    async fn on_stop(&mut self, cx: &mut Context<Self>) {
        assert_eq!(cx.partition_name(), "partition-3");
        self.stopped.store(self.total, Ordering::SeqCst);
    }
}

impl Handle<Add> for Counter {
    async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> Result<u32> {
        tokio::task::yield_now().await;
        self.total = self.total.checked_add(n).ok_or_else(|| Error::rejected("full"))?;
        Ok(self.total)
    }
}

impl Handle<Where> for Counter {
    async fn handle(&mut self, _: Where, cx: &mut Context<Self>) -> Result<(String, String, u64)> {
        assert_eq!(cx.partition(), cx.fence().partition);
        Ok((cx.partition_name().to_owned(), cx.node().to_string(), cx.epoch().0))
    }
}

impl Handle<Fill> for Counter {
    async fn handle(&mut self, Fill(len): Fill, _: &mut Context<Self>) -> Result<String> {
        self.total += 1;
        Ok("x".repeat(len))
    }
}

fn all(handlers: WorkerHandlers<Counter>) -> WorkerHandlers<Counter> {
    handlers.handles::<Add>().handles::<Where>().handles::<Fill>()
}

async fn counter() -> TestWorker {
    TestWorker::start(worker_kind(
        &mut Application::without_node(),
        |_| async { Ok(Counter::default()) },
        all,
    ))
    .await
}

#[tokio::test]
async fn typed_calls_reach_their_handlers() {
    let mut counter = counter().await;
    assert_eq!(counter.call(&Add(2)).await, Ok(2));
    assert_eq!(counter.call(&Add(3)).await, Ok(5));
    assert_eq!(counter.call(&Where).await, Ok(("partition-3".into(), "node-1".into(), 7)));
    assert_eq!(counter.call(&Add(u32::MAX)).await, Err(CallError::Rejected("full".into())));
    assert_eq!(counter.call(&Add(1)).await, Ok(6), "what was refused changed nothing");
}

#[tokio::test]
async fn bad_bytes_are_rejected_with_the_messages_name() {
    let mut counter = counter().await;
    let add = MessageId::of(Add::name());
    for bad in [&b""[..], b"\x01", b"\x01\0\0\0\0"] {
        let Err(CallError::Rejected(reason)) = counter.send(add, Bytes::from_static(bad)).await else {
            panic!()
        };
        assert!(reason.text.contains(Add::name()), "{reason}");
    }
    let unknown = counter.send(MessageId::of("unknown"), Bytes::new()).await;
    assert!(
        matches!(unknown, Err(CallError::Rejected(reason)) if reason.text.starts_with("counter does not handle"))
    );
    assert_eq!(counter.call(&Add(1)).await, Ok(1));
}

#[tokio::test]
async fn a_reply_that_is_too_long_is_no_rejection() {
    let mut counter = counter().await;
    // The encoding of a long text begins with its type and its length.
    let fits = BODY_LEN_MAX - 5;
    assert_eq!(counter.call(&Fill(fits)).await.map(|text| text.len()), Ok(fits));
    let failure = counter.call(&Fill(fits + 1)).await.unwrap_err();
    assert!(failure.maybe_changed(), "{failure}");
    assert_eq!(counter.call(&Add(0)).await, Ok(2), "both were carried out");
}

#[tokio::test]
async fn a_worker_is_told_that_it_stops() {
    let stopped = Arc::new(AtomicU32::new(0));
    let shown = Arc::clone(&stopped);
    let start = move |_| {
        let stopped = Arc::clone(&shown);
        async move { Ok(Counter { total: 40, stopped }) }
    };
    let mut counter = TestWorker::start(worker_kind(&mut Application::without_node(), start, all)).await;
    assert_eq!(counter.call(&Add(2)).await, Ok(42));
    counter.stop().await;
    assert_eq!(stopped.load(Ordering::SeqCst), 42);
}

#[tokio::test]
async fn a_start_that_fails_says_why() {
    let start = |place: super::WorkerInfo| async move {
        Err::<Counter, _>(Error::rejected(format!("no room for {}", place.partition_name)))
    };
    let hosted = worker_kind(&mut Application::without_node(), start, all).unwrap();
    let reason = start_host(hosted).await.err().unwrap().to_string();
    assert!(reason.contains("no room for partition-3"), "{reason}");
}

#[test]
fn a_kind_is_listed_with_its_messages() {
    let kind =
        worker_kind(&mut Application::without_node(), |_| async { Ok(Counter::default()) }, |w| all(all(w)))
            .unwrap();
    assert_eq!(kind.name.as_str(), "counter");
    let mut names: Vec<_> = kind.messages.iter().map(|(_, name)| *name).collect();
    names.sort_unstable();
    // Each message is listed under each of its ids.
    names.dedup();
    let mut expected = [Add::name(), Fill::name(), "where"];
    expected.sort_unstable();
    assert_eq!(names, expected);
    assert!(kind.messages.is_sorted());
}

#[derive(Serialize, Deserialize)]
struct Elsewhere;

impl Message for Elsewhere {
    type Reply = ();

    fn name() -> &'static str {
        "where"
    }
}

impl Handle<Elsewhere> for Counter {
    async fn handle(&mut self, _: Elsewhere, _: &mut Context<Self>) -> Result<()> {
        Ok(())
    }
}

#[derive(Default)]
struct Nameless;

impl Worker for Nameless {
    const KIND: &'static str = "no name";
}

#[test]
fn a_worker_that_cannot_be_hosted_is_rejected_with_the_reason() {
    let rejected = worker_kind(
        &mut Application::without_node(),
        |_| async { Ok(Counter::default()) },
        |w| all(w).handles::<Elsewhere>(),
    );
    let Err(WorkerError::Message { kind: "counter", name: "where", first, second }) = rejected else {
        panic!()
    };
    assert!(first.ends_with("::Where") ^ second.ends_with("::Where"), "{first} {second}");
    let rejected =
        worker_kind(&mut Application::without_node(), |_| async { Ok(Nameless) }, |w| w).unwrap_err();
    assert!(rejected.to_string().contains("Nameless has an invalid KIND"), "{rejected}");
}

/// A set that only grows.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Seen(std::collections::BTreeSet<u32>);

impl Worker for Seen {
    const KIND: &'static str = "seen";
}

impl Replicated for Seen {
    type Change = u32;

    fn apply(&mut self, n: u32) {
        self.0.insert(n);
    }
}

impl Merge for Seen {
    fn merge(&self, other: Self) -> Vec<u32> {
        assert!(!other.0.contains(&13), "thirteen");
        other.0.difference(&self.0).copied().collect()
    }
}

impl Handle<Add> for Seen {
    async fn handle(&mut self, Add(n): Add, cx: &mut Context<Self>) -> Result<u32> {
        cx.commit(self, n)?;
        Ok(self.0.len() as u32)
    }
}

fn encoded_state(seen: impl IntoIterator<Item = u32>) -> Bytes {
    Seen(seen.into_iter().collect()).snapshot().unwrap()
}

#[tokio::test]
async fn a_worker_that_merges_says_what_is_missing_and_takes_it() {
    let hosted =
        replicated_kind::<Seen>(&mut Application::without_node(), |w| w.handles::<Add>().merges()).unwrap();
    assert!(hosted.can_merge);
    let mut host = start_host(hosted).await.unwrap();
    let add =
        |n| (MessageId::of(Add::name()), crate::message::encode(&Add(n), Encoding::Positional).unwrap());
    let (message, body) = add(1);
    host.handle(message, body).await.unwrap();

    let changes = host.changes_to_merge(&encoded_state([1, 2, 3])).unwrap();
    assert_eq!(changes.len(), 2, "one was there");
    assert!(
        !host.change_buffer().unwrap().take().is_empty(),
        "what the handler did; planning changes nothing"
    );
    assert!(host.change_buffer().unwrap().take().is_empty());

    for change in changes {
        host.apply_change(change).unwrap();
    }
    assert_eq!(host.change_buffer().unwrap().take().as_slice().len(), 2);
    assert_eq!(host.changes_to_merge(&encoded_state([3, 2])).unwrap(), Vec::<Bytes>::new());

    let unreadable = host.changes_to_merge(b"no set").unwrap_err().to_string();
    assert!(unreadable.starts_with("the other state cannot be read"), "{unreadable}");
    assert!(host.apply_change(Bytes::from_static(b"\xff")).is_err());
    assert!(host.change_buffer().unwrap().take().is_empty());

    let (message, body) = add(4);
    let count: u32 = tumen_actors::codec::decode_body(&host.handle(message, body).await.unwrap()).unwrap();
    assert_eq!(count, 4);
}

#[tokio::test]
async fn a_worker_that_does_not_merge_says_so() {
    let hosted = replicated_kind::<Seen>(&mut Application::without_node(), |w| w.handles::<Add>()).unwrap();
    assert!(!hosted.can_merge);
    let mut host = start_host(hosted).await.unwrap();
    let add =
        |n| (MessageId::of(Add::name()), crate::message::encode(&Add(n), Encoding::Positional).unwrap());
    let (message, body) = add(1);
    host.handle(message, body).await.unwrap();
    assert_eq!(host.changes_to_merge(&encoded_state([2])).unwrap_err().to_string(), "seen does not merge");

    let kinds = |hosted: Vec<_>| tumen_actors::calls::Kinds::new(hosted).unwrap();
    let stateless = || {
        worker_kind(&mut Application::without_node(), |_| async { Ok(Counter::default()) }, |w| w).unwrap()
    };
    let unmergeable =
        kinds(vec![stateless(), replicated_kind::<Seen>(&mut Application::without_node(), |w| w).unwrap()]);
    assert_eq!(unmergeable.unmergeable().map(|kind| kind.as_str()).collect::<Vec<_>>(), ["seen"]);
    let mergeable = kinds(vec![
        stateless(),
        replicated_kind::<Seen>(&mut Application::without_node(), |w| w.merges()).unwrap(),
    ]);
    assert_eq!(mergeable.unmergeable().count(), 0);
}

#[test]
fn only_what_keeps_copies_can_merge_and_its_message_is_nobody_elses() {
    let rejected = worker_kind(
        &mut Application::without_node(),
        |_| async { Ok(Seen::default()) },
        |w: WorkerHandlers<Seen>| w.merges(),
    )
    .unwrap_err();
    assert_eq!(rejected, WorkerError::Merges { kind: "seen" });
    assert!(rejected.to_string().contains("Builder::replicated"), "{rejected}");

    #[derive(Serialize, Deserialize)]
    struct Forged;
    impl Message for Forged {
        type Reply = ();
        fn name() -> &'static str {
            tumen_actors::calls::merging::NAME
        }
    }
    impl Handle<Forged> for Counter {
        async fn handle(&mut self, _: Forged, _: &mut Context<Self>) -> Result<()> {
            Ok(())
        }
    }
    let forged = worker_kind(
        &mut Application::without_node(),
        |_| async { Ok(Counter::default()) },
        |w| w.handles::<Forged>(),
    )
    .unwrap();
    let rejected = tumen_actors::calls::Kinds::new(vec![forged]).unwrap_err();
    assert!(matches!(rejected, KindsError::Reserved { .. }), "{rejected}");
}
