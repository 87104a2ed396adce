//! Unchanged ractor actors as children, and below a worker.

use tokio::time::sleep;
use tumen::names::Restart;
use tumen::prelude::*;
use tumen::ractor::factory::queues::DefaultQueue;
use tumen::ractor::factory::routing::QueuerRouting;
use tumen::ractor::factory::{self, Factory, FactoryArguments, FactoryMessage, Job, JobOptions};
use tumen::ractor::{self, Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use tumen::testing::TestCluster;
use tumen::{ChildSpec, Forward, Ractor, RactorChild};

use super::{KEY, TICK, assert_only_the_newest_steps, outside, stepping};
use crate::{SECOND, assert_fails};

/// Takes steps, and leaves a note when it stops. Its argument is the number of actors below it.
struct Ticker;

struct Ticking {
    number: usize,
    kept: Option<RpcReplyPort<()>>,
}

#[derive(Serialize, Deserialize)]
enum Act {
    Nothing,
    ReplyAtNextTick,
    Fail,
    FailBelow,
    Panic,
    Stop,
}

impl Message for Act {
    type Reply = ();
}

enum TickerMsg {
    Tick,
    Act(Act, RpcReplyPort<()>),
}

impl ractor::Message for TickerMsg {}

fn spawn_below(parent: &ActorRef<TickerMsg>, depth: u8) {
    ractor::ActorRuntime::spawn_linked_instant(None, Ticker, depth, parent.get_cell()).unwrap();
}

impl Actor for Ticker {
    type Msg = TickerMsg;
    type State = Ticking;
    type Arguments = u8;

    async fn pre_start(&self, myself: ActorRef<TickerMsg>, below: u8) -> Result<Ticking, ActorProcessingErr> {
        match below {
            0 => {}
            u8::MAX => return Err("too deep".into()),
            _ => spawn_below(&myself, below - 1),
        }
        myself.send_interval(TICK, || TickerMsg::Tick);
        Ok(Ticking { number: outside(|it| it.spawned), kept: None })
    }

    async fn handle(
        &self,
        myself: ActorRef<TickerMsg>,
        message: TickerMsg,
        state: &mut Ticking,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            TickerMsg::Tick => {
                outside(|it| it.steps.push(state.number));
                state.kept.take().map_or(Ok(()), |reply| reply.send(()))?;
            }
            TickerMsg::Act(Act::Nothing, _) => {}
            TickerMsg::Act(Act::ReplyAtNextTick, reply) => state.kept = Some(reply),
            TickerMsg::Act(Act::Fail, _) => return Err("as ordered".into()),
            TickerMsg::Act(Act::FailBelow, reply) => {
                myself.get_children()[0].send_message(TickerMsg::Act(Act::Fail, reply))?;
            }
            TickerMsg::Act(Act::Panic, _) => panic!("as ordered"),
            TickerMsg::Act(Act::Stop, reply) => {
                myself.stop(None);
                reply.send(())?;
            }
        }
        Ok(())
    }

    async fn post_stop(&self, _: ActorRef<TickerMsg>, state: &mut Ticking) -> Result<(), ActorProcessingErr> {
        outside(|it| it.notes.push(state.number));
        Ok(())
    }
}

impl RactorChild for Ticker {
    const KIND: &'static str = "ticker";
    type Actor = Self;
    type Args = u8;

    fn create(below: u8, cx: &mut ChildContext<Ractor<Self>>) -> Result<(Self, u8)> {
        outside(|it| it.spawned += 1);
        outside(|it| it.starts.push(cx.node().clone()));
        Ok((Self, below))
    }
}

impl Forward<Act> for Ticker {
    fn forward(act: Act, reply: RpcReplyPort<()>) -> TickerMsg {
        match act {
            Act::Nothing => TickerMsg::Tick,
            act => TickerMsg::Act(act, reply),
        }
    }
}

async fn start(below: u8) -> TestCluster {
    let cluster = TestCluster::new(3)
        .seed(1)
        .start(|node| node.partitions(1).child::<Ractor<Ticker>>(|c| c.receives::<Act>()))
        .await;
    let spec = ChildSpec::new().restart(Restart::Transient);
    cluster.node(0).start_child_with::<Ractor<Ticker>>(KEY, below, spec).await.unwrap();
    cluster
}

fn host(cluster: &TestCluster) -> usize {
    cluster.number_of(&outside(|it| it.starts.last().cloned()).unwrap())
}

#[tokio::test(start_paused = true)]
async fn an_actor_is_called_moved_restarted_and_stopped_with_those_below_it() {
    let cluster = start(2).await;
    let node = cluster.node((host(&cluster) + 1) % 3);
    node.call_name(KEY, Act::Nothing).await.unwrap();
    node.call_name(KEY, Act::ReplyAtNextTick).await.unwrap();
    node.admin().move_child(KEY).await.unwrap();
    assert_eq!(stepping().await, [2]);
    assert_eq!(outside(|it| it.notes.clone()), [1], "post_stop has run");
    assert_fails(node.call_name(KEY, Act::Fail).await, "as ordered");
    assert_eq!(stepping().await, [3]);
    assert_fails(node.call_name(KEY, Act::Panic).await, "as ordered");
    assert_eq!(stepping().await, [4]);
    node.call_name(KEY, Act::FailBelow).await.unwrap_err();
    assert_eq!(stepping().await, [5]);
    assert_only_the_newest_steps().await;
    node.call_name(KEY, Act::Stop).await.unwrap();
    assert!(stepping().await.is_empty() && node.lookup(KEY).unwrap().is_none());
    assert_fails(node.start_child::<Ractor<Ticker>>(KEY, u8::MAX).await, "too deep");
}

