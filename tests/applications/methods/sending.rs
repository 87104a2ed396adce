//! Methods that are sent and come back, and events.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use tumen::entity::{EventId, Returned};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, CallOptions, IdempotencyKey, Watched};

use crate::SECOND;
use crate::http_client::HttpClient;

#[tumen::typed_error]
enum BankError {
    Insufficient,
    #[error("it has a limit of {0}")]
    Limit(u64),
}

/// Number of times that the next messages `audit` fail.
struct Outages(AtomicU32);

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
    notes: Vec<String>,
}

#[tumen::entity("account")]
impl Account {
    #[http]
    type Event = u64;
    const EVENTS_KEPT: u32 = 2;
    const RETRY_MESSAGES_FOR: Duration = Duration::from_secs(5);

    fn transfer(&mut self, cx: &mut EntityContext<Self>, to: String, amount: u64) -> Result<(), BankError> {
        self.balance = self.balance.checked_sub(amount).ok_or(BankError::Insufficient)?;
        cx.send_to::<Account>(to).deposit(amount)?;
        Ok(())
    }

    fn deposit(&mut self, cx: &mut EntityContext<Self>, amount: u64) -> Result<(), BankError> {
        self.balance += amount;
        if cx.key() == "small" && self.balance > 3 {
            return Err(BankError::Limit(3));
        }
        Ok(cx.emit(&self.balance)?)
    }

    #[returned(Self::deposit)]
    fn refund(&mut self, amount: u64, returned: &Returned) {
        self.balance += amount;
        let is_typed = matches!(returned.error().into(), BankError::Limit(3));
        self.notes.push(format!("{}: {}, {is_typed}", returned.key(), returned.reason()));
    }

    fn send_all(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.send_to_after::<Self>("late", 10 * SECOND).deposit(1)?;
        cx.send_to::<Shop>("shop").order("tea".into(), 2)?;
        cx.send_to::<Shop>("shop").complain()?;
        cx.send_to::<Shop>("shop").audit()
    }

    #[returned(Shop::order)]
    async fn cancel(&mut self, count: u32, cx: &mut EntityContext<Self>, item: String) -> Result<()> {
        cx.durable().await?;
        self.notes.push(format!("no {count} {item}"));
        Ok(())
    }

    fn on_returned(&mut self, returned: &Returned) {
        self.notes.push(returned.reason());
    }

    fn state(&self) -> (u64, Vec<String>) {
        (self.balance, self.notes.clone())
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Shop(u32);

#[tumen::entity("shop")]
impl Shop {
    #[was(shop::Order(..))]
    fn order(&mut self, item: String, count: u32) -> Result<()> {
        Err(Error::rejected(format!("{count} {item} are sold out")))
    }

    fn complain(&mut self) -> Result<()> {
        Err(Error::rejected("closed"))
    }

    fn audit(&mut self, cx: &mut EntityContext<Self>) -> Result<(), BankError> {
        match cx
            .get::<Outages>()?
            .0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1))
        {
            Ok(1) => Err(Error::Call(CallError::Timeout { maybe_applied: false }))?,
            Ok(2) => Err(Error::BacklogFull("full".into()))?,
            Ok(_) => Err(std::io::Error::other("the database is down"))?,
            Err(_) => self.0 += 1,
        }
        Ok(())
    }

    fn pay(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.send_to::<Account>("small").deposit(9)
    }

    /// No `deposit` comes back here.
    #[returned(Account::transfer)]
    fn unpaid(&mut self) {
        self.0 += 100;
    }

    fn audits(&self) -> u32 {
        self.0
    }
}

async fn start() -> TestCluster {
    let bank = |node: Builder| node.register::<Account>().register::<Shop>().provide(Outages(3.into()));
    TestCluster::new(3).seed(1).start(bank).await
}

async fn state(cluster: &TestCluster, key: &str) -> Result<(u64, Vec<String>)> {
    cluster.node(0).entity::<Account>(key).state().await
}

