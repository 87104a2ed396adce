//! Plain and replicated workers whose messages are methods.

use std::collections::BTreeMap;

use serde_json::Value;
use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::worker::StoredState;
use tumen::{Builder, ReplyTo};

use crate::http_client::http;
use crate::{SECOND, assert_fails};

#[tumen::typed_error]
enum StockError {
    #[error("only {0} are left", status = 409)]
    TooFew(i64),
}

#[derive(Default, Serialize, Deserialize)]
struct Stock(BTreeMap<String, i64>);

#[tumen::worker("stock", replicated)]
impl Stock {
    const MODE: Option<Mode> = Some(Mode::Sync);
    const STATE_VERSION: u32 = 1;

    fn apply(&mut self, (item, amount): (String, i64)) {
        *self.0.entry(item).or_default() += amount;
    }

    fn needs_room((_, amount): &(String, i64)) -> bool {
        *amount > 0
    }

    fn migrate(_: u32, state: StoredState<'_>) -> Result<Self> {
        Ok(Self(state.read()?))
    }

    fn on_promote(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.commit(self, ("promotions".into(), 1))
    }

    async fn on_handover(&mut self, cx: &mut Context<Self>) {
        cx.commit(self, ("handovers".into(), 1)).unwrap();
    }

    /// Adds to the item that is the key.
    #[http]
    fn add(&mut self, cx: &mut Context<Self>, amount: i64) -> Result<i64, StockError> {
        let item = cx.key()?.to_owned();
        let left = self.left(item.clone());
        if left + amount < 0 {
            return Err(StockError::TooFew(left));
        }
        cx.commit(self, (item, amount))?;
        Ok(left + amount)
    }

    #[http]
    fn left(&self, item: String) -> i64 {
        self.0.get(&item).copied().unwrap_or(0)
    }
}

/// It has no `Default`.
struct Clock {
    ticks: u32,
    waiting: Vec<ReplyTo<u32>>,
}

#[tumen::worker("clock")]
impl Clock {
    fn on_start(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.timer("tick").every(SECOND).tick(1)?;
        let myself = cx.myself();
        cx.spawn("wind", async move { myself.tick(1000).await })
    }

    fn tick(&mut self, by: u32) {
        self.ticks += by;
        for reply in self.waiting.drain(..) {
            reply.send(self.ticks);
        }
    }

    fn next_tick(&mut self, reply: ReplyTo<u32>) {
        self.waiting.push(reply);
    }

    fn key(&self, context: &Context<Self>) -> Option<Vec<u8>> {
        key_of(context)
    }

    fn partition(&self, cx: &Context<Self>) -> u32 {
        cx.partition().index
    }
}

fn key_of(cx: &Context<Clock>) -> Option<Vec<u8>> {
    cx.key_bytes().map(Vec::from)
}

async fn start() -> TestCluster {
    let clock = |_| async { Ok(Clock { ticks: 0, waiting: Vec::new() }) };
    TestCluster::new(3)
        .seed(1)
        .start(move |node: Builder| node.partitions(4).register::<Stock>().worker_with(clock, |w| w))
        .await
}

#[tokio::test]
async fn a_replicated_worker_keeps_its_changes_and_runs_its_hooks() -> Result<()> {
    let cluster = start().await;
    let primary = cluster.primary_of("tea");
    let node = cluster.node((primary + 1) % 3);
    let tea = node.worker::<Stock>("tea");
    tea.cast().add(1)?;
    tea.cast_within(SECOND).add(2).await?;
    assert!(matches!(tea.add(-4).await, Err(StockError::TooFew(3))));
    let once = tea.once_for("once")?;
    assert_eq!(once.add(4).await?, 7);
    assert_fails(once.cast().add(4), "a cast has no idempotency key");
    let handovers = tea.left("handovers".into()).await?;
    let promotions = tea.left("promotions".into()).await?;

    cluster.stop(primary).await;
    assert_eq!(once.add(4).await?, 7);
    assert!(tea.left("handovers".into()).await? > handovers);
    assert!(tea.left("promotions".into()).await? > promotions);
    assert_eq!(tea.replica(5 * SECOND).left("tea".into()).await?.value, 7);
    let partition = node.worker_of::<Stock>(node.partition_for_key("tea")?.id);
    assert_eq!(partition.left("tea".into()).await?, 7);
    assert_fails(partition.replica(SECOND).left("tea".into()).await, "needs a key");
    assert_eq!(node.worker::<Stock>("").left("tea".into()).await.unwrap_err().code(), "bad_key");

    assert_eq!(<Stock as Replicated>::MODE, Some(Mode::Sync));
    assert_eq!(<Stock as Replicated>::STATE_VERSION, 1);
    assert!(!<Stock as Replicated>::needs_room(&("tea".into(), -1)));
    Ok(())
}

#[tokio::test]
async fn a_plain_worker_has_timers_tasks_keys_and_later_replies() -> Result<()> {
    let cluster = start().await;
    sleep(SECOND).await;
    let node = cluster.node(1);
    let clock = node.worker::<Clock>([0xff; 40]);
    let first = clock.next_tick().await?;
    assert!(first > 1000, "{first}");
    assert_eq!(clock.next_tick().await?, first + 1);
    assert_eq!(clock.key().await?.unwrap(), [0xff; 40]);
    let id = node.partition_for_key([0xff; 40])?.id;
    let partition = node.worker_of::<Clock>(id);
    assert_eq!(partition.partition().await?, id.index);
    assert_eq!(partition.key().await?, None);
    partition.cast().tick(1000)?;
    partition.cast_within(SECOND).tick(1000).await?;
    assert_eq!(clock.next_tick().await? / 1000, 3);
    Ok(())
}

#[test]
fn a_key_travels_only_to_methods_that_may_read_it() {
    const fn has_key<M: Message>(_: &M) -> bool {
        M::WITH_KEY
    }
    assert!(has_key(&Stock::MESSAGES.add(1)) && has_key(&Clock::MESSAGES.key()));
    assert!(!has_key(&Clock::MESSAGES.tick(1)) && !has_key(&Clock::MESSAGES.partition()));
}

#[tokio::test]
async fn marked_methods_have_routes_with_keys_and_typed_errors() {
    let cluster = start().await;
    let add = async |key: &str, amount: i64| {
        let body = format!(r#"{{"amount": {amount}}}"#);
        http(&cluster, 0, "POST /workers/stock/tea/add", &[("idempotency-key", key)], &body).await
    };
    for _ in 0..2 {
        assert_eq!(add("first", 5).await, (200, "5".into()));
    }
    let (status, error) = add("second", -6).await;
    assert!(status == 409 && error.contains("only 5 are left"), "{status} {error}");
    assert_eq!(http(&cluster, 1, "POST /workers/stock/tea/left", &[], r#"{"item": "tea"}"#).await.1, "5");
    assert_eq!(http(&cluster, 1, "POST /workers/clock/tea/key", &[], "").await.0, 404);
    let api: Value = http(&cluster, 0, "GET /openapi.json", &[], "").await.1.parse().unwrap();
    let add = &api["paths"]["/workers/stock/{key}/add"]["post"];
    assert_eq!(add["summary"], "Adds to the item that is the key.");
    assert!(add.to_string().contains("StockError"), "{add}");
}
