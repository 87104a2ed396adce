//! Children and singletons whose messages are methods.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;
use tumen::prelude::*;
use tumen::supervision::Supervision;
use tumen::testing::TestCluster;
use tumen::{Builder, CallOptions, IdempotencyKey, Myself, ReplyTo};

use crate::http_client::http;
use crate::{SECOND, assert_fails};

#[tumen::typed_error]
enum LogError {
    #[error("the log has {lines_max} lines", status = 409)]
    Full { lines_max: usize },
}

struct Log {
    lines: Vec<String>,
    lines_max: usize,
    reader: Option<ReplyTo<String>>,
}

#[tumen::child("log")]
impl Log {
    const SUPERVISION: Supervision = Supervision::new().restart_after(Duration::from_secs(3));

    async fn start(title: String, cx: &mut ChildContext<Self>, lines_max: usize) -> Result<Self> {
        let first = match cx.handed() {
            Some(handed) => String::from_utf8(handed.to_vec())?,
            None => title,
        };
        Ok(Self { lines: vec![first], lines_max, reader: None })
    }

    fn on_handover(&self) -> Option<String> {
        Some(self.lines.join("+"))
    }

    /// Adds a line.
    #[http]
    fn add(&mut self, line: String) -> Result<usize, LogError> {
        if self.lines.len() == self.lines_max {
            return Err(LogError::Full { lines_max: self.lines_max });
        }
        if let Some(reader) = self.reader.take() {
            reader.send(line.clone());
        }
        self.lines.push(line);
        Ok(self.lines.len())
    }

    fn lines(&self) -> Vec<String> {
        self.lines.clone()
    }

    #[http]
    fn next_line(&mut self, reply: ReplyTo<String>) -> Result<()> {
        if self.reader.is_some() {
            return Err(Error::rejected("another reader waits"));
        }
        self.reader = Some(reply);
        Ok(())
    }

    #[idempotent]
    async fn pause(&self, cx: &mut ChildContext<Self>, time: Duration) -> u64 {
        let fence = cx.fence().0;
        sleep(time).await;
        fence
    }

    fn write_later(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.timer("once").after(SECOND).add("timer".into())?;
        cx.schedule("often", 10 * SECOND).add("schedule".into())?;
        cx.spawn("writer", write(cx.myself()))
    }
}

async fn write(log: Myself<Log>) -> Result<()> {
    log.cast().add("cast".into())?;
    let count = log.lines().await?.len();
    log.add(format!("after {count}")).await?;
    Ok(())
}

/// A hand-written message that both kinds receive.
#[derive(Serialize, Deserialize)]
struct Count;

impl Message for Count {
    type Reply = usize;
}

impl Receive<Count> for Log {
    async fn receive(&mut self, _: Count, _: &mut ChildContext<Self>) -> Result<usize> {
        Ok(self.lines.len())
    }
}

#[derive(Default)]
struct Empty;

#[tumen::child("empty")]
impl Empty {}

impl Receive<Count> for Empty {
    async fn receive(&mut self, _: Count, _: &mut ChildContext<Self>) -> Result<usize> {
        Ok(0)
    }
}

/// Starts a cluster with the child `logs/a`.
async fn start(lines_max: usize) -> Result<TestCluster> {
    let register = |node: Builder| {
        node.child::<Log>(|c| c.receives_http::<Count>("count")).child::<Empty>(|c| c.receives::<Count>())
    };
    let cluster = TestCluster::new(3).seed(1).start(register).await;
    let node = cluster.node(0);
    let log = node.start_child::<Log>("logs/a", ("title".into(), lines_max)).await?;
    assert_eq!(log.via(&node).lines().await?, ["title"]);
    node.await_visible("logs/a").await?;
    Ok(cluster)
}

#[tokio::test]
async fn calls_and_casts_keep_their_order_and_follow_a_move() -> Result<()> {
    let cluster = start(4).await?;
    let node = cluster.node(1);
    let log = node.child::<Log>("logs/a");
    log.cast().add("a".into())?;
    log.cast_within(SECOND).add("b".into()).await?;
    assert_eq!(log.add("c".into()).await?, 4);
    assert!(matches!(log.add("d".into()).await, Err(LogError::Full { lines_max: 4 })));
    assert_eq!(log.call(Count).await?, 4);
    node.admin().move_child("logs/a").await?;
    sleep(SECOND).await;
    assert_eq!(log.lines().await?, ["title+a+b+c"]);

    assert!(matches!(node.child::<Log>("").lines().await, Err(Error::BadName(_))));
    assert!(matches!(node.child::<Log>("nobody").cast().lines(), Err(Error::NotFound(_))));
    node.start_child::<Empty>("empty", ()).await?;
    assert_fails(node.child::<Log>("empty").lines().await, "log.lines");
    Ok(())
}