#[tokio::test]
async fn a_typed_error_returns_a_sent_method() -> Result<()> {
    let cluster = start().await;
    let ann = cluster.node(0).entity::<Account>("ann");
    ann.deposit(10).await?;
    for (to, amount) in [("ben", 1), ("small", 2), ("small", 4)] {
        ann.transfer(to.into(), amount).await?;
    }
    assert!(matches!(ann.transfer("ben".into(), 11).await, Err(BankError::Insufficient)));
    tokio::time::sleep(SECOND).await;
    assert_eq!(state(&cluster, "ann").await?, (7, vec!["small: it has a limit of 3, true".into()]));
    assert_eq!((state(&cluster, "ben").await?.0, state(&cluster, "small").await?.0), (1, 2));
    Ok(())
}

#[tokio::test]
async fn rejections_come_back_and_other_errors_are_retried() -> Result<()> {
    let cluster = start().await;
    cluster.node(0).entity::<Account>("ann").send_all().await?;
    tokio::time::sleep(5 * SECOND).await;
    assert_eq!(state(&cluster, "ann").await?.1, ["no 2 tea", "closed"]);
    assert_eq!(cluster.node(0).entity::<Shop>("shop").audits().await?, 1);
    assert_eq!(state(&cluster, "late").await?.0, 0);
    tokio::time::sleep(6 * SECOND).await;
    assert_eq!(state(&cluster, "late").await?.0, 1);
    Ok(())
}

#[tokio::test]
async fn a_message_that_no_method_takes_back_is_a_dead_letter() -> Result<()> {
    let cluster = start().await;
    let node = cluster.node(0);
    let shop = cluster.node(0).entity::<Shop>("shop");
    shop.pay().await?;
    tokio::time::sleep(SECOND).await;
    let dead = node.admin().dead_letters("", 10).await?;
    assert_eq!(
        (dead.len(), &*dead[0].name, dead[0].returned.as_deref()),
        (1, "account.deposit", Some("it has a limit of 3"))
    );
    assert!(dead[0].error.contains("no method with #[returned]"), "{dead:?}");
    assert_eq!(shop.audits().await?, 0);
    Ok(())
}

#[tokio::test]
async fn methods_are_sent_from_outside() -> Result<()> {
    let cluster = start().await;
    let ann = cluster.node(0).entity::<Account>("ann");
    let idempotency_key = IdempotencyKey::new("once").ok();
    ann.sender().deposit(1).await?;
    ann.sender_after(5 * SECOND).deposit(10).await?;
    let keyed = ann.sender_with(Duration::ZERO, CallOptions { idempotency_key, ..CallOptions::default() });
    keyed.deposit(100).await?;
    keyed.deposit(100).await?;
    tokio::time::sleep(SECOND).await;
    assert_eq!(ann.state().await?.0, 101);
    tokio::time::sleep(5 * SECOND).await;
    assert_eq!(ann.state().await?.0, 111);
    Ok(())
}

#[tokio::test]
async fn the_block_declares_the_events() -> Result<()> {
    let cluster = start().await;
    let ann = cluster.node(0).entity::<Account>("ann");
    ann.deposit(1).await?;
    let ((balance, _), seen) = ann.query_for_watch(Account::MESSAGES.state()).await?;
    ann.deposit(1).await?;
    assert!(
        balance == 1 && matches!(ann.watch(seen).next().await, Some(Ok(Watched::Event { event: 2, .. })))
    );
    ann.deposit(1).await?;
    assert!(
        matches!(ann.watch(EventId::START).next().await, Some(Ok(Watched::Missed { .. }))),
        "it keeps two"
    );

    let client = HttpClient::of(&cluster);
    assert_eq!(client.open("GET /entities/account/ann/events", &[], "").await.status(), 200);
    assert_eq!(client.open("GET /entities/shop/shop/events", &[], "").await.status(), 404);
    Ok(())
}
