//! What the caller of a failed handler learns: the code, the cause, and whether anything changed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::error::Error as _;

use futures_util::future::{BoxFuture, join_all};
use proptest::prelude::{Strategy, prop};
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tumen::StreamTo;
use tumen::error::ErrorCause;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::http;

const PATHS: [&str; 4] = ["entities/teller", "workers/plain", "workers/logged", "children/clerk"];

/// Texts that mean something to some release.
const MARKERS: [&str; 24] = [
    "no such user: 74756d656e2e6964",
    "this node has no worker for messages of type 74756d656e2e6964",
    "a does not receive messages of type 74756d656e2e6864",
    " ",
    " (final)",
    " (refused by tumen)",
    "a node is full",
    "a backlog of sent messages is full",
    "a worker does not run",
    r#"typed error {"message":"m","type":"Declined","status":409,"value":{"Because":""}}"#,
    r#"the message "a" cannot be read: "#,
    "; the entity is unchanged",
    "; nothing changed",
    "it ran before, and its reply was erased; do not repeat it",
    "it may have changed other actors, and then rejected the call: ",
    "this idempotency key was used for another request: nothing changed, choose another key",
    "this message was sent as a query, but changes its worker here; nothing changed",
    "the entity does not exist, and this message is only for one that does; nothing changed",
    "it was dropped, because its node had no lease",
    "trace ",
    "trace identity ",
    "trace state ",
    "child ",
    "teller/",
];

thread_local! {
    static RUNS: Cell<u32> = const { Cell::new(0) };
    static NODE_OF_QUERY: RefCell<Option<Node>> = const { RefCell::new(None) };
}

#[tumen::typed_error]
enum Declined {
    #[error("{0}", status = 409)]
    Because(String),
}

/// One thing that a handler does.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Step {
    Read,
    Debit,
    Cast,
    Publish,
    CallChild,
    StartChild,
    DropCall,
    /// A call that is rejected, which the handler ignores.
    Try,
    CallBusy,
    Relay(Vec<Self>),
    Reject(String),
    Decline(String),
    Fail(String),
}

fn take(node: Node, steps: Vec<Step>) -> BoxFuture<'static, Result<()>> {
    RUNS.set(RUNS.get() + 1);
    Box::pin(async move {
        let ann = node.entity::<Account>("ann");
        let relay = node.entity::<Teller>("relay");
        for step in steps {
            match step {
                Step::Read => {
                    ann.debits().await?;
                    node.child::<Clerk>("other").look().await?;
                    node.worker::<Counting>("k").count().await?;
                }
                Step::Debit => ann.debit().await?,
                Step::Cast => node.worker::<Plain>("k").cast().run(Vec::new())?,
                Step::Publish => node.topic::<u32>("news")?.publish(&1).await.map(drop)?,
                Step::CallChild => node.child::<Clerk>("other").run(Vec::new()).await?,
                Step::StartChild => node.start_child::<Clerk>("new", ()).await.map(drop)?,
                Step::DropCall => drop(timeout(SECOND / 10, node.entity::<Account>("slow").work()).await),
                Step::Try => drop(relay.run(vec![reject()]).await),
                Step::CallBusy => node.entity::<Account>("busy").within(SECOND).work().await?,
                Step::Relay(steps) => relay.run(steps).await?,
                Step::Reject(text) => return Err(Error::rejected(text)),
                Step::Decline(text) => return Err(Declined::Because(text).into()),
                Step::Fail(text) => return Err(Error::failed(text)),
            }
        }
        Ok(())
    })
}

fn reject() -> Step {
    Step::Reject("no".into())
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    debits: u32,
}

#[tumen::entity("account")]
impl Account {
    fn debit(&mut self) {
        self.debits += 1;
    }

    fn debits(&self) -> u32 {
        self.debits
    }

    async fn audit(&self, steps: Vec<Step>) -> Result<()> {
        take(NODE_OF_QUERY.take().unwrap(), steps).await
    }

    async fn work(&mut self) {
        sleep(SECOND).await;
    }

