//! Replies that children and plain workers keep for later.

use std::cell::RefCell;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{CallError, CallOptions, ReplyTo};

use crate::{SECOND, assert_fails};

thread_local! {
    /// Outside of the actors, as in a task that outlives them.
    static KEPT: RefCell<Vec<ReplyTo<u32>>> = RefCell::default();
}

#[derive(Default)]
struct Desk;

#[derive(Serialize, Deserialize)]
enum Ask {
    Wait,
    Release,
    SendFirst,
    KeepAndReject,
    KeepAndDrop,
    WrongType,
    KeepNothing,
    Panic,
}

impl Message for Ask {
    type Reply = u32;
}

#[derive(Serialize, Deserialize)]
struct LongPoll;

impl Message for LongPoll {
    type Reply = u32;
    const IDEMPOTENT: bool = true;
}

impl Worker for Desk {
    const KIND: &'static str = "desk";
}

impl Child for Desk {
    const KIND: &'static str = "desk";
    type Args = ();

    async fn start((): (), _: &mut ChildContext<Self>) -> Result<Self> {
        Ok(Self)
    }
}

macro_rules! handlers {
    ($handles:ident, $handle:ident, $context:ident) => {
        impl $handles<Ask> for Desk {
            async fn $handle(&mut self, ask: Ask, cx: &mut $context<Self>) -> Result<u32> {
                match ask {
                    Ask::Wait => cx.reply_later(keep),
                    Ask::Release => Ok(KEPT.take().into_iter().map(|reply| u32::from(reply.send(7))).sum()),
                    Ask::SendFirst => cx.reply_later(|reply| assert!(reply.send(3))),
                    Ask::KeepAndReject => cx.keep_reply().map(keep).and(Err(Error::rejected("closed"))),
                    Ask::KeepAndDrop => cx.reply_later(drop),
                    Ask::WrongType => cx.keep_reply::<String>().map(|_| 0),
                    Ask::KeepNothing => Err(Error::ReplyLater),
                    Ask::Panic => panic!("as asked"),
                }
            }
        }

        impl $handles<LongPoll> for Desk {
            async fn $handle(&mut self, _: LongPoll, cx: &mut $context<Self>) -> Result<u32> {
                cx.reply_later(keep)
            }
        }
    };
}
handlers!(Handle, handle, Context);
handlers!(Receive, receive, ChildContext);

fn keep(reply: ReplyTo<u32>) {
    KEPT.with_borrow_mut(|kept| kept.push(reply));
}

async fn until_kept(count: usize) {
    let begun = Instant::now();
    while KEPT.with_borrow(Vec::len) < count {
        assert!(begun.elapsed() < 4 * SECOND, "{} replies are kept", KEPT.with_borrow(Vec::len));
        sleep(SECOND / 100).await;
    }
}

async fn take() -> ReplyTo<u32> {
    until_kept(1).await;
    KEPT.with_borrow_mut(Vec::pop).unwrap()
}

struct Setting {
    cluster: TestCluster,
    is_child: bool,
}

impl Setting {
    async fn start() -> Self {
        let setup = |node: tumen::Builder| {
            node.partitions(3)
                .worker::<Desk>(|w| w.handles::<Ask>().handles::<LongPoll>())
                .child::<Desk>(|c| c.receives::<Ask>().receives::<LongPoll>())
        };
        let cluster = TestCluster::new(3).seed(1).start(setup).await;
        cluster.node(0).start_singleton::<Desk>("desk", ()).await.unwrap();
        cluster.node(0).await_visible("desk").await.unwrap();
        Self { cluster, is_child: false }
    }

    fn host(&self) -> usize {
        if !self.is_child {
            return self.cluster.primary_of("desk");
        }
        let child = self.cluster.node(0).which_children("desk", 1).unwrap().remove(0);
        self.cluster.number_of(&child.stage.holder().unwrap().node.node)
    }

    /// Calls from the node at this distance from the host.
    fn ask(&self, distance: usize, message: impl Message<Reply = u32>) -> JoinHandle<Result<u32>> {
        let node = self.cluster.node((self.host() + distance) % 3);
        if self.is_child {
            tokio::spawn(async move { node.call_name("desk", message).await })
        } else {
            tokio::spawn(async move { node.call("desk", message).await })
        }
    }
}

async fn for_worker_and_child(test: impl AsyncFn(&Setting)) {
    let mut setting = Setting::start().await;
    test(&setting).await;
    setting.is_child = true;
    test(&setting).await;
    setting.cluster.assert_invariants();
}

