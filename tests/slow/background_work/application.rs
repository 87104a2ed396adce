//! An application with each sort of background work. A switch lets that work fail.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::sleep;
use tumen::EffectContext;
use tumen::entity::Projected;
use tumen::prelude::*;
use tumen::supervision::Watchdog;
use tumen::tasks::TaskContext;
use tumen::testing::TestCluster;

use crate::SECOND;

const PERIOD: Duration = Duration::from_secs(10);
const ORDERS: usize = 9;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sort {
    EntitySchedule,
    EntityTimer,
    ChildSchedule,
    ChildTimer,
    WorkerTimer,
    Task,
    Effect,
    Projection,
    Message,
    /// A task without a watchdog would also be reported as a task, so a timer terminates the instance.
    Restart,
    /// A sharded job without a watchdog, which never reports a success.
    EndlessJob,
    ScheduledJob,
}

impl Sort {
    pub(super) const ALL: [Self; 12] = [
        Self::EndlessJob,
        Self::ScheduledJob,
        Self::EntitySchedule,
        Self::EntityTimer,
        Self::ChildSchedule,
        Self::ChildTimer,
        Self::WorkerTimer,
        Self::Task,
        Self::Effect,
        Self::Projection,
        Self::Message,
        Self::Restart,
    ];

    pub(super) const fn kind(self) -> &'static str {
        match self {
            Self::ChildSchedule | Self::ChildTimer | Self::Task | Self::Restart => "feed",
            Self::WorkerTimer => "cache",
            Self::EndlessJob => "consumer",
            Self::ScheduledJob => "report",
            _ => "order",
        }
    }

    const fn work_and_method(self) -> (&'static str, &'static str) {
        match self {
            Self::EntitySchedule | Self::ChildSchedule => ("schedule", "renew"),
            Self::EntityTimer | Self::ChildTimer | Self::WorkerTimer => ("timer", "poll"),
            Self::Task => ("task", "consume"),
            Self::Effect => ("effect", "charge"),
            Self::Projection => ("projection", "rows"),
            Self::Message => ("message", "handle"),
            Self::Restart => ("restart", ""),
            Self::EndlessJob => ("task", "run"),
            Self::ScheduledJob => ("schedule", "run"),
        }
    }

    /// Its name in health.
    pub(super) fn name(self) -> String {
        let (work, method) = self.work_and_method();
        format!("{work} {}.{method}", self.kind()).trim_end_matches('.').to_owned()
    }

    pub(super) fn labels(self) -> String {
        let (work, method) = self.work_and_method();
        format!("work=\"{work}\",kind=\"{}\",method=\"{method}\"", self.kind())
    }

    /// The handlers of workers and children may run forever, and health then reports them as stuck.
    pub(super) const fn has_time_limit(self) -> bool {
        !matches!(self, Self::ChildSchedule | Self::ChildTimer | Self::WorkerTimer | Self::Restart)
    }

    /// Any error terminates a task, and a projection can't pass a change.
    pub(super) const fn may_reject(self) -> bool {
        !matches!(self, Self::Task | Self::Restart | Self::Projection)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    FailsQuickly,
    /// After 31 s.
    FailsSlowly,
    Hangs,
    Rejects,
    /// A consumer returns `Ok`.
    Returns,
}

#[derive(Clone, Default)]
pub(super) struct Switch {
    sorts: Vec<Sort>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    fault: Option<Fault>,
    only_key: Option<String>,
    successes: u64,
    last_key: String,
}

impl Switch {
    pub(super) fn set(&self, fault: Fault, only_key: Option<&str>) {
        let mut state = self.state.lock().unwrap();
        state.fault = Some(fault);
        state.only_key = only_key.map(str::to_owned);
    }

    pub(super) fn clear(&self) {
        self.state.lock().unwrap().fault = None;
    }

    pub(super) fn successes(&self) -> u64 {
        self.state.lock().unwrap().successes
    }

    pub(super) fn any_key(&self) -> String {
        self.state.lock().unwrap().last_key.clone()
    }

    fn has(&self, sort: Sort) -> bool {
        self.sorts.contains(&sort)
    }

    fn fault_of(&self, key: &str) -> Option<Fault> {
        let state = self.state.lock().unwrap();
        state.fault.filter(|_| state.only_key.as_ref().is_none_or(|only| only == key))
    }

