//! The actors and steps that the quick and the slow tests of tasks share.

#![allow(dead_code, reason = "each of the two programs uses a part")]

use std::cell::RefCell;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};
use tumen::cluster::NodeName;
use tumen::prelude::*;
use tumen::supervision::ActorId;
use tumen::tasks::Handles;
use tumen::testing::TestCluster;
use tumen::{Builder, CallError, Myself};

use crate::{SECOND, assert_fails};

pub(crate) const TICK: Duration = Duration::from_millis(100);
pub(crate) const KEY: &str = "one";

/// What the actors and their tasks did.
#[derive(Default)]
pub(crate) struct Outside {
    /// The node of each instance.
    pub(crate) starts: Vec<NodeName>,
    /// The task that each start spawns.
    pub(crate) at_start: Option<Job>,
    /// The number of the task that took each step.
    pub(crate) steps: Vec<usize>,
    pub(crate) spawned: usize,
    pub(crate) notes: Vec<usize>,
    /// A call to each instance that is not sent yet.
    pub(crate) late_calls: Vec<BoxFuture<'static, Result<()>>>,
}

thread_local! {
    pub(crate) static OUTSIDE: RefCell<Outside> = RefCell::default();
}

pub(crate) fn outside<T>(act: impl FnOnce(&mut Outside) -> T) -> T {
    OUTSIDE.with_borrow_mut(act)
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Job {
    /// Takes steps until it is asked to finish, and then sends two notes.
    Loop,
    Deaf,
    Fail,
    Panic,
    Flood,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Order {
    Nothing,
    Spawn(Job),
    SpawnAndFail(Job),
    SpawnTooMany,
    Cancel,
    CallItself,
    Note(usize),
    Ballast(String),
}

impl Message for Order {
    type Reply = ();
}

pub(crate) async fn work<A: Handles<Order, R>, R>(job: Job, owner: Myself<A>) -> Result<()> {
    outside(|it| it.spawned += 1);
    let number = outside(|it| it.spawned);
    match job {
        Job::Loop | Job::Deaf => {
            while matches!(job, Job::Deaf) || !owner.is_stopping() {
                outside(|it| it.steps.push(number));
                sleep(TICK).await;
            }
            owner.call(Order::Note(1)).await?;
            owner.cast_message(Order::Note(2))
        }
        Job::Fail => owner.cast_message(Order::Note(0)).and(Err(Error::rejected("the source is gone"))),
        Job::Panic => panic!("as ordered"),
        Job::Flood => {
            (0..4096).try_for_each(|note| owner.cast_message(Order::Note(note)))?;
            assert!(matches!(owner.cast_message(Order::Nothing), Err(Error::Call(CallError::Overloaded))));
            owner.call(Order::Note(4096)).await?;
            let is_accepted = |_: &u8| owner.cast_message(Order::Ballast("x".repeat(4 << 20))).is_ok();
            assert_eq!((0..20).take_while(is_accepted).count(), 8);
            Ok(())
        }
    }
}

macro_rules! start {
    ($cx:ident) => {{
        outside(|it| it.starts.push($cx.node().clone()));
        outside(|it| it.late_calls.push($cx.myself().call(Order::Note(99)).boxed()));
        outside(|it| it.at_start).map_or(Ok(()), |job| $cx.spawn("first", work(job, $cx.myself())))
    }};
}

macro_rules! obeys {
    ($actor:ident, $handles:ident, $handle:ident, $context:ident) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $actor;

        impl $handles<Order> for $actor {
            async fn $handle(&mut self, order: Order, cx: &mut $context<Self>) -> Result<()> {
                match order {
                    Order::Nothing | Order::Ballast(_) => {}
                    Order::Spawn(job) => cx.spawn("job", work(job, cx.myself()))?,
                    Order::SpawnAndFail(job) => {
                        cx.spawn("job", work(job, cx.myself()))?;
                        sleep(TICK).await;
                        return Err(Error::rejected("as ordered"));
                    }
                    Order::SpawnTooMany => {
                        (0..1025)
                            .try_for_each(|name| cx.spawn(&name.to_string(), work(Job::Loop, cx.myself())))?;
                    }
                    Order::Cancel => assert!(cx.cancel_task("job") && !cx.has_task("job")),
                    Order::CallItself => cx.myself().call(Order::Nothing).await?,
                    Order::Note(note) => outside(|it| it.notes.push(note)),
                }
                Ok(())
            }
        }
    };
}

obeys!(Reader, Handle, handle, Context);
obeys!(Importer, Receive, receive, ChildContext);
obeys!(Download, EntityHandler, handle, EntityContext);

impl Worker for Reader {
    const KIND: &'static str = "reader";

    async fn on_start(&mut self, cx: &mut Context<Self>) -> Result<()> {
        start!(cx)
    }
}

impl Replicated for Reader {
    type Change = ();

    fn apply(&mut self, (): ()) {}
}

impl Child for Importer {
    const KIND: &'static str = "importer";
    type Args = ();

    async fn start((): (), cx: &mut ChildContext<Self>) -> Result<Self> {
        start!(cx).map(|()| Self)
    }
}

impl Entity for Download {
    const KIND: &'static str = "download";
    const IDLE_AFTER: Duration = Duration::from_secs(2);

    async fn on_activate(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        start!(cx)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Role {
    Plain,
    Replicated,
    Child,
    Entity,
}

pub(crate) struct Scene {
    pub(crate) cluster: TestCluster,
    pub(crate) role: Role,
}

impl Scene {
    pub(crate) async fn new(role: Role, at_start: Option<Job>) -> Self {
        outside(|it| it.at_start = at_start);
        let setup = move |node: Builder| match role {
            Role::Plain => node.worker::<Reader>(|w| w.handles::<Order>()),
            Role::Replicated => node.replicated::<Reader>(|w| w.handles::<Order>()),
            Role::Child => node.child::<Importer>(|c| c.receives::<Order>()),
            Role::Entity => node.entity::<Download>(|e| e.handles::<Order>()),
        };
        let cluster = TestCluster::new(3).seed(1).start(move |node| setup(node.partitions(1))).await;
        if role == Role::Child {
            cluster.node(0).start_child::<Importer>(KEY, ()).await.unwrap();
        }
        let scene = Self { cluster, role };
        // The failure must not lose the task of an entity's activation.
        assert_fails(scene.order_on(0, Order::SpawnAndFail(Job::Panic)).await, "as ordered");
        scene.order_on(0, Order::Nothing).await.unwrap();
        outside(|it| it.notes.clear());
        scene
    }

    pub(crate) async fn order_on(&self, node: usize, order: Order) -> Result<()> {
        let node = self.cluster.node(node % 3);
        match self.role {
            Role::Plain | Role::Replicated => node.call(KEY, order).await,
            Role::Child => node.call_name(KEY, order).await,
            Role::Entity => node.entity::<Download>(KEY).call(order).await,
        }
    }

    pub(crate) async fn order(&self, order: Order) -> Result<()> {
        self.order_on(self.host() + 1, order).await
    }

    pub(crate) fn host(&self) -> usize {
        self.cluster.number_of(&outside(|it| it.starts.last().cloned()).unwrap())
    }
}

/// The tasks that take steps in the next moment.
pub(crate) async fn stepping() -> Vec<usize> {
    sleep(TICK).await;
    let before = outside(|it| it.steps.len());
    sleep(3 * TICK).await;
    let mut tasks = outside(|it| it.steps[before..].to_vec());
    tasks.sort_unstable();
    tasks.dedup();
    tasks
}

pub(crate) async fn assert_only_the_newest_steps() {
    assert_eq!(stepping().await, [outside(|it| it.spawned)]);
    outside(|it| assert!(it.steps.is_sorted(), "two tasks ran at once: {:?}", it.steps));
}

pub(crate) async fn only_a_handler_that_succeeds_spawns_replaces_and_cancels(role: Role) {
    let scene = Scene::new(role, None).await;
    scene.order(Order::Spawn(Job::Loop)).await.unwrap();
    assert_fails(scene.order(Order::SpawnAndFail(Job::Loop)).await, "as ordered");
    assert_fails(scene.order(Order::SpawnTooMany).await, "at most 1024 tasks");
    assert_fails(scene.order(Order::CallItself).await, "cycle");
    assert_eq!(stepping().await, [1]);
    scene.order(Order::Spawn(Job::Loop)).await.unwrap();
    scene.cluster.advance(15 * SECOND).await;
    assert_eq!(stepping().await, [2], "an entity with a task is not idle");
    assert!(scene.cluster.node(0).admin().troubled_actors().is_empty());
    scene.order(Order::Cancel).await.unwrap();
    assert!(stepping().await.is_empty());

    let starts = outside(|it| it.starts.len());
    scene.cluster.advance(5 * SECOND).await;
    scene.order(Order::Spawn(Job::Flood)).await.unwrap();
    sleep(SECOND).await;
    assert_eq!(outside(|it| it.notes.clone()), Vec::from_iter(0..=4096));
    assert_eq!(outside(|it| it.starts.len()), starts + usize::from(role == Role::Entity));
}

pub(crate) async fn a_failing_task_restarts_its_owner(role: Role) {
    let scene = Scene::new(role, Some(Job::Loop)).await;
    let actor = match role {
        Role::Plain | Role::Replicated => ActorId::worker("reader", 0),
        Role::Child => ActorId::child(KEY),
        Role::Entity => ActorId::entity("download", KEY),
    };
    for job in [Some(Job::Fail), Some(Job::Panic), None] {
        assert_only_the_newest_steps().await;
        let starts = outside(|it| it.starts.len());
        let late_call = outside(|it| it.late_calls.pop()).unwrap();
        match job {
            Some(job) => scene.order(Order::Spawn(job)).await.unwrap(),
            None => drop(scene.cluster.node(0).admin().restart_actor(actor.clone()).await.unwrap()),
        }
        sleep(SECOND).await;
        assert_eq!(outside(|it| it.starts.len()), starts + 1);
        assert_fails(late_call.await, "has ended");
    }
    assert_only_the_newest_steps().await;
    assert_eq!(outside(|it| it.notes.clone()), [0], "a message from before the failure arrives");

    outside(|it| it.at_start = Some(Job::Fail));
    scene.order(Order::Spawn(Job::Fail)).await.unwrap();
    sleep(12 * SECOND).await;
    let problems = format!("{:?}", scene.cluster.node(0).admin().troubled_actors());
    assert!(problems.contains("the source is gone"), "{problems}");
    assert!(outside(|it| it.starts.len()) < 20, "the pauses grow");
}

pub(crate) async fn a_task_pauses_without_a_lease_and_never_runs_beside_its_successor(role: Role) {
    let scene = Scene::new(role, Some(Job::Deaf)).await;
    let host = scene.host();
    let late_call = outside(|it| it.late_calls.pop()).unwrap();
    scene.cluster.split(&[host]);
    while scene.host() == host {
        drop(scene.order(Order::Nothing).await);
        sleep(TICK).await;
    }
    let late_call = tokio::spawn(late_call);
    assert_only_the_newest_steps().await;
    scene.cluster.heal();
    scene.cluster.settle().await;
    assert_fails(late_call.await.unwrap(), "has ended");
    scene.order(Order::Nothing).await.unwrap();
    assert_only_the_newest_steps().await;
    assert!(outside(|it| it.notes.is_empty()));
}

pub(crate) async fn a_task_finishes_before_a_move_and_a_deaf_one_is_aborted(role: Role) {
    let scene = Scene::new(role, Some(Job::Loop)).await;
    let host = scene.host();
    let begun = Instant::now();
    outside(|it| it.at_start = Some(Job::Deaf));
    scene.cluster.stop(host).await;
    assert!(begun.elapsed() < 3 * SECOND, "{:?}", begun.elapsed());
    assert_eq!(outside(|it| it.notes.clone()), [1, 2]);
    scene.cluster.restart(host).await;
    scene.cluster.settle().await;
    scene.order(Order::Nothing).await.unwrap();

    let host = scene.host();
    let begun = Instant::now();
    tokio::join!(scene.cluster.stop(host), async {
        while scene.host() == host {
            scene.order(Order::Nothing).await.unwrap();
            sleep(TICK).await;
        }
        assert!((4 * SECOND..6 * SECOND).contains(&begun.elapsed()), "{:?}", begun.elapsed());
    });
    assert_only_the_newest_steps().await;
}

macro_rules! tests {
    ($($module:ident: $role:ident),*) => {$(
        mod $module {
            tests!(@ $role: only_a_handler_that_succeeds_spawns_replaces_and_cancels, a_failing_task_restarts_its_owner,
                a_task_pauses_without_a_lease_and_never_runs_beside_its_successor,
                a_task_finishes_before_a_move_and_a_deaf_one_is_aborted);
        }
    )*};
    (@ $role:ident: $($test:ident),*) => {$(
        #[tokio::test(start_paused = true)]
        async fn $test() {
            tokio::time::timeout(300 * super::SECOND, super::$test(super::Role::$role)).await.unwrap();
        }
    )*};
}

tests!(plain: Plain, replicated: Replicated, child: Child, entity: Entity);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Meter(pub(crate) u64);

#[tumen::entity("meter")]
impl Meter {
    pub(crate) fn begin(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        let meter = cx.myself();
        cx.spawn("measure", async move {
            for expected in 1.. {
                meter.cast().add()?;
                assert_eq!(meter.total().await?, expected);
                outside(|it| it.steps.push(1));
                sleep(TICK).await;
            }
            Ok(())
        })
    }

    pub(crate) fn add(&mut self) {
        self.0 += 1;
    }

    pub(crate) fn spoil(&mut self) -> Result<()> {
        self.0 = 0;
        Err(Error::rejected("as ordered"))
    }

    pub(crate) fn delete(&mut self, cx: &mut EntityContext<Self>) {
        cx.delete();
    }

    pub(crate) fn total(&self) -> u64 {
        self.0
    }
}
