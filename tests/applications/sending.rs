//! Entities send messages to each other: once, in order, and back to the sender if they are rejected.

pub(crate) mod backups;
mod bank;
mod limits;

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, MessageBacklog, Returned};
use tumen_actors::call_chain::{current, traced};
use tumen_actors::calls::call_durations::Outcome;
use tumen_actors::trace::Step;
use tumen_core::trace_context::TraceContext;

use crate::http_client::http;
use crate::{SECOND, assert_fails};

/// Notes what it gets, and passes notes on.
#[derive(Default, Serialize, Deserialize)]
struct Desk {
    notes: Vec<String>,
    is_broken: bool,
    is_picky: bool,
}

messages! {
    Note(String) -> ();
    Pass(String, Vec<String>) -> ();
    PassLater(String, Duration, String) -> ();
    PassAndFail(String) -> ();
    PassNovelty(String) -> ();
    Novelty -> ();
    Countdown(u32) -> ();
    Set(bool, bool) -> ();
    Leave(String) -> ();
    Notes -> Vec<String>;
}

impl Entity for Desk {
    const KIND: &'static str = "desk";
    const RETRY_MESSAGES_FOR: Duration = Duration::from_secs(40);

    async fn on_returned(&mut self, returned: Returned, _: &mut EntityContext<Self>) -> Result<()> {
        assert!(returned.message::<Countdown>().is_none());
        let Some(Note(note)) = returned.message().filter(|_| !self.is_picky) else {
            return Err(Error::rejected("not mine"));
        };
        self.notes.push(format!("{note} from {}/{}: {}", returned.kind(), returned.key(), returned.reason()));
        Ok(())
    }
}

impl EntityHandler<Note> for Desk {
    async fn handle(&mut self, Note(note): Note, _: &mut EntityContext<Self>) -> Result<()> {
        let trace = current().trace().map(|trace| format!(" in {:x}", trace.trace_id));
        self.notes.push(note.chars().take(20).collect::<String>() + &trace.unwrap_or_default());
        match (self.is_broken, self.is_picky) {
            (true, _) => Err(Error::failed("out of ink")),
            (_, true) => Err(Error::rejected("no thanks")),
            _ => Ok(()),
        }
    }
}

impl EntityHandler<Pass> for Desk {
    async fn handle(&mut self, Pass(to, notes): Pass, cx: &mut EntityContext<Self>) -> Result<()> {
        notes.into_iter().try_for_each(|note| cx.send::<Self>(&to, Note(note)))
    }
}

impl EntityHandler<PassLater> for Desk {
    async fn handle(
        &mut self,
        PassLater(to, delay, note): PassLater,
        cx: &mut EntityContext<Self>,
    ) -> Result<()> {
        cx.send_after::<Self>(to, delay, Note(note))
    }
}

impl EntityHandler<PassAndFail> for Desk {
    async fn handle(&mut self, PassAndFail(to): PassAndFail, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.send::<Self>(to, Note("never".into()))?;
        Err(Error::rejected("changed my mind"))
    }
}

impl EntityHandler<PassNovelty> for Desk {
    async fn handle(&mut self, PassNovelty(to): PassNovelty, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.send::<Self>(&to, Novelty)?;
        cx.send::<Self>(&to, Note("after".into()))
    }
}

impl EntityHandler<Novelty> for Desk {
    async fn handle(&mut self, _: Novelty, _: &mut EntityContext<Self>) -> Result<()> {
        self.notes.push("novelty".into());
        Ok(())
    }
}

impl EntityHandler<Countdown> for Desk {
    async fn handle(&mut self, Countdown(left): Countdown, cx: &mut EntityContext<Self>) -> Result<()> {
        self.notes.push(left.to_string());
        let key = cx.key().to_owned();
        if left > 0 { cx.send::<Self>(key, Countdown(left - 1)) } else { Ok(()) }
    }
}

impl EntityHandler<Set> for Desk {
    async fn handle(&mut self, Set(is_broken, is_picky): Set, _: &mut EntityContext<Self>) -> Result<()> {
        (self.is_broken, self.is_picky) = (is_broken, is_picky);
        Ok(())
    }
}