    #[http]
    fn export(&mut self, cx: &mut EntityContext<Self>, steps: Vec<Step>, out: StreamTo<u32>) -> Result<()> {
        self.debits += 1;
        let work = take(cx.node_handle().clone(), steps);
        cx.spawn(&out.name(), async move { out.fail(work.await.unwrap_err()) })
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Teller {}

#[tumen::entity("teller")]
impl Teller {
    #[http]
    async fn run(&mut self, cx: &mut EntityContext<Self>, steps: Vec<Step>) -> Result<()> {
        take(cx.node_handle().clone(), steps).await
    }
}

#[derive(Default)]
struct Plain;

#[tumen::worker("plain")]
impl Plain {
    #[http]
    async fn run(&mut self, cx: &mut Context<Self>, steps: Vec<Step>) -> Result<()> {
        take(cx.node_handle().clone(), steps).await
    }
}

#[derive(Default)]
struct Counting(u32);

#[tumen::worker("counting")]
impl Counting {
    fn count(&self) -> u32 {
        self.0
    }

    #[http]
    async fn run(&mut self, cx: &mut Context<Self>, steps: Vec<Step>) -> Result<()> {
        self.0 += 1;
        take(cx.node_handle().clone(), steps).await
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Logged {
    sum: u32,
}

#[tumen::worker("logged", replicated)]
impl Logged {
    fn apply(&mut self, number: u32) {
        self.sum += number;
    }

    #[http]
    async fn run(&mut self, cx: &mut Context<Self>, steps: Vec<Step>) -> Result<()> {
        take(cx.node_handle().clone(), steps).await
    }
}

#[derive(Default)]
struct Clerk;

#[tumen::child("clerk")]
impl Clerk {
    fn look(&self) {}

    #[http]
    async fn run(&mut self, cx: &mut ChildContext<Self>, steps: Vec<Step>) -> Result<()> {
        take(cx.node_handle().clone(), steps).await
    }
}

async fn start() -> TestCluster {
    let cluster = TestCluster::new(2)
        .seed(1)
        .start(|node| {
            node.partitions(2)
                .register::<Account>()
                .register::<Teller>()
                .register::<Plain>()
                .register::<Counting>()
                .register::<Logged>()
                .register::<Clerk>()
        })
        .await;
    for name in ["k", "other"] {
        cluster.node(0).start_child::<Clerk>(name, ()).await.unwrap();
    }
    cluster
}

/// Gives the account `busy` more work than fits into a call's deadline.
async fn overload(cluster: &TestCluster) {
    let busy = cluster.node(0).entity::<Account>("busy").within(20 * SECOND);
    tokio::spawn(async move { join_all((0..30).map(|_| busy.work())).await });
    sleep(17 * SECOND + SECOND / 10).await;
}

async fn post(cluster: &TestCluster, node: usize, path: &str, steps: &[Step]) -> (u16, Value) {
    let body = json!({ "steps": steps }).to_string();
    let (status, answer) = http(cluster, node, &format!("POST /{path}/k/run"), &[], &body).await;
    (status, serde_json::from_str::<Value>(&answer).unwrap()["error"].take())
}

/// Returns the error for these steps. It is the same for each sort of actor, on the client's node and on another.
async fn error_of(cluster: &TestCluster, steps: &[Step]) -> (u16, Value) {
    let first = post(cluster, 0, PATHS[0], steps).await;
    for path in PATHS {
        for node in 0..2 {
            assert_eq!(post(cluster, node, path, steps).await, first, "{path} from {node}: {steps:?}");
        }
    }
    first
}

#[tokio::test]
async fn a_query_that_calls_or_casts_may_have_changed_something() {
    let cluster = start().await;
    let cases =
        [(vec![reject()], Some(false)), (vec![Step::Cast, reject()], None), (vec![Step::Debit], None)];
    for (steps, changed) in cases {
        NODE_OF_QUERY.set(Some(cluster.node(0)));
        let error = cluster.node(0).entity::<Account>("bob").audit(steps).await.unwrap_err();
        assert_eq!(error.changed(), changed, "{error}");
    }
}

#[tokio::test]
async fn no_text_of_a_user_decides_anything() -> Result<()> {
    let cluster = start().await;
    let mut runner = TestRunner::deterministic();
    let mixed = prop::collection::vec(prop::sample::select(&MARKERS[..]), 2);
    let mixed = (0..12).map(|_| mixed.new_tree(&mut runner).unwrap().current().concat());

    for text in MARKERS.map(str::to_owned).into_iter().chain(mixed).collect::<BTreeSet<_>>() {
        cluster.node(0).start_child::<Clerk>(&text, ()).await?;
        for (step, status, code) in [
            (Step::Reject(text.clone()), 422, "rejected"),
            (Step::Decline(text.clone()), 409, "rejected"),
            (Step::Fail(text.clone()), 500, "worker_failed"),
        ] {
            RUNS.set(0);
            let (found, error) = error_of(&cluster, std::slice::from_ref(&step)).await;
            assert_eq!((found, &error["code"], RUNS.take()), (status, &json!(code), 9), "{step:?}");
            let message = error["message"].as_str().unwrap();
            assert!(message.ends_with(&text), "{message}");

            for node in [cluster.node(0), cluster.node(1)] {
                let steps = || vec![Step::Relay(vec![step.clone()])];
                let calls = async {
                    [
                        node.entity::<Teller>(&text).run(steps()).await,
                        node.worker::<Plain>(&text).run(steps()).await,
                        node.worker::<Logged>(&text).run(steps()).await,
                        node.child::<Clerk>(&text).run(steps()).await,
                    ]
                };
                for error in tumen::http::with_identity(&text, calls)?.await.map(Result::unwrap_err) {
                    assert_eq!((error.code(), error.to_string().as_str()), (code, message));
                }
                assert_eq!(RUNS.take(), 8, "{step:?}");

                let teller = node.entity::<Teller>(format!("{status} {}", node.name()));
                let teller = teller.once_for(&text)?;
                for runs in [2, 0] {
                    let error = teller.run(steps()).await.unwrap_err();
                    assert_eq!(
                        (error.code(), error.to_string().as_str(), RUNS.take()),
                        (code, message, runs)
                    );
                }
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_failure_that_is_passed_on_keeps_its_code_and_its_actor() {
    let cluster = start().await;
    overload(&cluster).await;
    for step in [Step::CallBusy, Step::Relay(vec![Step::CallBusy])] {
        let (status, error) = error_of(&cluster, &[Step::Read, step]).await;
        assert_eq!(status, 503, "{error}");
        assert_eq!(error["code"], "overloaded");
        assert_eq!(error["changed"], false);
        assert_eq!(error["cause"]["actor"], "account/busy");
    }

    for node in [cluster.node(0), cluster.node(1)] {
        // A call behind a cast travels in the cast's link.
        let clerk = node.child::<Clerk>("k");
        clerk.cast().run(Vec::new()).unwrap();
        let error = clerk.run(vec![Step::CallBusy]).await.unwrap_err();
        assert!(error.is_safe_to_retry(), "{error}");

        let error = Declined::from(error);
        let cause = error.source().unwrap().downcast_ref::<ErrorCause>().unwrap();
        assert_eq!((&*cause.code, cause.actor.as_deref()), ("overloaded", Some("account/busy")));
    }
}

#[tokio::test]
async fn a_refusal_after_a_change_invites_no_retry() -> Result<()> {
    let cluster = start().await;
    overload(&cluster).await;
    let steps = [Step::Debit, Step::CallBusy];
    for (status, error) in [
        error_of(&cluster, &steps).await,
        error_of(&cluster, &[Step::Relay(steps.to_vec())]).await,
        post(&cluster, 0, "workers/counting", &[Step::CallBusy]).await,
    ] {
        assert_eq!(status, 500, "{error}");
        assert_eq!(error["code"], "worker_failed");
        assert_eq!(error["changed"], Value::Null);
        assert_eq!(error["cause"]["code"], "overloaded");
        assert!(!error.to_string().contains("nothing changed"), "{error}");
    }

    // The idempotency key stays unused.
    let teller = cluster.node(0).entity::<Teller>("k");
    let teller = teller.once_for("key")?;
    assert!(!teller.run(steps.to_vec()).await.unwrap_err().is_safe_to_retry());
    teller.run(Vec::new()).await
}

#[tokio::test]
async fn a_rejection_covers_all_that_its_handler_has_done() {
    let cluster = start().await;
    for step in [Step::Read, Step::Try] {
        assert_eq!(error_of(&cluster, &[step, reject()]).await.1["changed"], false);
    }
    for step in [Step::Debit, Step::Cast, Step::Publish, Step::CallChild, Step::StartChild] {
        let expected = json!({ "code": "rejected", "message": "rejected: no", "changed": null });
        assert_eq!(error_of(&cluster, &[step.clone(), reject()]).await, (422, expected), "{step:?}");
    }
    assert_eq!(post(&cluster, 0, PATHS[0], &[Step::DropCall, reject()]).await.1["changed"], Value::Null);

    let error = cluster.node(0).entity::<Teller>("k").run(vec![Step::Debit, reject()]).await.unwrap_err();
    assert_eq!(error.rejection().as_deref(), Some("no"));
}

#[tokio::test]
async fn a_stored_rejection_keeps_its_value_and_its_doubt() -> Result<()> {
    let cluster = start().await;
    for _ in 0..2 {
        let teller = cluster.node(0).entity::<Teller>("k");
        let teller = teller.once_for("key")?;
        let error = teller.run(vec![Step::Debit, Step::Decline("no".into())]).await.unwrap_err();
        assert_eq!(error.changed(), None);
        assert!(matches!(Declined::from(error), Declined::Because(_)));
        cluster.rolling_restart().await;
    }
    assert_eq!(RUNS.get(), 1);
    Ok(())
}

#[tokio::test]
async fn the_failure_of_a_stream_follows_its_handler() {
    let cluster = start().await;
    overload(&cluster).await;
    for (step, expected) in [
        (reject(), r#""code":"rejected""#),
        (Step::Decline("no".into()), r#""type":"Declined""#),
        (Step::CallBusy, r#""cause":{"code":"overloaded""#),
    ] {
        for node in 0..2 {
            let body = json!({ "steps": [step] }).to_string();
            let (_, events) = http(&cluster, node, "POST /entities/account/ann/export", &[], &body).await;
            assert!(events.contains(expected), "{events}");
            assert!(events.contains(r#""changed":null"#), "{events}");
        }
    }
}
