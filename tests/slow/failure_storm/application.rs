//! One actor of each role. Each ticks once a second, and records the numbers that it receives. With `LIMITED`, their handlers have
//! a time limit.

use std::cell::RefCell;
use std::collections::BTreeMap;

use tokio::time::sleep;
use tumen::prelude::*;
use tumen::ractor::{self, Actor, ActorProcessingErr, ActorRef, ActorStatus, RpcReplyPort};
use tumen::supervision::Supervision;
use tumen::testing::TestCluster;

use super::{Add, List, PARTITIONS, Record, Tick};
use crate::SECOND;

thread_local! {
    /// The node of each tick, by actor.
    pub(super) static TICKS: RefCell<BTreeMap<String, Vec<String>>> = RefCell::default();
    /// The numbers that actors without replicated state have handled.
    pub(super) static HANDLED: RefCell<Vec<u64>> = RefCell::default();
}

fn tick(actor: String, node: &Node) {
    TICKS.with_borrow_mut(|ticks| ticks.entry(actor).or_default().push(node.id().to_string()));
}

const fn policy(is_limited: bool) -> Supervision {
    if is_limited { Supervision::new().restart_after(SECOND.saturating_mul(3)) } else { Supervision::new() }
}

pub(super) fn setup<const LIMITED: bool>(node: tumen::Builder) -> tumen::Builder {
    node.partitions(PARTITIONS)
        .worker::<Cache<LIMITED>>(|w| w.handles::<Add>())
        .replicated::<Ledger<LIMITED>>(|w| w.handles::<Record>().queries::<List>())
        .entity::<Account<LIMITED>>(|e| e.handles::<Add>())
        .child::<Job<LIMITED, false>>(|c| c.receives::<Add>())
        .child::<Job<LIMITED, true>>(|c| c.receives::<Add>())
        .singleton::<Job<LIMITED, true>>("clock", ())
}

#[derive(Default)]
struct Cache<const LIMITED: bool>;

impl<const LIMITED: bool> Worker for Cache<LIMITED> {
    const KIND: &'static str = "cache";
    const SUPERVISION: Supervision = policy(LIMITED);

    async fn on_start(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.every("tick", SECOND, Tick)
    }
}

impl<const LIMITED: bool> Handle<Tick> for Cache<LIMITED> {
    async fn handle(&mut self, _: Tick, cx: &mut Context<Self>) -> Result<()> {
        tick(format!("cache {}", cx.partition()), cx.node_handle());
        Ok(())
    }
}

impl<const LIMITED: bool> Handle<Add> for Cache<LIMITED> {
    async fn handle(&mut self, Add(number): Add, _: &mut Context<Self>) -> Result<()> {
        HANDLED.with_borrow_mut(|handled| handled.push(number));
        Ok(())
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Ledger<const LIMITED: bool>(Vec<u64>);

impl<const LIMITED: bool> Worker for Ledger<LIMITED> {
    const KIND: &'static str = "ledger";
    const SUPERVISION: Supervision = policy(LIMITED);
}

impl<const LIMITED: bool> Replicated for Ledger<LIMITED> {
    type Change = u64;

    fn apply(&mut self, number: u64) {
        self.0.push(number);
    }

    async fn on_promote(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.every("tick", SECOND, Tick)
    }
}

impl<const LIMITED: bool> Handle<Tick> for Ledger<LIMITED> {
    async fn handle(&mut self, _: Tick, cx: &mut Context<Self>) -> Result<()> {
        tick(format!("ledger {}", cx.partition()), cx.node_handle());
        Ok(())
    }
}

impl<const LIMITED: bool> Handle<Record> for Ledger<LIMITED> {
    async fn handle(&mut self, Record(number): Record, cx: &mut Context<Self>) -> Result<()> {
        cx.commit(self, number)?;
        // Some faults hit between the change and the reply.
        sleep(SECOND / 10).await;
        Ok(())
    }
}

impl<const LIMITED: bool> Query<List> for Ledger<LIMITED> {
    fn query(&self, _: List) -> Result<Vec<u64>> {
        Ok(self.0.clone())
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Account<const LIMITED: bool>(pub(super) Vec<u64>);

impl<const LIMITED: bool> Entity for Account<LIMITED> {
    const KIND: &'static str = "account";
    const SUPERVISION: Supervision = policy(LIMITED);

    async fn on_activate(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.every("tick", SECOND, Tick)
    }

    async fn on_reminder(&mut self, _: &str, cx: &mut EntityContext<Self>) -> Result<()> {
        tick(format!("reminder {}", cx.key()), cx.node_handle());
        Ok(())
    }
}

impl<const LIMITED: bool> EntityHandler<Tick> for Account<LIMITED> {
    async fn handle(&mut self, _: Tick, cx: &mut EntityContext<Self>) -> Result<()> {
        tick(format!("account {}", cx.key()), cx.node_handle());
        Ok(())
    }
}

impl<const LIMITED: bool> EntityHandler<Add> for Account<LIMITED> {
    async fn handle(&mut self, Add(number): Add, cx: &mut EntityContext<Self>) -> Result<()> {
        if self.0.is_empty() {
            cx.remind_every("tick", SECOND)?;
        }
        self.0.push(number);
        sleep(SECOND / 10).await;
        Ok(())
    }
}

pub(super) struct Job<const LIMITED: bool, const SINGLETON: bool>;

impl<const LIMITED: bool, const SINGLETON: bool> Child for Job<LIMITED, SINGLETON> {
    const KIND: &'static str = if SINGLETON { "clock" } else { "job" };
    const SUPERVISION: Supervision = policy(LIMITED);
    type Args = ();

    async fn start((): (), cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.every("tick", SECOND, Tick).map(|()| Self)
    }
}

impl<const LIMITED: bool, const SINGLETON: bool> Receive<Tick> for Job<LIMITED, SINGLETON> {
    async fn receive(&mut self, _: Tick, cx: &mut ChildContext<Self>) -> Result<()> {
        tick(format!("child {}", cx.name()), cx.node_handle());
        Ok(())
    }
}

impl<const LIMITED: bool, const SINGLETON: bool> Receive<Add> for Job<LIMITED, SINGLETON> {
    async fn receive(&mut self, Add(number): Add, _: &mut ChildContext<Self>) -> Result<()> {
        HANDLED.with_borrow_mut(|handled| handled.push(number));
        sleep(SECOND / 10).await;
        Ok(())
    }
}

struct Desk;

struct DeskMsg(Add, RpcReplyPort<()>);

impl ractor::Message for DeskMsg {}

impl Actor for Desk {
    type Msg = DeskMsg;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<DeskMsg>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(
        &self,
        _: ActorRef<DeskMsg>,
        DeskMsg(Add(number), port): DeskMsg,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        HANDLED.with_borrow_mut(|handled| handled.push(number));
        // The caller may have stopped waiting.
        let _ = port.send(());
        Ok(())
    }
}

/// Keeps a hosted actor under the name `desk`, as the application's own supervisor would. Never returns.
pub(super) async fn supervise_desk(cluster: &TestCluster, is_limited: bool) {
    loop {
        let (actor, _) = Actor::spawn(None, Desk, ()).await.unwrap();
        let hosted = cluster.any_node().host(&actor, DeskMsg);
        hosted.supervise(policy(is_limited));
        let is_registered = hosted.register("desk", "").await.is_ok();
        sleep(SECOND / 4).await;
        while is_registered
            && actor.get_status() == ActorStatus::Running
            && cluster.any_node().lookup("desk").ok().flatten().is_some()
        {
            sleep(SECOND / 4).await;
        }
        actor.kill();
    }
}
