//! A trace follows all work that a call causes.

use std::cell::RefCell;

use tokio::time::sleep;
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{EffectContext, TopicEvent};
use tumen_actors::call_chain;
use tumen_actors::trace::{Outcome, Step};
use tumen_core::trace_context::TraceContext;

use crate::SECOND;

const PARENT: TraceContext = TraceContext { trace_id: 0xabc, span_id: 1, is_sampled: true, state: None };

thread_local! {
    /// The work that has run on the simulation's thread.
    static NOTES: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

fn note(work: &str) {
    let is_traced = call_chain::current().trace().is_some_and(|trace| trace.trace_id == PARENT.trace_id);
    NOTES.with_borrow_mut(|notes| {
        notes.push(if is_traced { work.into() } else { format!("untraced {work}") });
    });
}

#[derive(Default, Serialize, Deserialize)]
struct Order;

#[tumen::entity("order")]
impl Order {
    fn place(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.send_to::<Self>("other").note("sent message".into())?;
        cx.timer("once").after(SECOND).note("timer".into())?;
        let myself = cx.myself();
        cx.spawn("task", async move { myself.note("task".into()).await })?;
        cx.effect().charge()
    }

    #[effect(then = charged)]
    async fn charge(_cx: &EffectContext) -> Result<()> {
        note("effect");
        Ok(())
    }

    fn charged(&mut self, result: Result<()>) -> Result<()> {
        note("result");
        result
    }

    fn note(&mut self, work: String) {
        note(&work);
    }
}

struct Desk;

#[tumen::child("desk")]
impl Desk {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        if cx.shard().is_none() {
            cx.join("desks")?;
            let news = cx.node_handle().topic::<String>("news")?.subscribe();
            cx.forward("news", news, |event| Self::MESSAGES.read(event))?;
        }
        Ok(Self)
    }

    fn read(&mut self, event: TopicEvent<String>) {
        if let TopicEvent::Said { value, .. } = event {
            note(&value);
        }
    }

    fn answer_later(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.timer("once").after(SECOND).note("timer".into())?;
        let caller = cx.keep_reply::<()>()?;
        let myself = cx.myself();
        cx.spawn("task", async move {
            myself.note("task".into()).await?;
            caller.send(());
            Ok(())
        })?;
        Err(Error::ReplyLater)
    }

    fn note(&mut self, work: String) {
        note(&work);
    }
}

#[derive(Default)]
struct Cache;

#[tumen::worker("cache", stream_casts)]
impl Cache {
    fn poll(&mut self, cx: &mut Context<Self>, left: u8) -> Result<()> {
        note(&format!("poll {left}"));
        if left == 0 {
            return Ok(());
        }
        cx.timer("poll").after(SECOND / 2).poll(left - 1)
    }

    fn note(&mut self, work: String) {
        note(&work);
    }
}

async fn traced<T>(work: impl Future<Output = Result<T>> + Send) {
    call_chain::traced(Step::Http, "test", Some(&PARENT), work, |_| Outcome::Ok).await.unwrap();
}

async fn notes() -> Vec<String> {
    sleep(2 * SECOND).await;
    NOTES.take()
}

async fn check_handlers(node: &Node) {
    traced(node.entity::<Order>("a").place()).await;
    let mut of_entity = notes().await;
    of_entity.sort();
    assert_eq!(of_entity, ["effect", "result", "sent message", "task", "timer"]);

    traced(node.child::<Desk>("a").answer_later()).await;
    assert_eq!(notes().await, ["task", "timer"]);

    traced(node.worker::<Cache>("a").poll(2)).await;
    assert_eq!(notes().await, ["poll 2", "poll 1", "untraced poll 0"], "a loop of timers leaves the trace");
}

/// A traced message keeps its place among others, and shares its trace with none.
async fn check_messages(node: &Node) {
    for way in ["worker", "child", "shard", "group", "question", "topic", "spawn"] {
        send(node, way, "1".into()).await.unwrap();
        send(node, way, "2".into()).await.unwrap();
        traced(send(node, way, "3".into())).await;
        send(node, way, "4".into()).await.unwrap();
        assert_eq!(
            notes().await,
            ["untraced 1", "untraced 2", "3", "untraced 4"],
            "{way} from {}",
            node.name()
        );
    }
}

async fn send(node: &Node, way: &str, work: String) -> Result<()> {
    match way {
        "worker" => node.worker::<Cache>("a").cast().note(work),
        "child" => node.child::<Desk>("a").cast().note(work),
        "shard" => node.shard::<Desk>("set", "a").cast().note(work),
        "group" => node.group("desks")?.cast(Desk::MESSAGES.note(work)).map(drop),
        "question" => node.group("desks")?.ask(Desk::MESSAGES.note(work)).await.map(drop),
        "topic" => node.topic::<String>("news")?.publish(&work).await.map(drop),
        _ => tokio::spawn(tumen::telemetry::in_trace("own", async move { note(&work) }))
            .await
            .map_err(Error::failed),
    }
}

async fn check_both_nodes() {
    let setup = |node: tumen::Builder| {
        node.partitions(2).register::<Order>().register::<Desk>().register::<Cache>().shards::<Desk>(
            "set",
            1,
            (),
        )
    };
    let cluster = TestCluster::new(2).seed(1).start(setup).await;
    cluster.node(0).start_child::<Desk>("a", ()).await.unwrap();
    for number in 0..2 {
        check_handlers(&cluster.node(number)).await;
        check_messages(&cluster.node(number)).await;
    }
}

#[tokio::test]
async fn a_trace_follows_all_work_of_a_call() {
    let spans = Targets::new().with_target("tumen::trace", Level::TRACE);
    let _subscriber = tracing::subscriber::set_default(tracing_subscriber::registry().with(spans));
    check_both_nodes().await;
}

#[tokio::test]
async fn nodes_without_spans_pass_a_trace_on() {
    check_both_nodes().await;
}