    /// Does one piece of work.
    async fn work(&self, key: &str) -> Result<()> {
        while self.fault_of(key) == Some(Fault::Hangs) {
            sleep(PERIOD).await;
        }
        match self.fault_of(key) {
            Some(Fault::Rejects) => return Err(Error::rejected("the card is declined")),
            Some(Fault::FailsSlowly) => sleep(31 * SECOND).await,
            Some(Fault::FailsQuickly) => {}
            _ => {
                let mut state = self.state.lock().unwrap();
                state.successes += 1;
                key.clone_into(&mut state.last_key);
                return Ok(());
            }
        }
        Err(Error::failed("401 from the provider"))
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Order;

#[tumen::entity("order")]
impl Order {
    type Event = u8;

    fn on_activate(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        if cx.get::<Switch>()?.has(Sort::EntityTimer) {
            cx.timer("poll").every(PERIOD).handle()?;
        }
        Ok(())
    }

    fn begin(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        if cx.get::<Switch>()?.has(Sort::EntitySchedule) {
            cx.schedule("renew", PERIOD).handle()?;
        }
        cx.schedule("drive", PERIOD).drive()
    }

    /// Keeps the entity active, and causes its other work.
    fn drive(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        let switch = cx.get::<Switch>()?;
        if switch.has(Sort::Effect) {
            cx.effect().charge()?;
        }
        if switch.has(Sort::Projection) {
            cx.emit(&1)?;
        }
        if switch.has(Sort::Message) {
            let receiver = format!("{}b", cx.key());
            cx.send_to::<Self>(receiver).handle()?;
        }
        Ok(())
    }

    pub(super) async fn handle(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.get::<Switch>()?.work(cx.key()).await
    }

    #[returned(Order::handle)]
    fn take_back(&mut self) {}

    #[effect(then = charged, attempts = 10)]
    async fn charge(cx: &EffectContext) -> Result<()> {
        cx.get::<Switch>()?.work(cx.key()).await
    }

    fn charged(&mut self, result: Result<()>) {
        drop(result);
    }

    #[projection]
    async fn rows(cx: &EffectContext, changes: Vec<Projected<Self>>) -> Result<()> {
        drop(changes);
        let switch = cx.get::<Switch>()?;
        if switch.has(Sort::Projection) { switch.work(cx.key()).await } else { Ok(()) }
    }
}

pub(super) struct Feed {
    name: String,
}

#[tumen::child("feed")]
impl Feed {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        let name = cx.name().to_string();
        let switch = cx.get::<Switch>()?;
        if switch.has(Sort::ChildSchedule) {
            cx.schedule("renew", PERIOD).handle()?;
        }
        if switch.has(Sort::ChildTimer) {
            cx.timer("poll").every(PERIOD).handle()?;
        }
        if switch.has(Sort::Restart) {
            cx.timer("check").every(PERIOD).check()?;
        }
        if switch.has(Sort::Task) {
            let watchdog = Watchdog::new(4 * PERIOD).endless();
            cx.spawn_watched(
                "consume",
                watchdog.clone(),
                consume(switch, name.clone(), watchdog, cx.myself()),
            )?;
        }
        Ok(Self { name })
    }

    pub(super) async fn handle(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.get::<Switch>()?.work(&self.name).await
    }

    async fn check(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
        if let Err(why) = cx.get::<Switch>()?.work(&self.name).await {
            cx.fail(why);
        }
        Ok(())
    }
}

async fn consume(
    switch: Arc<Switch>,
    key: String,
    watchdog: Watchdog,
    feed: tumen::Myself<Feed>,
) -> Result<()> {
    while !feed.is_stopping() && switch.fault_of(&key) != Some(Fault::Returns) {
        switch.work(&key).await?;
        watchdog.progress();
        drop(tokio::time::timeout(PERIOD, feed.stopping()).await);
    }
    Ok(())
}

#[derive(Default)]
pub(super) struct Cache;

#[tumen::worker("cache")]
impl Cache {
    fn on_start(&mut self, cx: &mut Context<Self>) -> Result<()> {
        if cx.get::<Switch>()?.has(Sort::WorkerTimer) {
            cx.timer("poll").every(PERIOD).handle()?;
        }
        Ok(())
    }

    pub(super) async fn handle(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.get::<Switch>()?.work(cx.partition_name()).await
    }
}

async fn run_endless<T>(cx: TaskContext<T>) -> Result<()> {
    while !cx.is_stopping() {
        cx.node_handle().resource::<Switch>()?.work(&cx.name().to_string()).await?;
        drop(tokio::time::timeout(SECOND, cx.stopping()).await);
    }
    Ok(())
}

async fn run_once<T>(cx: TaskContext<T>) -> Result<()> {
    cx.node_handle().resource::<Switch>()?.work(&cx.name().to_string()).await
}

/// Starts three nodes that run these sorts of work.
pub(super) async fn start(sorts: &[Sort]) -> (TestCluster, Switch) {
    let switch = Switch { sorts: sorts.to_vec(), ..Switch::default() };
    let provided = switch.clone();
    let setup = move |node: tumen::Builder| {
        let mut node = node.partitions(6).provide(provided.clone());
        if provided.has(Sort::EndlessJob) {
            node = node.sharded_task("consumer", 6, run_endless);
        }
        if provided.has(Sort::ScheduledJob) {
            node = node.scheduled_task("report", PERIOD, run_once);
        }
        node.register::<Order>().register::<Cache>().register::<Feed>().shards::<Feed>("feeds", 4, ())
    };
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    cluster.wait_for_shards().await;

    for key in 0..ORDERS {
        cluster.node(0).entity::<Order>(key.to_string()).begin().await.unwrap();
    }
    (cluster, switch)
}