impl EntityHandler<Leave> for Desk {
    async fn handle(&mut self, Leave(to): Leave, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.delete();
        cx.send::<Self>(to, Note("bye".into()))
    }
}

impl EntityQuery<Notes> for Desk {
    fn query(&self, _: Notes) -> Result<Vec<String>> {
        Ok(self.notes.clone())
    }
}

fn desks_of(node: Builder, knows_novelty: bool) -> Builder {
    node.entity::<Desk>(|e| {
        let e = e.handles_http::<Note>("note").handles_http::<Pass>("pass").handles::<PassLater>();
        let e = e.handles::<PassAndFail>().handles::<PassNovelty>().handles::<Countdown>().handles::<Set>();
        let e = e.handles::<Leave>().queries_http::<Notes>("notes");
        if knows_novelty { e.handles::<Novelty>() } else { e }
    })
}

fn desks(node: Builder) -> Builder {
    desks_of(node, false)
}

fn desk(cluster: &TestCluster, key: &str) -> EntityRef<Desk> {
    cluster.any_node().entity(key)
}

fn pass<const N: usize>(to: &str, notes: [&str; N]) -> Pass {
    Pass(to.into(), notes.map(String::from).into())
}

async fn notes(cluster: &TestCluster, key: &str) -> Vec<String> {
    sleep(SECOND / 2).await;
    desk(cluster, key).query(Notes).await.unwrap()
}

async fn backlog(cluster: &TestCluster) -> MessageBacklog {
    cluster.any_node().admin().message_backlog().await.unwrap()
}

/// Waits until no message has waited for half a second.
async fn drain(cluster: &TestCluster) {
    let begun = Instant::now();
    let mut empty = 0;
    while empty < 2 {
        sleep(SECOND / 2).await;
        let backlog = backlog(cluster).await;
        empty = if backlog.waiting == 0 { empty + 1 } else { 0 };
        assert!(begun.elapsed() < 20 * SECOND, "{backlog:?}");
    }
}

async fn health(cluster: &TestCluster) -> String {
    sleep(2 * SECOND).await;
    http(cluster, 0, "GET /health/cluster", &[], "").await.1
}

#[tokio::test]
async fn messages_leave_with_their_handler_or_not_at_all() {
    let cluster = TestCluster::new(3).seed(1).start(desks).await;
    let ann = desk(&cluster, "ann");
    assert_fails(ann.call(PassAndFail("ben".into())).await, "changed my mind");
    assert_fails(
        ann.call(Pass("ben".into(), vec!["first".into(), "x".repeat(2 << 20)])).await,
        "at most 1048576 bytes",
    );
    assert_fails(ann.call(Pass("ben".into(), vec![String::new(); 4097])).await, "may send 4096 messages");
    assert_fails(ann.call(pass("", ["1"])).await, "the key has 0 bytes");
    assert_fails(ann.call(PassNovelty("ben".into())).await, "no registered handler");
    ann.call(pass("ben", ["1", "2"])).await.unwrap();
    ann.call(Leave("ben".into())).await.unwrap();
    desk(&cluster, "cat").call(Countdown(3)).await.unwrap();
    assert_eq!(notes(&cluster, "ben").await, ["1", "2", "bye"]);
    assert_eq!(notes(&cluster, "cat").await, ["3", "2", "1", "0"]);
    assert!(cluster.node(0).entities::<Desk>().get("ann").await.unwrap().is_none());
    assert_eq!(backlog(&cluster).await.waiting, 0);
}

