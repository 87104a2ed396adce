//! Runs one random script in three ways, which must give the same replies, errors, order of handlers and counters.
//!
//! `TUMEN_SEEDS` and `TUMEN_FIRST_SEED` select the scripts.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tumen::cluster::NodeName;
use tumen::partitions::PartitionId;
use tumen::prelude::*;
use tumen::supervision::ActorId;
use tumen::testing::{Injection, TestCluster};

use crate::SECOND;

const STEPS: usize = 120;
/// More than the 4,096 casts that can be queued for a child.
const FLOOD_LEN: u64 = 4200;
/// Forty such casts exceed the bytes that can be queued for one actor.
const LARGE_LEN: usize = 1 << 20;

thread_local! {
    /// What the handlers and the senders of this thread's run have seen, in order.
    static EVENTS: RefCell<Vec<String>> = RefCell::default();
}

fn record(event: String) {
    EVENTS.with_borrow_mut(|events| events.push(event));
}

/// Has the encoding of `T`, but isn't plain.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
struct Wrapped<T>(T);

/// Is plain if `T` is.
type Bare<T> = T;

trait Parameter<T> {
    fn wrap(value: T) -> Self;
    fn value(self) -> T;
}

impl<T> Parameter<T> for T {
    fn wrap(value: T) -> Self {
        value
    }

    fn value(self) -> T {
        self
    }
}

impl<T> Parameter<T> for Wrapped<T> {
    fn wrap(value: T) -> Self {
        Self(value)
    }

    fn value(self) -> T {
        self.0
    }
}

#[derive(Clone, Copy, Debug)]
enum Method {
    Add,
    Echo,
    Reject,
    Slow,
    SlowRejection,
    Idempotent,
    Panic,
}

const METHODS: [Method; 12] = {
    use Method::{Add, Echo, Idempotent, Panic, Reject, Slow, SlowRejection};
    [Add, Add, Add, Echo, Echo, Reject, Slow, Slow, SlowRejection, SlowRejection, Idempotent, Panic]
};

/// Defines one actor whose parameters have the type `$P<..>`, and the functions that send its messages.
macro_rules! actor {
    ($module:ident, $P:ident, $attribute:meta, $Context:ident, $Reference:ident) => {
        pub(super) mod $module {
            use super::super::*;

            #[derive(Default)]
            pub(crate) struct Actor(u64);

            #[$attribute]
            impl Actor {
                fn add(&mut self, number: $P<u64>) -> u64 {
                    let number: u64 = number.value();
                    self.0 += 1;
                    record(format!("{} add {number} as {}", stringify!($module), self.0));
                    self.0
                }

                fn echo(&mut self, text: $P<String>, bytes: $P<Option<Bytes>>) -> String {
                    let text: String = text.value();
                    let bytes: Option<Bytes> = bytes.value();
                    record(format!("{} echo {text} {:?}", stringify!($module), bytes.map(|it| it.len())));
                    text
                }

                fn reject(&mut self, bytes: $P<Vec<u8>>) -> Result<u64> {
                    let bytes: Vec<u8> = bytes.value();
                    Err(Error::rejected(format!("{bytes:?}")))
                }

                async fn slow(
                    &mut self,
                    cx: &mut $Context<Self>,
                    millis: $P<u64>,
                    text: $P<String>,
                ) -> Result<u64> {
                    let text: String = text.value();
                    record(format!("{} slow {text} on {}", stringify!($module), cx.node()));
                    sleep(Duration::from_millis(millis.value())).await;
                    if text.starts_with("reject") { Err(Error::rejected(text)) } else { Ok(self.0) }
                }

                #[idempotent]
                async fn idempotent(&mut self, millis: $P<u64>, text: $P<String>) -> String {
                    let text: String = text.value();
                    record(format!("{} idempotent {text}", stringify!($module)));
                    sleep(Duration::from_millis(millis.value())).await;
                    text
                }

                fn panic(&mut self, number: $P<u64>) {
                    let number: u64 = number.value();
                    // This skips the panic hook, which would fill the test's output.
                    std::panic::resume_unwind(Box::new(format!("on purpose {number}")));
                }
            }

            pub(crate) async fn call(actor: tumen::$Reference<Actor>, order: Order) -> Result<String> {
                let Order { method, number, millis, within } = order;
                let actor = actor.within(within);
                let text = |start: &str| Parameter::wrap(format!("{start} {number}"));
                let millis = Parameter::wrap(millis);
                Ok(match method {
                    Method::Add => actor.add(Parameter::wrap(number)).await?.to_string(),
                    Method::Echo => actor.echo(text("text"), Parameter::wrap(None)).await?,
                    Method::Reject => actor.reject(Parameter::wrap(vec![number as u8])).await?.to_string(),
                    Method::Slow => actor.slow(millis, text("accept")).await?.to_string(),
                    Method::SlowRejection => actor.slow(millis, text("reject")).await?.to_string(),
                    Method::Idempotent => actor.idempotent(millis, text("again")).await?,
                    Method::Panic => actor.panic(Parameter::wrap(number)).await.map(|()| String::new())?,
                })
            }

            pub(crate) fn cast(
                actor: &tumen::$Reference<Actor>,
                order: Order,
                large: Option<Bytes>,
            ) -> Result<()> {
                let Order { method, number, millis, .. } = order;
                let text = |start: &str| Parameter::wrap(format!("{start} {number}"));
                let millis = Parameter::wrap(millis);
                match method {
                    Method::Add => actor.cast().add(Parameter::wrap(number)),
                    Method::Echo => actor.cast().echo(text("text"), Parameter::wrap(large)),
                    Method::Reject => actor.cast().reject(Parameter::wrap(vec![number as u8])),
                    Method::Slow => actor.cast().slow(millis, text("accept")),
                    Method::SlowRejection => actor.cast().slow(millis, text("reject")),
                    Method::Idempotent => actor.cast().idempotent(millis, text("again")),
                    Method::Panic => actor.cast().panic(Parameter::wrap(number)),
                }
            }
        }
    };
}

