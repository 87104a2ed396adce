//! The actors and steps that the quick and the slow tests of casts to workers share.

#![allow(dead_code, reason = "each of the two programs uses a part")]

use tokio::time::sleep;
use tumen::CallOptions;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Journal(pub(crate) Vec<String>);

/// Appends the key and a number, and returns that line.
#[derive(Serialize, Deserialize)]
pub(crate) struct Append(pub(crate) u32);

impl Message for Append {
    type Reply = String;
    const WITH_KEY: bool = true;
}

/// Changes nothing if the journal has this number of lines, and spoils it otherwise.
#[derive(Serialize, Deserialize)]
pub(crate) struct Expect(pub(crate) u32);

impl Message for Expect {
    type Reply = ();
}

messages! {
    pub(crate) Lines -> Vec<String>;
    pub(crate) Wait -> ();
    pub(crate) Slow -> ();
}

impl Worker for Journal {
    const KIND: &'static str = "journal";
}

impl Replicated for Journal {
    type Change = String;

    fn apply(&mut self, line: String) {
        self.0.push(line);
    }
}

impl Handle<Append> for Journal {
    async fn handle(&mut self, Append(number): Append, cx: &mut Context<Self>) -> Result<String> {
        let line = format!("{}{number}", cx.key()?);
        cx.commit(self, line.clone())?;
        Ok(line)
    }
}

impl Handle<Lines> for Journal {
    async fn handle(&mut self, _: Lines, cx: &mut Context<Self>) -> Result<Vec<String>> {
        assert_eq!(cx.key_bytes(), None);
        Ok(self.0.clone())
    }
}

impl Handle<Wait> for Journal {
    async fn handle(&mut self, _: Wait, cx: &mut Context<Self>) -> Result<()> {
        cx.reply_later(drop)
    }
}

impl Handle<Expect> for Journal {
    async fn handle(&mut self, Expect(len): Expect, cx: &mut Context<Self>) -> Result<()> {
        if self.0.len() != len as usize {
            cx.commit(self, format!("expected {len}"))?;
        }
        Ok(())
    }
}

impl Handle<Slow> for Journal {
    async fn handle(&mut self, _: Slow, _: &mut Context<Self>) -> Result<()> {
        sleep(SECOND / 10).await;
        Ok(())
    }
}

pub(crate) async fn start() -> (TestCluster, usize) {
    let setup = |node: tumen::Builder| {
        node.mode(Mode::Sync).partitions(1).replicated::<Journal>(|w| {
            w.handles_http::<Append>("append")
                .handles::<Lines>()
                .handles::<Wait>()
                .handles::<Expect>()
                .handles::<Slow>()
        })
    };
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    let other = (cluster.primary_of("k") + 1) % 3;
    (cluster, other)
}

pub(crate) fn lines(count: u32) -> Vec<String> {
    (0..count).map(|number| format!("k{number}")).collect()
}

/// The worker has run a part of the batch and rejected the rest, and the sender has none of the responses.
pub(crate) async fn cut_off_within_a_batch() -> (TestCluster, usize) {
    let (cluster, sender) = start().await;
    let node = cluster.node(sender);
    node.cast("k", Append(0)).unwrap();
    node.call("k", Lines).await.unwrap();

    cluster.set_latency(SECOND / 50);
    (1..10).for_each(|number| node.cast("k", Append(number)).unwrap());
    node.cast("k", Slow).unwrap();
    (10..600).for_each(|number| node.cast("k", Append(number)).unwrap());
    sleep(SECOND / 25).await;
    cluster.split(&[sender]);
    cluster.set_latency(SECOND / 1000);

    sleep(5 * SECOND).await;
    assert_eq!(cluster.node((sender + 1) % 3).call("k", Lines).await.unwrap(), lines(10));
    (cluster, sender)
}

pub(crate) async fn assert_all_arrive(cluster: &TestCluster, sender: usize) {
    cluster.heal();
    cluster.settle().await;
    let patient = CallOptions { within: 60 * SECOND, ..CallOptions::default() };
    assert_eq!(cluster.node(sender).call_with("k", Lines, patient).await.unwrap(), lines(600));
}

pub(crate) static HEARD: std::sync::Mutex<Vec<u32>> = std::sync::Mutex::new(Vec::new());

#[derive(Default)]
pub(crate) struct Listener;

#[tumen::worker("listener")]
impl Listener {
    pub(crate) async fn hear(&mut self, number: u32) -> Result<()> {
        // The handler that loses the lease is cancelled at its `await`.
        HEARD.lock().unwrap().push(number);
        sleep(SECOND / 200).await;
        if number % 50 == 7 { Err(Error::rejected("unwanted")) } else { Ok(()) }
    }
}