#[tokio::test]
async fn a_later_message_answers_and_each_mistake_has_its_error() {
    for_worker_and_child(async |it| {
        let calls = [0, 1, 2].map(|distance| it.ask(distance, Ask::Wait));
        until_kept(3).await;
        let ask = async |message| it.ask(1, message).await.unwrap();
        assert_eq!(ask(Ask::Release).await.unwrap(), 3);
        for call in calls {
            assert_eq!(call.await.unwrap().unwrap(), 7);
        }
        assert_eq!(ask(Ask::SendFirst).await.unwrap(), 3);
        assert_fails(ask(Ask::KeepAndReject).await, "closed");
        assert!(!take().await.send(1));
        assert_fails(ask(Ask::KeepAndDrop).await, "dropped it");
        assert_fails(ask(Ask::WrongType).await, "String");
        assert_fails(ask(Ask::KeepNothing).await, "kept no reply");
        let call = it.ask(1, Ask::Wait);
        assert!(take().await.fail(Error::rejected("sold out")));
        assert_fails(call.await.unwrap(), "sold out");
    })
    .await;
}

#[tokio::test]
async fn the_end_of_the_instance_fails_the_call_at_once_and_an_idempotent_one_follows_a_move() {
    for_worker_and_child(async |it| {
        let begun = Instant::now();
        let call = it.ask(1, Ask::Wait);
        let reply = take().await;
        assert_fails(it.ask(1, Ask::Panic).await.unwrap(), "as asked");
        assert_fails(call.await.unwrap(), "may have been carried out");
        assert!(begun.elapsed() < SECOND && !reply.send(1));
        sleep(SECOND).await;

        let begun = Instant::now();
        let call = it.ask(1, Ask::Wait);
        let poll = it.ask(1, LongPoll);
        let previous = [take().await, take().await];
        it.cluster.stop(it.host()).await;
        assert_fails(call.await.unwrap(), "may have been carried out");
        assert!(begun.elapsed() < 3 * SECOND && previous.iter().all(ReplyTo::is_abandoned));
        assert!(take().await.send(9));
        assert_eq!(poll.await.unwrap().unwrap(), 9);
        it.cluster.restart_all().await;
    })
    .await;
}

#[tokio::test]
async fn the_holder_sees_that_nobody_waits() {
    for_worker_and_child(async |it| {
        let begun = Instant::now();
        let call = it.ask(0, Ask::Wait);
        let reply = take().await;
        assert!(!reply.is_abandoned());
        call.abort();
        reply.abandoned().await;
        let node = it.cluster.node((it.host() + 1) % 3);
        let cast = if it.is_child { node.cast_name("desk", Ask::Wait) } else { node.cast("desk", Ask::Wait) };
        cast.unwrap();
        take().await.abandoned().await;
        assert!(begun.elapsed() < SECOND);

        let call = it.ask(1, Ask::Wait);
        let reply = take().await;
        reply.abandoned().await;
        assert!(begun.elapsed() < 6 * SECOND && !reply.send(1));
        assert_fails(call.await.unwrap(), "deadline");
    })
    .await;
}

#[tokio::test]
async fn the_holder_sees_that_the_node_of_its_caller_has_ended() {
    let it = Setting::start().await;
    let _call = it.ask(1, Ask::Wait);
    let reply = take().await;
    it.cluster.kill((it.host() + 1) % 3).await;
    sleep(SECOND).await;
    assert!(reply.is_abandoned());
}

#[tokio::test]
async fn a_node_without_a_lease_sends_no_kept_reply() {
    let it = Setting::start().await;
    let host = it.host();
    let node = it.cluster.node(host);
    let options = CallOptions { within: 600 * SECOND, ..CallOptions::default() };
    let call = tokio::spawn(async move { node.call_with("desk", Ask::Wait, options).await });
    let reply = take().await;
    it.cluster.split(&[host]);
    sleep(15 * SECOND).await;
    assert!(!reply.send(1));
    assert_fails(call.await.unwrap(), "may have been carried out");
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn too_many_callers_are_rejected_until_some_have_given_up() {
    for_worker_and_child(async |it| {
        let calls: Vec<_> = (0..8192).map(|_| it.ask(0, Ask::Wait)).collect();
        until_kept(8192).await;
        let refused = it.ask(1, Ask::Wait).await.unwrap();
        assert!(matches!(refused, Err(Error::Call(CallError::Overloaded))), "{refused:?}");
        calls[0].abort();
        assert_eq!(it.ask(1, Ask::SendFirst).await.unwrap().unwrap(), 3);
        assert_eq!(it.ask(1, Ask::Release).await.unwrap().unwrap(), 8191);
    })
    .await;
}