/// Defines a child and a worker with the same methods, and runs the script against them.
macro_rules! version {
    ($module:ident, $P:ident) => {
        mod $module {
            use super::*;

            actor!(child, $P, tumen::child("tested-child"), ChildContext, ChildClient);
            actor!(worker, $P, tumen::worker("tested-worker"), Context, WorkerRef);

            pub(super) async fn run(seed: u64, uses_functions: bool) {
                let application = |node: tumen::Builder| {
                    node.partitions(1).register::<child::Actor>().register::<worker::Actor>()
                };
                let cluster = TestCluster::new(3).seed(seed).start(application).await;
                let node = cluster.node(0);
                let child = node.spawn_child::<child::Actor>("child", ()).await.unwrap();
                let worker = node.worker::<worker::Actor>("key");
                // While a test injects faults, each handler runs as a future of its own.
                let _injected =
                    (!uses_functions).then(|| cluster.inject(Injection::error().kind("no-such-kind")));

                let call = |is_child, order| -> CallFuture {
                    if is_child {
                        Box::pin(child::call(child.clone(), order))
                    } else {
                        Box::pin(worker::call(worker.clone(), order))
                    }
                };
                let cast = |is_child, order, large| {
                    if is_child {
                        child::cast(&child, order, large)
                    } else {
                        worker::cast(&worker, order, large)
                    }
                };
                run_script(&cluster, &call, &cast).await;
            }
        }
    };
}

version!(plain, Bare);
version!(wrapped, Wrapped);

#[derive(Clone, Copy)]
pub(crate) struct Order {
    method: Method,
    number: u64,
    /// Duration of a slow handler.
    millis: u64,
    within: Duration,
}

type CallFuture = futures_util::future::BoxFuture<'static, Result<String>>;
type Cast<'a> = &'a dyn Fn(bool, Order, Option<Bytes>) -> Result<()>;

async fn run_script(cluster: &TestCluster, call: &dyn Fn(bool, Order) -> CallFuture, cast: Cast<'_>) {
    let begun = Instant::now();
    let node = cluster.node(0);
    for is_child in [true, false] {
        move_actor(node.clone(), is_child, node.name().clone()).await;
    }

    let mut tasks = JoinSet::new();
    for step in 0..STEPS as u64 {
        let is_child = cluster.random(2) == 0;
        let order = Order {
            method: METHODS[cluster.random(METHODS.len())],
            number: step,
            millis: [1, 40, 700, 3000][cluster.random(4)],
            within: Duration::from_millis([20, 600, 5000, 30_000][cluster.random(4)]),
        };
        match cluster.random(40) {
            0..14 => {
                let call = call(is_child, order);
                // One caller in four gives up before its deadline.
                let patience = if cluster.random(4) == 0 { order.within / 2 } else { 2 * order.within };
                tasks.spawn(async move {
                    let result =
                        timeout(patience, call).await.map(|result| result.map_err(|error| describe(&error)));
                    record(format!("call {step} after {:?}: {result:?}", begun.elapsed()));
                });
            }
            14..22 => send_casts(cast, is_child, order, 1, None),
            22..25 => send_casts(cast, is_child, Order { method: Method::Add, ..order }, 50, None),
            25 => send_casts(cast, is_child, Order { method: Method::Add, ..order }, FLOOD_LEN, None),
            26 => {
                let large = Bytes::from(vec![200; LARGE_LEN]);
                send_casts(cast, is_child, Order { method: Method::Echo, ..order }, 40, Some(&large));
            }
            27..29 => drop(tasks.spawn(restart_actor(node.clone(), is_child))),
            29..33 => {
                // The actors spend most of the time on the sender's node.
                let to = cluster.node([0, 0, 0, 1][cluster.random(4)]).name().clone();
                tasks.spawn(move_actor(node.clone(), is_child, to));
            }
            33 => {
                cluster.split(&[0]);
                sleep(SECOND * [1, 15][cluster.random(2)]).await;
                cluster.heal();
            }
            _ => sleep(Duration::from_millis([0, 5, 300, 4000][cluster.random(4)])).await,
        }
    }

    tasks.join_all().await;
    sleep(60 * SECOND).await;
    record_counters(cluster);
}