#[tokio::test]
async fn delayed_messages_come_on_time_through_a_restart_of_all_nodes() {
    let cluster = TestCluster::new(3).seed(2).disks().start(desks).await;
    let begun = Instant::now();
    desk(&cluster, "ann").call(PassLater("ben".into(), 12 * SECOND, "second".into())).await.unwrap();
    desk(&cluster, "ben").send_after(10 * SECOND, Note("first".into())).await.unwrap();
    desk(&cluster, "ann").call(PassLater("ben".into(), Duration::MAX, "never".into())).await.unwrap();
    assert_eq!(backlog(&cluster).await.delayed, 3);
    sleep(SECOND).await;
    futures_util::future::join_all((0..3).map(|node| cluster.crash(node))).await;
    futures_util::future::join_all((0..3).map(|node| cluster.restart(node))).await;
    cluster.settle().await;
    for (second, due) in [(9, &[][..]), (11, &["first"]), (13, &["first", "second"])] {
        tokio::time::sleep_until(begun + second * SECOND).await;
        assert_eq!(notes(&cluster, "ben").await, due);
    }
    assert_eq!(backlog(&cluster).await.delayed, 1);
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn a_rejected_message_returns_once_and_is_then_a_dead_letter_for_an_operator() {
    let cluster = TestCluster::new(3).seed(3).start(desks).await;
    let ann = desk(&cluster, "ann");
    let ben = desk(&cluster, "ben");
    ben.call(Set(false, true)).await.unwrap();
    ann.call(pass("ben", ["1"])).await.unwrap();
    assert_eq!(notes(&cluster, "ann").await, ["1 from desk/ben: no thanks"]);

    ann.call(Set(false, true)).await.unwrap();
    ann.call(pass("ben", ["2"])).await.unwrap();
    ben.send(Note("3".into())).await.unwrap();
    ben.send(Note("4".into())).await.unwrap();
    assert!(health(&cluster).await.contains("nobody took 3 messages"));
    cluster.crash(cluster.primary_of("ben")).await;
    cluster.rolling_restart().await;
    let node = cluster.node(1);
    let mut dead = Vec::<tumen::UndeliveredMessage>::new();
    while let Some(next) =
        node.admin().dead_letters(dead.last().map_or("", |last| &last.id), 1).await.unwrap().pop()
    {
        dead.push(next);
    }
    dead.sort_by_key(|letter| letter.message.to_string());
    let [second, third, fourth] = &dead[..] else { panic!("{dead:?}") };
    assert_eq!(
        (&*second.to, second.returned.as_deref(), &*second.error),
        ("desk/ann", Some("no thanks"), "not mine")
    );
    assert_eq!((&third.from, third.message.as_str(), &*third.error), (&None, Some("3"), "no thanks"));

    desk(&cluster, "ann").call(Set(false, false)).await.unwrap();
    desk(&cluster, "ben").call(Set(false, false)).await.unwrap();
    node.admin().retry_message(&second.id).await.unwrap();
    assert_eq!(
        http(&cluster, 0, &format!("POST /cluster/messages/{}/retry", third.id), &[], "").await.0,
        204
    );
    assert_eq!(http(&cluster, 0, &format!("DELETE /cluster/messages/{}", fourth.id), &[], "").await.0, 204);
    for id in [&*third.id, "9999-1", "x"] {
        assert_eq!(node.admin().retry_message(id).await.unwrap_err().code(), "not_found");
    }
    assert_eq!(notes(&cluster, "ann").await[1..], ["2 from desk/ben: no thanks"]);
    assert_eq!(notes(&cluster, "ben").await, ["3"]);
    assert!(!health(&cluster).await.contains("dead_letters"));
}

#[tokio::test]
async fn a_failing_receiver_gets_its_messages_again_and_holds_up_nobody() {
    let cluster = TestCluster::new(1).seed(4).start(|node| desks(node).partitions(1)).await;
    let node = cluster.node(0);
    let ann = desk(&cluster, "ann");
    let ben = desk(&cluster, "ben");
    ben.call(Set(true, false)).await.unwrap();
    ann.call(pass("ben", ["1", "2", "3", "4"])).await.unwrap();
    ann.call(pass("cat", ["5"])).await.unwrap();
    assert_eq!(notes(&cluster, "cat").await, ["5"]);
    cluster.advance(30 * SECOND).await;
    assert!(health(&cluster).await.contains("messages_stuck"));
    let metrics = http(&cluster, 0, "GET /metrics", &[], "").await.1;
    for line in
        ["tumen_messages_waiting 4\n", "tumen_messages_oldest_seconds 3", "failures_total{kind=\"desk\"} 9\n"]
    {
        assert!(metrics.contains(line), "{line}: {metrics}");
    }
    cluster.advance(20 * SECOND).await;
    assert_eq!(node.admin().dead_letters("", 9).await.unwrap()[0].message, "1");

    let failing = node.admin().failing_messages("", 9).await.unwrap().remove(0);
    assert_eq!((failing.message.as_str(), &*failing.error), (Some("2"), "out of ink"));
    assert_fails(node.admin().drop_message(&failing.id).await, "skip it first");
    node.admin().skip_message(&failing.id).await.unwrap();
    sleep(15 * SECOND).await;
    ben.call(Set(false, false)).await.unwrap();
    node.admin().retry_message(&node.admin().failing_messages("", 9).await.unwrap()[0].id).await.unwrap();
    assert_eq!(notes(&cluster, "ben").await, ["3", "4"]);
    assert_eq!(backlog(&cluster).await.dead, 2);
    assert!(!health(&cluster).await.contains("messages_stuck"));
}

#[tokio::test]
async fn a_message_that_its_receiver_does_not_know_waits_for_the_deploy() {
    let cluster = TestCluster::new(3).seed(5).start(desks).await;
    cluster.deploy(|node| desks_of(node, true));
    cluster.restart(0).await;
    cluster.settle().await;
    let key_on =
        |node| (0..).map(|nth| format!("k{nth}")).find(|key| cluster.primary_of(key) == node).unwrap();
    let new = key_on(0);
    let old = key_on(1);
    desk(&cluster, &new).call(PassNovelty(old.clone())).await.unwrap();
    cluster.advance(3 * 3600 * SECOND).await;
    assert_eq!((notes(&cluster, &old).await.len(), backlog(&cluster).await.dead), (0, 0));
    cluster.rolling_restart().await;
    assert_eq!(notes(&cluster, &old).await, ["novelty", "after"]);
}

#[tokio::test]
async fn clients_send_over_http_once_for_each_key_and_the_trace_follows() {
    let cluster = TestCluster::new(3).seed(6).start(desks).await;
    let key = [("idempotency-key", "k")];
    for node in 0..3 {
        assert_eq!(
            http(&cluster, node, "POST /entities/desk/ann/note?send=true", &key, r#""1""#).await.0,
            202
        );
    }
    assert_eq!(http(&cluster, 0, "POST /entities/desk/ann/note?send=true", &key, r#""other""#).await.0, 422);
    assert_eq!(http(&cluster, 0, "POST /entities/desk/ann/note", &key, r#""2""#).await.0, 422);
    assert_eq!(http(&cluster, 0, "POST /entities/desk/ann/note", &[], r#""2""#).await.0, 200);
    assert_eq!(
        http(&cluster, 0, "POST /entities/desk/ann/note?send=true&delay_ms=2000", &[], r#""3""#).await.0,
        202
    );
    for wrong in ["notes?send=true", "note?delay_ms=1", "note?send=yes"] {
        assert_eq!(http(&cluster, 0, &format!("POST /entities/desk/ann/{wrong}"), &[], "null").await.0, 400);
    }
    assert_eq!(notes(&cluster, "ann").await, ["1", "2"]);
    sleep(2 * SECOND).await;
    assert_eq!(notes(&cluster, "ann").await, ["1", "2", "3"]);

    let parent = TraceContext { trace_id: 0xabc, span_id: 1, is_sampled: true, state: None };
    let ann = desk(&cluster, "ann");
    traced(Step::Http, "test", Some(&parent), ann.send(pass("ben", ["4"])), |_| Outcome::Ok).await.unwrap();
    assert_eq!(notes(&cluster, "ben").await, ["4 in abc"]);
}

#[tokio::test]
async fn sending_needs_the_switch_of_formats() {
    let cluster = TestCluster::new(3).seed(7).old_format().start(desks).await;
    assert_fails(desk(&cluster, "ann").call(pass("ben", ["1"])).await, "tumen cluster upgrade");
    assert_fails(desk(&cluster, "ben").send(Note("2".into())).await, "tumen cluster upgrade");
    cluster.upgrade().await;
    desk(&cluster, "ann").call(pass("ben", ["3"])).await.unwrap();
    assert_eq!(notes(&cluster, "ben").await, ["3"]);
}
