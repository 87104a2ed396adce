//! What the caller of a failed handler learns: the code, the cause, and whether anything changed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::error::Error as _;

use futures_util::future::BoxFuture;
use proptest::prelude::{Strategy, prop};
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tumen::StreamTo;
use tumen::axum::{self, Router};
use tumen::error::ErrorCause;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::{HttpClient, http};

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
    DebitOnce,
    /// A debit that tumen doesn't see.
    DebitInTask,
    Cast,
    Publish,
    CallChild,
    StartChild,
    DropCall,
    /// A call that is rejected, which the handler ignores.
    Try,
    CallBusy,
    /// Another handler passes on a rejection, which this one ignores.
    TryBusy,
    Relay(Vec<Self>),
    Reject(String),
    Decline(String),
    Fail(String),
}

fn take(node: Node, steps: Vec<Step>) -> BoxFuture<'static, Result<()>> {
    // `Step::Cast` sends an empty list.
    RUNS.set(RUNS.get() + u32::from(!steps.is_empty()));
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
                Step::DebitOnce => ann.once_for("debit")?.debit().await?,
                Step::DebitInTask => {
                    let ann = ann.clone();
                    tokio::spawn(async move { ann.debit().await }).await.unwrap()?;
                }
                Step::Cast => node.worker::<Plain>("k").cast().run(Vec::new())?,
                Step::Publish => node.topic::<u32>("news")?.publish(&1).await.map(drop)?,
                Step::CallChild => node.child::<Clerk>("other").run(Vec::new()).await?,
                Step::StartChild => node.start_child::<Clerk>("new", ()).await.map(drop)?,
                Step::DropCall => drop(timeout(SECOND / 10, node.entity::<Account>("slow").work()).await),
                Step::Try => drop(relay.run(vec![reject()]).await),
                Step::CallBusy => node.entity::<Account>("busy").within(SECOND / 10).work().await?,
                Step::TryBusy => drop(relay.run(vec![Step::CallBusy]).await),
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

    #[limit("single")]
    async fn work(&mut self) {
        sleep(25 * SECOND).await;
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

    /// Sends nearly a quarter of one entity's share of the delayed messages.
    fn flood(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        let steps = vec![Step::Reject("x".repeat(1_000_000))];
        (0..4).try_for_each(|_| cx.send_to_after::<Self>("other", 3600 * SECOND).run(steps.clone()))
    }

    async fn flood_later(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        self.flood(cx)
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

#[derive(Deserialize)]
struct Steps {
    steps: Vec<Step>,
}

async fn run_in_route(node: Node, body: String) -> Result<()> {
    let Steps { steps } = serde_json::from_str(&body).unwrap();
    take(node, steps).await
}

async fn start() -> TestCluster {
    let cluster = TestCluster::new(2)
        .seed(1)
        .start(|node| {
            node.partitions(2)
                .limit("single", tumen::limits::Limit::concurrent(1))
                .register::<Account>()
                .register::<Teller>()
                .register::<Plain>()
                .register::<Counting>()
                .register::<Logged>()
                .register::<Clerk>()
                .routes(Router::new().route("/api/k/run", axum::routing::post(run_in_route)))
        })
        .await;
    for name in ["k", "other"] {
        cluster.node(0).start_child::<Clerk>(name, ()).await.unwrap();
    }
    cluster
}

/// Takes the only permit, so that the calls of the account `busy` are rejected.
async fn overload(cluster: &TestCluster) {
    let mut keys = (0..).map(|n| format!("holder-{n}"));
    let on_same_node = keys.find(|key| cluster.primary_of(key) == cluster.primary_of("busy")).unwrap();
    let holder = cluster.node(0).entity::<Account>(on_same_node);
    tokio::spawn(async move { holder.work().await });
    sleep(SECOND).await;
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
#[ignore = "slow: .ci/run simulated runs it"]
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
        assert_eq!(error["cause"]["actor"], "account/busy");
    }

    for node in [cluster.node(0), cluster.node(1)] {
        // A call behind a cast travels in the cast's link.
        let clerk = node.child::<Clerk>("k");
        clerk.cast().run(Vec::new()).unwrap();
        let error = clerk.run(vec![Step::CallBusy]).await.unwrap_err();
        assert_eq!(error.code(), "overloaded");

        let error = Declined::from(error);
        let cause = error.source().unwrap().downcast_ref::<ErrorCause>().unwrap();
        assert_eq!((&*cause.code, cause.actor.as_deref()), ("overloaded", Some("account/busy")));
    }
}

#[tokio::test]
async fn a_rejection_after_a_change_invites_no_retry() {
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
}

#[tokio::test]
async fn a_rejection_after_unseen_work_keeps_its_code_and_invites_no_retry() {
    let cluster = start().await;
    overload(&cluster).await;
    let steps = [Step::DebitInTask, Step::CallBusy];
    let body = json!({ "steps": steps }).to_string();
    for path in PATHS.into_iter().chain(["api"]) {
        for node in 0..2 {
            let (status, error) = post(&cluster, node, path, &steps).await;
            assert_eq!(
                (status, &error["code"], &error["changed"]),
                (503, &json!("overloaded"), &Value::Null)
            );
            assert!(!error.to_string().contains("nothing changed"), "{path}: {error}");
            assert!(!error.to_string().contains("retry"), "{path}: {error}");
        }
        let response = HttpClient::of(&cluster).open(&format!("POST /{path}/k/run"), &[], body.clone()).await;
        assert_eq!(response.headers().get("retry-after"), None, "{path}");
    }

    let teller = cluster.node(0).entity::<Teller>("k");
    assert!(!teller.run(steps.to_vec()).await.unwrap_err().is_safe_to_retry());
    assert_eq!(teller.run(vec![Step::TryBusy, reject()]).await.unwrap_err().changed(), None);

    let before_any_handler = cluster.node(0).entity::<Account>("busy").within(SECOND).work().await;
    assert!(before_any_handler.unwrap_err().is_safe_to_retry());
}

#[tokio::test]
async fn a_full_backlog_keeps_its_variant_and_is_certain_only_without_async() {
    let cluster = start().await;
    for _ in 0..4 {
        cluster.node(0).entity::<Teller>("k").flood().await.unwrap();
    }

    for node in [cluster.node(0), cluster.node(1)] {
        let teller = node.entity::<Teller>("k");
        for (error, changed) in [(teller.flood().await, Some(false)), (teller.flood_later().await, None)] {
            let error = error.unwrap_err();
            assert!(matches!(error, Error::BacklogFull(_)), "{error:?}");
            assert_eq!(error.changed(), changed);
            assert_eq!(error.is_safe_to_retry(), changed.is_some());
            assert_eq!(error.to_string().contains("nothing changed"), changed.is_some(), "{error}");
        }
    }
}

#[tokio::test]
async fn the_rejection_of_a_route_covers_its_calls() {
    let cluster = start().await;
    assert_eq!(post(&cluster, 0, "api", &[Step::Read, reject()]).await.1["changed"], false);
    let expected = json!({ "code": "rejected", "message": "rejected: no", "changed": null });
    assert_eq!(post(&cluster, 0, "api", &[Step::Debit, reject()]).await, (422, expected));
}

#[tokio::test]
async fn an_idempotency_key_runs_a_rejected_handler_again_only_if_that_repeats_nothing() -> Result<()> {
    let cluster = start().await;
    overload(&cluster).await;
    let ann = cluster.node(0).entity::<Account>("ann");
    for path in ["entities/teller", "workers/logged"] {
        for (step, runs) in [(Step::Cast, 1), (Step::Debit, 4), (Step::DebitOnce, 4), (Step::Read, 4)] {
            let before = ann.debits().await?;
            let key = format!("{step:?}");
            let body = json!({ "steps": [step, Step::CallBusy] }).to_string();
            RUNS.set(0);
            for node in [0, 1, 0, 1] {
                let request = format!("POST /{path}/k/run");
                let (_, answer) = http(&cluster, node, &request, &[("idempotency-key", &key)], &body).await;
                assert!(answer.contains(r#""changed":null"#), "{answer}");
            }
            assert_eq!(RUNS.get(), runs, "{path} {key}");
            assert!(ann.debits().await? <= before + 1, "{path} {key}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_rejection_after_a_cast_has_its_released_variant() -> Result<()> {
    let cluster = start().await;
    let steps = || vec![Step::Cast, reject()];
    for node in [cluster.node(0), cluster.node(1)] {
        let teller = node.entity::<Teller>("k");
        for result in [
            teller.run(steps()).await,
            teller.run(vec![Step::Relay(steps())]).await,
            teller.once_for("key")?.run(steps()).await,
            node.worker::<Plain>("k").run(steps()).await,
            node.worker::<Logged>("k").run(steps()).await,
            node.child::<Clerk>("k").run(steps()).await,
        ] {
            let error = result.unwrap_err();
            assert!(matches!(&error, Error::Call(CallError::Rejected(text)) if text == "no"), "{error:?}");
            assert_eq!(error.changed(), None);
            assert_eq!(error.code(), "rejected");
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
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
