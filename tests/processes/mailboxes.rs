//! Casts between real processes, to a child and to a hosted actor.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tumen::axum::extract::Path;
use tumen::axum::{Router, routing};
use tumen::prelude::*;
use tumen::ractor::{self, Actor, ActorProcessingErr, ActorRef};
use tumen_harness::{PATIENCE, check, wait_until};

use crate::supervised_children::start_application;

const CASTS: u64 = 40_000;
/// No handler returns before this file exists.
const GATE: &str = "gate";

/// Number of casts that this process has handled in order.
static HANDLED: AtomicU64 = AtomicU64::new(0);

struct Mill;

#[derive(Serialize, Deserialize)]
struct Grind(u64);

impl Message for Grind {
    type Reply = ();
}

impl ractor::Message for Grind {}

async fn grind(Grind(number): Grind) {
    while number == 0 && !std::fs::exists(GATE).unwrap() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(HANDLED.load(Ordering::SeqCst), number);
    HANDLED.store(number + 1, Ordering::SeqCst);
}

impl Child for Mill {
    const KIND: &'static str = "mill";
    type Args = ();

    async fn start((): (), _: &mut ChildContext<Self>) -> Result<Self> {
        Ok(Self)
    }
}

impl Receive<Grind> for Mill {
    async fn receive(&mut self, message: Grind, _: &mut ChildContext<Self>) -> Result<()> {
        grind(message).await;
        Ok(())
    }
}

impl Actor for Mill {
    type Msg = Grind;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Grind>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(
        &self,
        _: ActorRef<Grind>,
        message: Grind,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        grind(message).await;
        Ok(())
    }
}

async fn host(node: Node) -> Result<&'static str> {
    let (actor, _) = Actor::spawn(None, Mill, ()).await.unwrap();
    node.host(&actor, |message: Grind, _| message).register("press", "").await?;
    node.await_visible("press").await?;
    Ok("null")
}

async fn flood(node: Node, Path(name): Path<String>) -> &'static str {
    tokio::spawn(async move {
        for number in 0..CASTS {
            node.cast_name_within(&name, Grind(number), Duration::MAX).await.unwrap();
        }
    });
    "null"
}

fn run_node(_: &str) {
    tracing_subscriber::fmt().with_env_filter("tumen=info").with_writer(std::io::stderr).init();
    std::thread::spawn(|| {
        // The end of stdin means that the test is over.
        drop(std::io::stdin().read_line(&mut String::new()));
        std::process::exit(0);
    });
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let routes = Router::new()
            .route("/host", routing::get(host))
            .route("/flood/{name}", routing::get(flood))
            .route("/handled", routing::get(|| async { HANDLED.load(Ordering::SeqCst).to_string() }));
        let node = Node::builder("mills", "nameless")
            .set("lease", tumen_harness::LEASE)
            .partitions(4)
            .bootstrap_expect(3)
            .env()
            .routes(routes);
        let node = node.child::<Mill>(|c| c.receives::<Grind>()).singleton::<Mill>("mill", ());
        node.start().await.unwrap().run_until_signal().await.unwrap();
    });
}

#[test]
fn stuck_receivers_keep_their_limit_and_then_handle_every_cast() {
    let cluster = start_application(run_node);
    let mill = wait_until("the child runs", PATIENCE, || {
        let child = cluster.try_get(0, "/children/mill")?;
        check(child["state"] == "running", || child.to_string())?;
        Ok::<_, String>(cluster.number_of(child["node"].as_str().unwrap()))
    });
    let press = (mill + 1) % 3;
    let sender = (mill + 2) % 3;
    cluster.get(press, "/host");
    cluster.get(sender, "/flood/mill");
    cluster.get(sender, "/flood/press");
    // That takes twice the call deadline.
    wait_until("health names the hosted actor and its message", PATIENCE, || {
        let health = cluster.http.get(&cluster.node(sender).http, "/health/cluster")?.text();
        check(health.contains("press") && health.contains("message Grind"), || health.clone())
    });
    assert_eq!(cluster.counted(mill, "tumen_actor_mailbox_messages{role=\"singleton\""), 16_383);
    assert_eq!(cluster.counted(press, "tumen_actor_mailbox_messages{role=\"hosted\""), 16_384);
    std::fs::write(cluster.dir().join(GATE), "").unwrap();
    for receiver in [mill, press] {
        wait_until("all casts are handled", PATIENCE, || {
            let handled = cluster.try_get(receiver, "/handled")?;
            check(handled == CASTS, || handled.to_string())
        });
    }
}