#[tokio::test]
async fn options_attributes_and_constants_have_their_effect() -> Result<()> {
    let cluster = start(9).await?;
    let holder = cluster.node(0).lookup("logs/a").unwrap().unwrap();
    let host = cluster.number_of(&holder.node.node);
    let node = cluster.node((host + 1) % 3);
    let log = node.child::<Log>("logs/a");
    let within = |within| log.with_options(CallOptions { within, ..node.call_options() });
    assert_eq!(within(SECOND / 2).pause(SECOND).await.unwrap_err().code(), "timeout");
    let with_key = CallOptions { idempotency_key: IdempotencyKey::new("once").ok(), ..node.call_options() };
    assert_fails(log.with_options(with_key).lines().await, "stores no idempotency keys");

    let patient = within(30 * SECOND);
    let crash = async {
        sleep(SECOND).await;
        cluster.crash(host).await;
    };
    let (fence, ()) = tokio::join!(patient.pause(2 * SECOND), crash);
    assert!(fence? > holder.fence.0, "the next instance answers an idempotent call");
    assert_eq!(patient.pause(4 * SECOND).await.unwrap_err().code(), "worker_failed");
    Ok(())
}

#[tokio::test]
async fn tasks_timers_and_schedules_call_methods() -> Result<()> {
    let cluster = start(9).await?;
    let log = cluster.node(2).child::<Log>("logs/a");
    log.write_later().await?;
    sleep(25 * SECOND).await;
    assert_eq!(log.lines().await?, ["title", "cast", "after 2", "timer", "schedule", "schedule"]);
    Ok(())
}

#[tokio::test]
async fn a_method_replies_later_or_rejects_at_once() -> Result<()> {
    let cluster = start(9).await?;
    let log = cluster.node(2).child::<Log>("logs/a");
    let write = async || {
        sleep(SECOND).await;
        assert_fails(log.next_line().await, "another reader waits");
        log.add("news".into()).await.unwrap();
    };
    assert_eq!(tokio::join!(log.next_line(), write()).0?, "news");
    let request = http(&cluster, 1, "POST /children/log/logs%2Fa/next_line", &[], "");
    assert_eq!(tokio::join!(request, write()).0, (200, r#""news""#.into()));
    Ok(())
}

#[tokio::test]
async fn marked_methods_have_routes_for_children_of_their_kind() -> Result<()> {
    let cluster = start(2).await?;
    cluster.node(1).start_child::<Empty>("empty", ()).await?;
    let post =
        async |path: &str, body: &str| http(&cluster, 1, &format!("POST /children{path}"), &[], body).await;
    let line = r#"{"line": "a"}"#;
    let with_key =
        http(&cluster, 1, "POST /children/log/logs%2Fa/add", &[("idempotency-key", "k")], line).await;
    assert_eq!(with_key.0, 422, "{with_key:?}");
    assert_eq!(post("/log/logs%2Fa/add?send=true", line).await.0, 400);
    assert_eq!(post("/log/logs%2Fa/add", "{}").await.0, 400);
    assert_eq!(post("/log/logs%2Fa/add", line).await, (200, "2".into()));
    let (status, full) = post("/log/logs%2Fa/add", line).await;
    assert!(status == 409 && full.contains(r#""lines_max":2"#), "{status} {full}");
    assert_eq!(post("/log/logs%2Fa/count", "").await, (200, "2".into()));
    for path in ["/log/logs%2Fa/lines", "/log/nobody/count", "/log/empty/count", "/empty/empty/count"] {
        assert_eq!(post(path, "").await.0, 404, "{path}");
    }
    assert_eq!(post("", r#"{"name": "log", "kind": "log", "args": ["b", 5]}"#).await.0, 201);
    assert_eq!(post("/log/log/add", line).await, (200, "2".into()));
    assert_eq!(post("/log/move", "").await.0, 202);

    let api: Value = http(&cluster, 0, "GET /openapi.json", &[], "").await.1.parse().unwrap();
    let add = &api["paths"]["/children/log/{key}/add"]["post"];
    assert_eq!(add["summary"], json!("Adds a line."));
    let text = add.to_string();
    assert!(text.contains("LogError") && !text.contains("Idempotency-Key"), "{text}");
    Ok(())
}
