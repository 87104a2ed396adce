//! One receiver for each way that casts take. Each records the notes whose handlers begin, and then does what the note says.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, advance, sleep};
use tumen::CallOptions;
use tumen::cluster::NodeName;
use tumen::names::FencingToken;
use tumen::prelude::*;
use tumen::supervision::Supervision;
use tumen::testing::TestCluster;

use crate::http_client::HttpClient;

pub(super) const PARTITIONS: u32 = 4;
/// Name of the child.
pub(super) const CHILD: &str = "child";
/// Number of casts that a lost node may cost a kind that streams.
pub(super) const RUN_LEN_MAX: usize = 1024;
pub(super) const MILLI: Duration = Duration::from_millis(1);
/// Frequent panics must not make the pauses grow.
const SUPERVISION: Supervision = Supervision::new().pauses(MILLI, Duration::from_millis(20));

thread_local! {
    /// The notes whose handlers have begun, in that order, by receiver and sender.
    static BEGUN: RefCell<BTreeMap<(Target, usize), Vec<Begun>>> = RefCell::default();
    /// Number of further casts that [`Act::Feed`] may send.
    pub(super) static FUEL: Cell<usize> = const { Cell::new(0) };
    /// Number of timers that have fired.
    pub(super) static TICKS: Cell<usize> = const { Cell::new(0) };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Plain,
    Streaming,
    /// A plain worker that also has an idempotent message.
    Mixed,
    Ledger,
    Child,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Note {
    pub(super) sender: usize,
    pub(super) number: usize,
    pub(super) act: Act,
    /// Only for [`Target::Mixed`].
    pub(super) is_idempotent: bool,
    pub(super) padding: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Act {
    #[default]
    Return,
    Wait(Duration),
    /// Takes this time without yielding.
    Block(Duration),
    Reject,
    Panic,
    /// Replies 5 ms after the handler has returned.
    KeepReply,
    /// Blocks briefly, and casts the same to itself while there is [`FUEL`].
    Feed,
    SetTimer,
    /// Only for the child.
    Stop,
    /// Only for the child.
    Fail,
}

#[derive(Clone, Debug)]
pub(super) struct Begun {
    pub(super) number: usize,
    pub(super) node: NodeName,
    pub(super) instance: FencingToken,
    pub(super) at: Instant,
}

messages! {
    ToPlain(Note) -> ();
    ToStreaming(Note) -> ();
    ToMixed(Note) -> ();
    ToLedger(Note) -> ();
    ToChild(Note) -> ();
    TakeEntries -> Vec<(usize, usize)>;
    Tick -> ();
}

#[derive(Serialize, Deserialize)]
struct Repeatable(Note);

impl Message for Repeatable {
    type Reply = ();
    const IDEMPOTENT: bool = true;
}

pub(super) async fn start(seed: u64) -> TestCluster {
    BEGUN.take();
    let setup = |node: tumen::Builder| {
        node.partitions(PARTITIONS)
            .worker::<Plain>(|w| w.handles::<ToPlain>())
            .worker::<Streaming>(|w| w.handles::<ToStreaming>())
            .worker::<Mixed>(|w| w.handles::<ToMixed>().handles::<Repeatable>())
            .replicated::<Ledger>(|w| w.handles::<ToLedger>().handles::<TakeEntries>())
            .child::<Listener>(|c| c.receives::<ToChild>())
    };
    let cluster = TestCluster::new(3).seed(seed).start(setup).await;

    cluster.node(0).start_child::<Listener>(CHILD, ()).await.unwrap();
    for number in 0..3 {
        cluster.node(number).await_visible(CHILD).await.unwrap();
    }
    cluster
}

/// Returns the notes of one sender whose handlers have begun, and forgets them.
pub(super) fn take_begun(target: Target, sender: usize) -> Vec<Begun> {
    BEGUN.with_borrow_mut(|begun| begun.remove(&(target, sender))).unwrap_or_default()
}

pub(super) fn count_begun(target: Target, sender: usize) -> usize {
    BEGUN.with_borrow(|begun| begun.get(&(target, sender)).map_or(0, Vec::len))
}

/// Returns the senders and numbers that the ledger of a key has applied, and empties it.
pub(super) async fn take_entries(node: &Node, key: &str) -> Vec<(usize, usize)> {
    node.call(key, TakeEntries).await.unwrap()
}

/// Returns a key of a partition.
pub(super) fn key_of(node: &Node, partition: u32) -> String {
    let mut keys = (0..1000).map(|nth| format!("key {nth}"));
    keys.find(|key| node.locate(key).unwrap().id().index == partition).unwrap()
}

/// Returns the number of the child's node.
pub(super) async fn host_of_child(cluster: &TestCluster) -> usize {
    let holder = || {
        let child = cluster.any_node().which_children(CHILD, 1).unwrap_or_default().pop()?;
        Some(child.stage.holder()?.node.node.clone())
    };
    until("the child runs", || holder().is_some()).await;
    cluster.number_of(&holder().unwrap())
}

pub(super) async fn until(what: &str, is_done: impl Fn() -> bool) {
    let begun = Instant::now();
    while !is_done() {
        assert!(begun.elapsed() < 60_000 * MILLI, "never true: {what}");
        sleep(5 * MILLI).await;
    }
}

/// The metrics of a node at one time.
pub(super) struct Metrics(String);

impl Metrics {
    pub(super) async fn read(client: &HttpClient) -> Self {
        let (status, page) = client.send("GET /metrics", "").await;
        assert_eq!(status, 200, "{page}");
        Self(page.lines().filter(|line| line.starts_with("tumen_actor_")).collect::<Vec<_>>().join("\n"))
    }

    /// Returns the number of dropped casts with a reason that contains this text.
    pub(super) fn dropped(&self, target: Target, reason: &str) -> usize {
        self.sum("tumen_actor_dropped_casts_total{", target, reason)
    }

    /// Returns the number of dropped casts that may not have reached a handler.
    pub(super) fn lost(&self, target: Target) -> usize {
        self.dropped(target, "") - self.dropped(target, "rejected") - self.dropped(target, "handler_failed")
    }

    pub(super) fn waiting(&self, target: Target) -> usize {
        self.sum("tumen_actor_mailbox_messages{", target, "")
    }

    fn sum(&self, name: &str, target: Target, part: &str) -> usize {
        let kind = format!("kind=\"{}\"", target.kind());
        let lines =
            self.0.lines().filter(|it| it.starts_with(name) && it.contains(&kind) && it.contains(part));
        lines.map(|line| line.rsplit_once(' ').unwrap().1.parse::<usize>().unwrap()).sum()
    }
}

impl Target {
    pub(super) const ALL: [Self; 5] = [Self::Plain, Self::Streaming, Self::Mixed, Self::Ledger, Self::Child];

    pub(super) const fn kind(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Streaming => "streaming",
            Self::Mixed => "mixed",
            Self::Ledger => "ledger",
            Self::Child => "listener",
        }
    }

    /// The child ignores the key.
    pub(super) fn cast(self, node: &Node, key: &str, note: Note) -> Result<()> {
        match self {
            Self::Plain => node.cast(key, ToPlain(note)),
            Self::Streaming => node.cast(key, ToStreaming(note)),
            Self::Mixed if note.is_idempotent => node.cast(key, Repeatable(note)),
            Self::Mixed => node.cast(key, ToMixed(note)),
            Self::Ledger => node.cast(key, ToLedger(note)),
            Self::Child => node.cast_name(CHILD, ToChild(note)),
        }
    }

    pub(super) async fn call(self, node: &Node, key: &str, note: Note, within: Duration) -> Result<()> {
        let options = CallOptions { within, ..CallOptions::default() };
        match self {
            Self::Plain => node.call_with(key, ToPlain(note), options).await,
            Self::Streaming => node.call_with(key, ToStreaming(note), options).await,
            Self::Mixed => node.call_with(key, ToMixed(note), options).await,
            Self::Ledger => node.call_with(key, ToLedger(note), options).await,
            Self::Child => node.child::<Listener>(CHILD).with_options(options).call(ToChild(note)).await,
        }
    }
}

fn record(target: Target, note: &Note, node: &NodeName, instance: FencingToken) {
    let begun = Begun { number: note.number, node: node.clone(), instance, at: Instant::now() };
    BEGUN.with_borrow_mut(|all| all.entry((target, note.sender)).or_default().push(begun));
}

/// Does the acts that need no context.
async fn perform(act: Act) -> Result<()> {
    match act {
        Act::Wait(time) => sleep(time).await,
        Act::Block(time) => block(time),
        Act::Reject => return Err(Error::rejected("as asked")),
        // Unlike `panic!`, this prints nothing.
        Act::Panic => std::panic::resume_unwind(Box::new("as asked")),
        Act::Return | Act::KeepReply | Act::Feed | Act::SetTimer | Act::Stop | Act::Fail => {}
    }
    Ok(())
}

/// `advance` moves the clock in its first poll.
fn block(time: Duration) {
    advance(time).now_or_never();
}

fn feed(target: Target, node: &Node, note: Note) -> Result<()> {
    block(MILLI / 20);
    let Some(fuel) = FUEL.get().checked_sub(1) else { return Ok(()) };
    FUEL.set(fuel);
    target.cast(node, &key_of(node, 0), note)
}

fn reply_soon(reply: tumen::ReplyTo<()>) {
    tokio::spawn(async move {
        sleep(5 * MILLI).await;
        reply.send(())
    });
}

/// The body of the handlers of receivers without replicated state.
macro_rules! handle {
    ($target:expr, $note:ident, $cx:ident) => {{
        record($target, &$note, $cx.node(), $cx.fencing_token());
        match $note.act {
            Act::KeepReply => $cx.reply_later(reply_soon),
            Act::Feed => feed($target, $cx.node_handle(), $note),
            Act::SetTimer => $cx.every("tick", 10 * MILLI, Tick),
            act => perform(act).await,
        }
    }};
}

macro_rules! plain_worker {
    ($name:ident, streams: $streams:literal, $($message:ident),*) => {
        #[derive(Default)]
        struct $name;

        impl Worker for $name {
            const KIND: &'static str = Target::$name.kind();
            const SUPERVISION: Supervision = SUPERVISION;
            const STREAM_CASTS: bool = $streams;
        }

        $(impl Handle<$message> for $name {
            async fn handle(&mut self, $message(note): $message, cx: &mut Context<Self>) -> Result<()> {
                handle!(Target::$name, note, cx)
            }
        })*

        impl Handle<Tick> for $name {
            async fn handle(&mut self, _: Tick, _: &mut Context<Self>) -> Result<()> {
                TICKS.set(TICKS.get() + 1);
                Ok(())
            }
        }
    };
}

plain_worker!(Plain, streams: false, ToPlain);
plain_worker!(Streaming, streams: true, ToStreaming);
plain_worker!(Mixed, streams: false, ToMixed, Repeatable);

/// A handler may run again after a failover, so only these entries show what counts.
#[derive(Default, Serialize, Deserialize)]
struct Ledger(Vec<(usize, usize)>);

impl Worker for Ledger {
    const KIND: &'static str = Target::Ledger.kind();
    const SUPERVISION: Supervision = SUPERVISION;
}

impl Replicated for Ledger {
    /// `None` empties the ledger.
    type Change = Option<(usize, usize)>;

    fn apply(&mut self, change: Self::Change) {
        match change {
            Some(entry) => self.0.push(entry),
            None => self.0.clear(),
        }
    }
}

impl Handle<ToLedger> for Ledger {
    async fn handle(&mut self, ToLedger(note): ToLedger, cx: &mut Context<Self>) -> Result<()> {
        record(Target::Ledger, &note, cx.node(), cx.fencing_token());
        cx.commit(self, Some((note.sender, note.number)))?;
        perform(note.act).await
    }
}

impl Handle<TakeEntries> for Ledger {
    async fn handle(&mut self, _: TakeEntries, cx: &mut Context<Self>) -> Result<Vec<(usize, usize)>> {
        let entries = self.0.clone();
        cx.commit(self, None)?;
        Ok(entries)
    }
}

struct Listener;

impl Child for Listener {
    const KIND: &'static str = Target::Child.kind();
    const SUPERVISION: Supervision = SUPERVISION;
    type Args = ();

    async fn start((): (), _: &mut ChildContext<Self>) -> Result<Self> {
        Ok(Self)
    }
}

impl Receive<ToChild> for Listener {
    async fn receive(&mut self, ToChild(note): ToChild, cx: &mut ChildContext<Self>) -> Result<()> {
        match note.act {
            Act::Stop => cx.stop(),
            Act::Fail => cx.fail("as asked"),
            _ => {}
        }
        handle!(Target::Child, note, cx)
    }
}

impl Receive<Tick> for Listener {
    async fn receive(&mut self, _: Tick, _: &mut ChildContext<Self>) -> Result<()> {
        TICKS.set(TICKS.get() + 1);
        Ok(())
    }
}
