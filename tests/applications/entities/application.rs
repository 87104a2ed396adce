//! The actors and steps that the quick and the slow tests of entities share.

#![allow(dead_code, reason = "each of the two programs uses a part")]

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) owner: String,
    pub(crate) total: u64,
    pub(crate) events: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Then {
    Return,
    Sleep(Duration),
    Reject,
    Panic,
    Grow(usize),
    Delete,
    Remind(String, Duration),
    RemindEvery(Duration),
    CancelReminder,
}

messages! {
    pub(crate) Add(u64, Then) -> u64;
    pub(crate) Total -> u64;
}

impl Entity for Account {
    const KIND: &'static str = "account";
    const IDLE_AFTER: Duration = Duration::from_secs(2);
    const HANDLE_WITHIN: Duration = Duration::from_secs(3);

    fn create(key: &str) -> Self {
        Self { owner: key.into(), ..Self::default() }
    }

    async fn on_activate(&mut self, _: &mut EntityContext<Self>) -> Result<()> {
        self.events.push("on".into());
        Ok(())
    }

    async fn on_deactivate(&mut self, _: &mut EntityContext<Self>) {
        self.events.push("off".into());
    }

    async fn on_reminder(&mut self, name: &str, cx: &mut EntityContext<Self>) -> Result<()> {
        self.total += 100;
        // Only an explicit key makes a retry count again.
        static TRIES: AtomicU32 = AtomicU32::new(0);
        let key = tumen::IdempotencyKey::new(TRIES.fetch_add(1, Ordering::Relaxed).to_string()).ok();
        let options = tumen::CallOptions { idempotency_key: key, ..Default::default() };
        if name == "flaky" && cx.entity::<Self>("tries").call_with(add(1), options).await? < 3 {
            return Err(Error::rejected("not yet"));
        }
        Ok(())
    }
}

impl EntityHandler<Add> for Account {
    async fn handle(&mut self, Add(amount, then): Add, cx: &mut EntityContext<Self>) -> Result<u64> {
        self.total += amount;
        match then {
            Then::Return => {}
            Then::Sleep(time) => sleep(time).await,
            Then::Reject => {
                cx.remind("rolled back", Duration::ZERO)?;
                return Err(Error::rejected("no"));
            }
            Then::Panic => panic!("as requested"),
            Then::Grow(len) => self.events.push("x".repeat(len)),
            Then::Delete => cx.delete(),
            Then::Remind(name, delay) => cx.remind(&name, delay)?,
            Then::RemindEvery(period) => cx.remind_every("tick", period)?,
            Then::CancelReminder => assert!(cx.reminder("tick").is_some() && cx.cancel_reminder("tick")),
        }
        Ok(self.total)
    }
}

impl EntityQuery<Total> for Account {
    fn query(&self, _: Total) -> Result<u64> {
        Ok(self.total)
    }
}

pub(crate) const fn add(amount: u64) -> Add {
    Add(amount, Then::Return)
}

pub(crate) async fn start(nodes: usize, partitions: u32) -> TestCluster {
    let setup = move |node: tumen::Builder| {
        node.partitions(partitions).entity::<Account>(|e| e.handles::<Add>().queries::<Total>())
    };
    TestCluster::new(nodes).seed(1).start(setup).await
}

pub(crate) fn account(cluster: &TestCluster, key: impl Into<String>) -> EntityRef<Account> {
    cluster.any_node().entity(key)
}

pub(crate) async fn stored(cluster: &TestCluster, key: &str) -> Option<Account> {
    cluster.any_node().entities().get(key).await.unwrap()
}
