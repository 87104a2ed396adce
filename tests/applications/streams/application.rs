//! Each sort of actor with a stream of numbers, and a room that keeps its members' streams.

use std::time::Duration;

use tokio::time::sleep;
use tumen::prelude::*;
use tumen::streams::ReplyStream;
use tumen::{Builder, StreamTo};

pub(super) fn setup(node: Builder) -> Builder {
    let node = node.partitions(4).register::<Room>().register::<Feed>().register::<Ledger>();
    node.register::<Build>().shards::<Build>("builds", 1, ())
}

/// What a task does after its numbers.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Then {
    Finish,
    Reject,
    Drop,
    Fail,
    Panic,
    /// Finishes as soon as the stream is closed, which is too late.
    Wait,
}

async fn count(len: u64, then: Then, out: StreamTo<u64>) -> Result<()> {
    for number in 0..len {
        out.send(number).await?;
    }
    sleep(Duration::from_millis(100)).await;
    match then {
        Then::Finish => out.finish(),
        Then::Reject => out.fail(Error::rejected("no more")),
        Then::Drop => Ok(()),
        Then::Fail => Err(Error::failed("as ordered")),
        Then::Panic => panic!("as ordered"),
        Then::Wait => {
            out.closed().await;
            out.finish()
        }
    }
}

/// Checks the order, and returns the number of items and the error after them.
pub(super) async fn read(mut numbers: ReplyStream<u64>) -> (u64, Result<()>) {
    let mut len = 0;
    loop {
        match tokio::time::timeout(Duration::from_secs(8), numbers.next()).await.unwrap() {
            Some(Ok(number)) => assert_eq!(number, len),
            Some(Err(reason)) => {
                assert!(numbers.next().await.is_none());
                return (len, Err(reason));
            }
            None => return (len, Ok(())),
        }
        len += 1;
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Room {
    topic: String,
    #[serde(default)]
    opened: u64,
    #[serde(skip)]
    members: Vec<StreamTo<String>>,
}

#[tumen::entity("room")]
impl Room {
    const IDLE_AFTER: Duration = Duration::from_secs(2);

    #[http]
    pub(super) fn count(
        &mut self,
        cx: &mut EntityContext<Self>,
        len: u64,
        then: Then,
        out: StreamTo<u64>,
    ) -> Result<()> {
        self.opened += 1;
        cx.spawn(&out.name(), count(len, then, out))
    }

    #[http]
    pub(super) fn join(&mut self, out: StreamTo<String>) {
        self.members.push(out);
    }

    /// Returns the number of members.
    pub(super) fn say(&mut self, text: String) -> usize {
        self.members.retain(|member| member.send_now(text.clone()).is_ok());
        self.members.len()
    }

    pub(super) fn broadcast(&mut self, text: String) -> Result<usize> {
        StreamTo::broadcast(&mut self.members, &text)?;
        Ok(self.members.len())
    }

    pub(super) fn join_with_failing_task(
        &mut self,
        cx: &mut EntityContext<Self>,
        out: StreamTo<String>,
    ) -> Result<()> {
        cx.spawn(&out.name(), async { Err(Error::failed("as ordered")) })?;
        self.members.push(out);
        Ok(())
    }

    /// Delays the stop of its partition.
    pub(super) fn linger(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.spawn("linger", std::future::pending())
    }

    pub(super) fn opened(&self) -> u64 {
        self.opened
    }

    pub(super) fn set_topic(&mut self, len: usize, out: StreamTo<u64>) -> Result<()> {
        self.topic = "x".repeat(len);
        out.send_now(0)?;
        out.finish()?;
        if len == 0 { Err(Error::rejected("no topic")) } else { Ok(()) }
    }
}

#[derive(Default)]
pub(super) struct Feed;

#[tumen::worker("feed")]
impl Feed {
    #[http]
    pub(super) fn count(
        &mut self,
        cx: &mut Context<Self>,
        len: u64,
        then: Then,
        out: StreamTo<u64>,
    ) -> Result<()> {
        cx.spawn(&out.name(), count(len, then, out))
    }

    /// Sends without an end, from a task that tumen doesn't know.
    #[http]
    pub(super) fn flood(&self, len: usize, out: StreamTo<String>) {
        tokio::spawn(async move { while out.send("x".repeat(len)).await.is_ok() {} });
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Ledger;

#[tumen::worker("ledger", replicated)]
impl Ledger {
    fn apply(&mut self, _change: u64) {}

    /// Sends from the handler itself.
    pub(super) async fn count(&self, len: u64, out: StreamTo<u64>) -> Result<()> {
        count(len, Then::Finish, out).await
    }
}

#[derive(Default)]
pub(super) struct Build {
    opened: u64,
}

#[tumen::child("build")]
impl Build {
    #[http]
    pub(super) fn count(
        &mut self,
        cx: &mut ChildContext<Self>,
        len: u64,
        then: Then,
        out: StreamTo<u64>,
    ) -> Result<()> {
        self.opened += 1;
        cx.spawn(&out.name(), count(len, then, out))
    }

    pub(super) fn count_in_one_task(
        &mut self,
        cx: &mut ChildContext<Self>,
        out: StreamTo<u64>,
    ) -> Result<()> {
        cx.spawn("count", count(1, Then::Wait, out))
    }

    pub(super) fn opened(&self) -> u64 {
        self.opened
    }
}