fn send_casts(cast: Cast<'_>, is_child: bool, order: Order, count: u64, large: Option<&Bytes>) {
    for index in 0..count {
        let number = order.number * FLOOD_LEN + index;
        if let Err(error) = cast(is_child, Order { number, ..order }, large.cloned()) {
            record(format!("cast {number}: {}", describe(&error)));
        }
    }
}

async fn move_actor(node: Node, is_child: bool, to: NodeName) {
    let result = if is_child {
        node.admin().move_child_to("child", &to).await
    } else {
        node.admin().move_primary_to(PartitionId::user(0), &to).await
    };
    record(format!("move to {to}: {:?}", result.map_err(|error| error.code())));
}

async fn restart_actor(node: Node, is_child: bool) {
    let actor =
        if is_child { ActorId::child("child") } else { ActorId::worker("tested-worker", "partition-0") };
    let result = node.admin().restart_actor(actor).await;
    record(format!("restart: {:?}", result.map_err(|error| error.code())));
}

fn describe(error: &Error) -> String {
    format!("{} (changed: {:?}) {error}", error.code(), error.changed())
}

fn record_counters(cluster: &TestCluster) {
    for number in 0..3 {
        let node = cluster.node(number);
        let runtime = node.runtime();
        let actor_tracker = runtime.lease_guard().actor_tracker();
        record(format!("events on {number}: {:?}", actor_tracker.counts()));
        record(format!("methods on {number}: {:?}", actor_tracker.usage().totals()));
        record(format!("requests on {number}: {:?}", runtime.worker_table().request_counters().counts()));
        record(format!("durations on {number}: {:?}", Vec::from_iter(runtime.router().durations().read())));
        record(format!("queued on {number}: {}", actor_tracker.queue_budget().used()));
        record(format!("sent by {number}: {:?}", cluster.sent_by(number)));
    }
}

/// Runs a script on a thread of its own, because the counters keep part of their state in the thread.
fn events_of<F: Future<Output = ()>>(run: impl FnOnce() -> F + Send + 'static) -> Vec<String> {
    let thread = std::thread::spawn(|| {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(Box::pin(run()));
        EVENTS.take()
    });
    thread.join().unwrap()
}

#[track_caller]
fn assert_same(seed: u64, expected: &[String], events: &[String]) {
    for (index, (expected, event)) in expected.iter().zip(events).enumerate() {
        assert_eq!(expected, event, "event {index} of seed {seed}");
    }
    assert_eq!(expected.len(), events.len(), "seed {seed}");
}

#[test]
#[ignore = "slow: .ci/run simulated runs it"]
fn plain_values_and_functions_change_nothing_that_a_program_can_observe() {
    let mut all = Vec::new();
    for seed in tumen_harness::storm_seeds(1, 50).flat_map(|seed| [2 * seed, 2 * seed + 1]) {
        let plain = events_of(move || plain::run(seed, true));
        assert_same(seed, &plain, &events_of(move || wrapped::run(seed, true)));

        // The injector that turns functions off also changes the timing of the nodes' own actors, and so their traffic.
        let without_traffic = |events: &[String]| {
            Vec::from_iter(events.iter().filter(|event| !event.starts_with("sent by")).cloned())
        };
        let futures = events_of(move || wrapped::run(seed, false));
        assert_same(seed, &without_traffic(&plain), &without_traffic(&futures));

        all.extend(plain);
    }

    for reached in ["timeout", "rejected", "panicked", "overloaded", "Elapsed", "on node-2", "restart: Ok"] {
        assert!(all.iter().any(|event| event.contains(reached)), "no script has reached {reached:?}");
    }
}
