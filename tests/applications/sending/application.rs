//! The actors and steps that the quick and the slow tests of sent messages share.

#![allow(dead_code, reason = "each of the two programs uses a part")]

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::Builder;
use tumen::admin::MessageBacklog;
use tumen::entity::Returned;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen_actors::call_chain::current;

use crate::SECOND;
use crate::http_client::http;

/// Notes what it gets, and passes notes on.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Desk {
    pub(crate) notes: Vec<String>,
    pub(crate) is_broken: bool,
    pub(crate) is_picky: bool,
}

messages! {
    pub(crate) Note(String) -> ();
    pub(crate) Pass(String, Vec<String>) -> ();
    pub(crate) PassLater(String, Duration, String) -> ();
    pub(crate) PassAndFail(String) -> ();
    pub(crate) PassNovelty(String) -> ();
    pub(crate) Novelty -> ();
    pub(crate) Countdown(u32) -> ();
    pub(crate) Set(bool, bool) -> ();
    pub(crate) Leave(String) -> ();
    pub(crate) Notes -> Vec<String>;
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

pub(crate) fn desks_of(node: Builder, knows_novelty: bool) -> Builder {
    node.entity::<Desk>(|e| {
        let e = e.handles_http::<Note>("note").handles_http::<Pass>("pass").handles::<PassLater>();
        let e = e.handles::<PassAndFail>().handles::<PassNovelty>().handles::<Countdown>().handles::<Set>();
        let e = e.handles::<Leave>().queries_http::<Notes>("notes");
        if knows_novelty { e.handles::<Novelty>() } else { e }
    })
}

pub(crate) fn desks(node: Builder) -> Builder {
    desks_of(node, false)
}

pub(crate) fn desk(cluster: &TestCluster, key: &str) -> EntityRef<Desk> {
    cluster.any_node().entity(key)
}

pub(crate) fn pass<const N: usize>(to: &str, notes: [&str; N]) -> Pass {
    Pass(to.into(), notes.map(String::from).into())
}

pub(crate) async fn notes(cluster: &TestCluster, key: &str) -> Vec<String> {
    sleep(SECOND / 2).await;
    desk(cluster, key).query(Notes).await.unwrap()
}

pub(crate) async fn backlog(cluster: &TestCluster) -> MessageBacklog {
    cluster.any_node().admin().message_backlog().await.unwrap()
}

/// Waits until no message has waited for half a second.
pub(crate) async fn drain(cluster: &TestCluster) {
    let begun = Instant::now();
    let mut empty = 0;
    while empty < 2 {
        sleep(SECOND / 2).await;
        let backlog = backlog(cluster).await;
        empty = if backlog.waiting == 0 { empty + 1 } else { 0 };
        assert!(begun.elapsed() < 20 * SECOND, "{backlog:?}");
    }
}

pub(crate) async fn health(cluster: &TestCluster) -> String {
    sleep(2 * SECOND).await;
    http(cluster, 0, "GET /health/cluster", &[], "").await.1
}