async fn lose_leases(below: u8) -> usize {
    let cluster = start(below).await;
    cluster.split(&[host(&cluster)]);
    sleep(15 * SECOND).await;
    assert_eq!(stepping().await, [2]);
    cluster.heal();
    cluster.settle().await;
    assert_only_the_newest_steps().await;
    let before = outside(|it| it.spawned);
    (0..3).for_each(|node| cluster.cut(node, (node + 1) % 3));
    sleep(5 * SECOND).await;
    assert!(stepping().await.is_empty());
    cluster.heal();
    cluster.settle().await;
    sleep(2 * SECOND).await;
    assert_only_the_newest_steps().await;
    outside(|it| it.spawned) - before
}

#[tokio::test(start_paused = true)]
async fn a_single_actor_pauses_without_a_lease() {
    assert_eq!(lose_leases(0).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_tree_of_actors_is_killed_without_a_lease() {
    assert_eq!(lose_leases(2).await, 1);
}

#[derive(Default)]
struct Keeper(Option<ActorRef<TickerMsg>>);

#[tumen::worker("keeper")]
impl Keeper {
    async fn on_start(&mut self, cx: &mut Context<Self>) -> Result<()> {
        outside(|it| it.spawned += 1);
        self.0 = Some(cx.spawn_actor("ticker", Ticker, 1).await?);
        Ok(())
    }

    async fn act(&mut self, act: Act) {
        drop(self.0.as_ref().unwrap().call(|reply| TickerMsg::Act(act, reply), None).await);
    }

    async fn replace_and_fail(&mut self, cx: &mut Context<Self>) -> Result<()> {
        outside(|it| it.spawned += 1);
        cx.spawn_actor("ticker", Ticker, 0).await?;
        Err(Error::rejected("as ordered"))
    }

    async fn on_stop(&mut self) {
        self.act(Act::ReplyAtNextTick).await;
        outside(|it| it.notes.push(0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_linked_actor_fails_its_worker_and_outlasts_its_stop_hook() {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.partitions(1).register::<Keeper>()).await;
    let keeper = cluster.node(0).worker::<Keeper>(KEY);
    assert_fails(keeper.replace_and_fail().await, "as ordered");
    assert_eq!(stepping().await, [1]);
    keeper.act(Act::Panic).await.unwrap();
    assert_eq!(stepping().await, [3]);
    cluster.stop(0).await;
    assert_eq!(outside(|it| it.notes.clone()), [0, 3]);
    assert!(stepping().await.is_empty());
}

/// A worker of a factory, which takes a tick for each page.
struct Printer;

type PrinterMsg = FactoryMessage<(), u64>;
type Printers = Factory<(), u64, (), Printer, QueuerRouting<(), u64>, DefaultQueue<(), u64>>;

#[derive(Serialize, Deserialize)]
struct Print(u64);

impl Message for Print {
    type Reply = ();
}

impl factory::Worker for Printer {
    type Key = ();
    type Message = u64;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: usize, _: &ActorRef<PrinterMsg>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(
        &self,
        _: usize,
        _: &ActorRef<PrinterMsg>,
        job: Job<(), u64>,
        _state: &mut (),
    ) -> Result<(), ActorProcessingErr> {
        sleep(TICK).await;
        outside(|it| it.notes.push(usize::try_from(job.msg).unwrap()));
        Ok(())
    }
}

impl factory::WorkerBuilder<Self, ()> for Printer {
    fn build(&mut self, _: usize) -> (Self, ()) {
        (Self, ())
    }
}

impl RactorChild for Printer {
    const KIND: &'static str = "printers";
    type Actor = Printers;
    type Args = ();

    fn create(
        (): (),
        _: &mut ChildContext<Ractor<Self>>,
    ) -> Result<(Printers, <Printers as Actor>::Arguments)> {
        let arguments = FactoryArguments::builder()
            .worker_builder(Box::new(Self))
            .num_initial_workers(2)
            .router(QueuerRouting::default())
            .queue(DefaultQueue::default())
            .build();
        Ok((Printers::default(), arguments))
    }

    async fn before_stop(factory: ActorRef<PrinterMsg>) {
        assert!(factory.cast(FactoryMessage::DrainRequests).is_ok());
        factory.wait(None).await.unwrap();
    }
}

impl Forward<Print> for Printer {
    fn forward(Print(page): Print, _: RpcReplyPort<()>) -> PrinterMsg {
        FactoryMessage::Dispatch(Job { key: (), msg: page, options: JobOptions::default(), accepted: None })
    }
}

#[tokio::test(start_paused = true)]
async fn a_factory_finishes_its_accepted_jobs_in_a_deploy() {
    let cluster = TestCluster::new(3)
        .seed(1)
        .start(|node| node.partitions(1).child::<Ractor<Printer>>(|c| c.receives::<Print>()))
        .await;
    cluster.node(0).start_singleton::<Ractor<Printer>>(KEY, ()).await.unwrap();

    for number in 0..3 {
        for page in 0..40 {
            cluster.node(number).call_name(KEY, Print(page)).await.unwrap();
        }
        cluster.stop(number).await;
        cluster.restart_all().await;
        sleep(3 * SECOND).await;
        assert_eq!(outside(|it| it.notes.len()), 40 * (number + 1));
    }
}
