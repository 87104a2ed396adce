//! The actors and steps that the quick and the slow tests of effects share.

#![allow(dead_code, reason = "each of the two programs uses a part")]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::supervision::Supervision;
use tumen::testing::TestCluster;
use tumen::{Builder, EffectContext, EffectId};

use crate::SECOND;

/// The outside world: the id of each attempt.
#[derive(Clone, Default)]
pub(crate) struct Bank(pub(crate) Arc<Mutex<Vec<EffectId>>>);

impl Bank {
    /// Returns the number of attempts with this id.
    pub(crate) fn note(&self, id: EffectId) -> usize {
        let mut attempts = self.0.lock();
        attempts.push(id);
        attempts.iter().filter(|it| **it == id).count()
    }

    pub(crate) fn attempts(&self) -> usize {
        self.0.lock().len()
    }

    pub(crate) fn ids(&self) -> BTreeSet<EffectId> {
        self.0.lock().iter().copied().collect()
    }

    pub(crate) fn shop(&self) -> impl Fn(Builder) -> Builder + use<> {
        let bank = self.clone();
        move |node| node.provide(bank.clone()).register::<Order>()
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Card {
    Takes(u32),
    Declined,
    FailsTwice,
    Panics,
    Hangs,
    Huge,
    CallsBack,
}

#[tumen::typed_error]
pub(crate) enum PayError {
    Declined { code: u32 },
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) results: Vec<String>,
    pub(crate) ids: Vec<EffectId>,
}

#[tumen::entity("order")]
impl Order {
    type Event = u64;

    const SUPERVISION: Supervision = Supervision::new().stop_within(Duration::from_secs(7));

    pub(crate) fn place(&mut self, cx: &mut EntityContext<Self>, cards: Vec<Card>) -> Result<()> {
        cards.into_iter().try_for_each(|card| cx.effect().charge(card))
    }

    pub(crate) fn place_and_fail(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.effect().charge(Card::Takes(0))?;
        Err(Error::rejected("no"))
    }

    #[effect(then = charged, attempts = 3, within = Duration::from_secs(50), concurrency = 8)]
    pub(crate) async fn charge(cx: &EffectContext, card: Card) -> Result<String, PayError> {
        let attempt = cx.get::<Bank>()?.note(cx.id());
        match card {
            Card::Takes(seconds) => sleep(seconds * SECOND).await,
            Card::Declined => return Err(PayError::Declined { code: 51 }),
            Card::FailsTwice if attempt <= 2 => Err(std::io::Error::other("down"))?,
            Card::FailsTwice => {}
            Card::Panics => panic!("torn"),
            Card::Hangs => std::future::pending().await,
            Card::Huge => return Ok("x".repeat(2 << 20)),
            Card::CallsBack => cx.entity::<Self>(cx.key()).place(Vec::new()).await?,
        }
        Ok(format!("paid in attempt {attempt}"))
    }

    pub(crate) fn charged(&mut self, id: EffectId, card: Card, result: Result<String, PayError>) {
        self.ids.push(id);
        self.results.push(match result {
            Ok(receipt) => format!("{card:?} {receipt}"),
            Err(PayError::Declined { code }) => format!("code {code}"),
            Err(PayError::Tumen(why)) => format!("{card:?} {:?} {why}", why.changed()),
        });
    }

    pub(crate) fn write(&mut self, cx: &mut EntityContext<Self>, failures: usize) -> Result<()> {
        cx.effect().mail(failures)
    }

    #[effect(retry_for = Duration::from_secs(5), first_pause = Duration::from_secs(4))]
    pub(crate) async fn mail(cx: &EffectContext, failures: usize) -> Result<()> {
        if cx.get::<Bank>()?.note(cx.id()) <= failures { Err(Error::failed("no server")) } else { Ok(()) }
    }

    pub(crate) fn erase(&mut self, cx: &mut EntityContext<Self>, cards: Vec<Card>) -> Result<()> {
        cx.delete();
        self.place(cx, cards)?;
        cx.effect().mail(0)
    }

    /// Sends as many messages as a handler may, and continues after an effect was rejected because of that limit.
    pub(crate) fn crowd(&mut self, cx: &mut EntityContext<Self>, deletes: bool) -> Result<()> {
        (0..4096).try_for_each(|_| cx.send_to_after::<Self>("other", 3600 * SECOND).place(Vec::new()))?;
        let refusal = cx.effect().charge(Card::Takes(0)).unwrap_err();
        assert!(refusal.to_string().contains("4096 messages"), "{refusal}");
        if deletes {
            cx.delete();
            return Ok(());
        }
        cx.emit(&1)
    }

    pub(crate) fn wake(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.remind("dun", Duration::ZERO)
    }

    async fn on_reminder(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.get::<Bank>()?.note(self.ids[0]);
        sleep(5 * SECOND).await;
        Ok(())
    }

    pub(crate) fn results(&self) -> Vec<String> {
        self.results.clone()
    }

    pub(crate) fn ids(&self) -> Vec<EffectId> {
        self.ids.clone()
    }
}

pub(crate) fn order(cluster: &TestCluster, key: impl std::fmt::Display) -> EntityRef<Order> {
    cluster.any_node().entity(key.to_string())
}

pub(crate) async fn drain(cluster: &TestCluster) {
    for _ in 0..200 {
        if cluster.any_node().admin().message_backlog().await.unwrap().waiting == 0 {
            return;
        }
        cluster.advance(SECOND).await;
    }
    panic!("effects still wait: {:?}", cluster.any_node().admin().failing_messages("", 3).await);
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Move {
    Restart(usize),
    RestartAll,
    Join,
}

pub(crate) async fn move_partitions(mode: Mode, moves: &[Move]) {
    let bank = Bank::default();
    let shop = bank.shop();
    let cluster = TestCluster::new(3).seed(1).disks().start(move |node| shop(node).mode(mode)).await;
    for (step, &next) in moves.iter().enumerate() {
        for key in 0..8 {
            order(&cluster, key).place(vec![Card::Takes(6)]).await.unwrap();
        }
        sleep(SECOND / 10).await;
        let caller = cluster.node((step + 1) % 3);
        let change = async {
            match next {
                Move::Join => drop(cluster.add_node().await),
                Move::RestartAll => {
                    futures_util::future::join_all((0..3).map(|node| cluster.stop(node))).await;
                    cluster.restart_all().await;
                }
                Move::Restart(node) => {
                    cluster.stop(node).await;
                    cluster.restart(node).await;
                }
            }
        };
        let calls = async {
            sleep(2 * SECOND).await;
            let begun = Instant::now();
            for key in (0..8).filter(|_| next != Move::RestartAll) {
                caller.entity::<Order>(key.to_string()).place(Vec::new()).await.unwrap();
            }
            assert!(begun.elapsed() < SECOND, "step {step}: {:?}", begun.elapsed());
        };
        tokio::join!(change, calls);
        cluster.settle().await;
        drain(&cluster).await;
        assert_eq!(bank.attempts(), 8 * (step + 1), "{mode:?}, step {step}");
    }
}
