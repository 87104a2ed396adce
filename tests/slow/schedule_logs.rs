//! What a node logs about schedules, and what becomes of those that an older version has stored.

use std::cell::{Cell, RefCell};
use std::time::{Duration, UNIX_EPOCH};

use serde_json::json;
use tokio::time::sleep;
use tracing::subscriber::DefaultGuard;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen_core::names::Name;
use tumen_core::names::children::schedules::key_of;

use crate::http_client::HttpClient;
use crate::{SECOND, assert_fails};

const DAY: Duration = Duration::from_secs(86_400);
/// Friday, 1 January 2027, at 13:00 UTC.
const FRIDAY: Duration = Duration::from_secs(1_798_761_600 + 13 * 3600);

thread_local! {
    static LOG: RefCell<Vec<u8>> = RefCell::default();
    /// What the next instance sets.
    static TIMES: Cell<Option<&'static str>> = const { Cell::new(None) };
    /// The days of January on which runs were due.
    static RUNS: RefCell<Vec<u64>> = RefCell::default();
}

struct Job;

#[tumen::child("job")]
impl Job {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        if let Some(times) = TIMES.get() {
            cx.schedule("work", times).work()?;
        }
        Ok(Self)
    }

    fn set(&mut self, name: String, times: String, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.schedule(&name, times).work()
    }

    fn set_timer(&mut self, times: String, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.cron("timer", &times, Self::MESSAGES.work())
    }

    fn work(&mut self, cx: &mut ChildContext<Self>) {
        let due = cx.scheduled_run().unwrap().due().duration_since(UNIX_EPOCH).unwrap();
        RUNS.with_borrow_mut(|runs| runs.push(due.as_secs() / 86_400 - FRIDAY.as_secs() / 86_400 + 1));
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Plan;

#[tumen::entity("plan")]
impl Plan {
    fn subscribe(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.schedule("renewal", 20 * SECOND).renew()
    }

    fn renew(&mut self) {}
}

struct LogWriter;

impl std::io::Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        LOG.with_borrow_mut(|log| log.write(bytes))
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Takes the lines about schedules that this thread has logged.
async fn lines() -> Vec<String> {
    sleep(SECOND).await;
    String::from_utf8(LOG.take()).unwrap().lines().map(str::to_owned).collect()
}

async fn start() -> (TestCluster, tracing::Dispatch, DefaultGuard) {
    // With only one subscriber, tracing lets the first thread that reaches a line decide whether anybody wants it.
    let other = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let log = tracing_subscriber::fmt().with_env_filter("tumen::schedules=info").with_ansi(false);
    let guard = tracing::subscriber::set_default(log.with_writer(|| LogWriter).finish());

    let setup = |node: tumen::Builder| node.partitions(1).register::<Job>().register::<Plan>();
    let cluster = TestCluster::new(1).seed(1).disks().start(setup).await;
    cluster.set_clock(0, UNIX_EPOCH + FRIDAY);
    cluster.node(0).start_singleton::<Job>("job", ()).await.unwrap();
    (cluster, other, guard)
}

/// Stores the schedule as 0.1.7 does, with its next run on Saturday at noon, and lets a new instance set it.
async fn upgrade(cluster: &TestCluster, times: &'static str) {
    let now = FRIDAY.as_millis() as u64;
    let next = now + 23 * 3_600_000;
    let progress =
        json!({ "times": times, "last_ms": now, "next_ms": next, "attempts": 0, "attempted_ms": 0 });
    let key = key_of(&Name::new("job").unwrap()).to_string();
    let record = json!({ "key": key, "value": json!({ "work": progress }).to_string() });
    let response = HttpClient::of(cluster).send("POST /backup/meta", record.to_string()).await;
    assert_eq!(response.0, 200, "{response:?}");

    TIMES.set(Some(times));
    restart_job(cluster).await;
}

async fn restart_job(cluster: &TestCluster) {
    let order = r#"{"role":"child","name":"job"}"#;
    assert_eq!(HttpClient::of(cluster).send("POST /cluster/actors/restart", order).await.0, 200);
    sleep(5 * SECOND).await;
}

#[track_caller]
fn assert_lines(lines: &[String], expected: &[&[&str]]) {
    assert_eq!(lines.len(), expected.len(), "{lines:#?}");
    for (line, parts) in lines.iter().zip(expected) {
        assert!(parts.iter().all(|part| line.contains(part)), "{line}");
    }
}

#[tokio::test]
async fn the_next_three_runs_are_logged_when_times_are_set_or_changed() {
    let (cluster, _other, _guard) = start().await;
    let job = cluster.node(0).child::<Job>("job");

    job.set("work".into(), "0 9 */1 * 1-5".into()).await.unwrap();
    let next = "Mon 2027-01-04 09:00:00 UTC, Tue 2027-01-05 09:00:00 UTC, Wed 2027-01-06 09:00:00 UTC";
    assert_lines(&lines().await, &[&["INFO", "job", "work", "0 9 */1 * 1-5", next]]);

    job.set("work".into(), "0 9 */1 * 1-5".into()).await.unwrap();
    TIMES.set(Some("0 9 */1 * 1-5"));
    restart_job(&cluster).await;
    assert_lines(&lines().await, &[]);

    job.set("work".into(), "CRON_TZ=Europe/Berlin 0 8 * * FRI-MON".into()).await.unwrap();
    assert_lines(&lines().await, &[&["Sat 2027-01-02 08:00:00 CET, Sun 2027-01-03 08:00:00 CET, Mon"]]);

    job.set_timer("0 0 12 ? * TUE-SAT".into()).await.unwrap();
    assert_lines(&lines().await, &[&["INFO", "timer", "Sat 2027-01-02 12:00:00"]]);
}

#[tokio::test]
async fn many_entities_log_few_lines() {
    let (cluster, _other, _guard) = start().await;
    for key in 0..100 {
        cluster.node(0).entity::<Plan>(key.to_string()).subscribe().await.unwrap();
    }
    let line: &[&str] = &["plan", "renewal", "in 20s, in 40s, in "];
    assert_lines(&lines().await, &[line; 3]);
}

#[tokio::test]
async fn a_stored_schedule_whose_days_change_is_named_once_and_skips_its_previous_next_run() {
    let (cluster, _other, _guard) = start().await;
    upgrade(&cluster, "0 0 12 ? * 2-6 *").await;
    assert_lines(&lines().await, &[&["WARN", "other days", "job", "work"], &["next=\"Mon 2027-01-04"]]);

    restart_job(&cluster).await;
    cluster.advance(5 * DAY).await;
    assert_eq!(RUNS.take(), [4, 5, 6]);
    assert_lines(&lines().await, &[]);
}

#[tokio::test]
async fn a_stored_schedule_that_would_be_rejected_is_named_and_continues() {
    let (cluster, _other, _guard) = start().await;
    let times = "0 0 12 * * 2-6 *";
    upgrade(&cluster, times).await;
    let warning: &[&str] = &["WARN", "keeps its times", "job", "work", "in Quartz"];
    assert_lines(&lines().await, &[warning]);

    cluster.advance(5 * DAY).await;
    assert_eq!(RUNS.take(), [2, 5, 6]);

    cluster.rolling_restart().await;
    sleep(5 * SECOND).await;
    assert_lines(&lines().await, &[warning]);

    let job = cluster.node(0).child::<Job>("job");
    assert_fails(job.set("other".into(), times.into()).await, "MON,TUE,WED,THU,FRI in Quartz");
    assert_fails(job.set_timer(times.into()).await, "MON,TUE,WED,THU,FRI in Quartz");
}

#[tokio::test]
async fn new_times_whose_dates_have_passed_are_a_warning() {
    let (cluster, _other, _guard) = start().await;
    let job = cluster.node(0).child::<Job>("job");
    job.set("work".into(), "0 0 9 * * * 2020".into()).await.unwrap();
    assert_lines(&lines().await, &[&["WARN", "work", "dates have passed"]]);

    job.set_timer("0 0 9 * * * 2020".into()).await.unwrap();
    assert_lines(&lines().await, &[&["WARN", "timer", "dates have passed"]]);
    assert_fails(job.set_timer("0 0 9 29 2 * 2027".into()).await, "never");
    assert_fails(job.set("work".into(), "0 0 9 29 2 * 2027".into()).await, "never");
}
