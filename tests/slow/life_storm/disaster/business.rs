//! The part of the application that shows whether a restored cluster is in a state in which the original could have crashed.
//!
//! | Part | It breaks if a backup |
//! |---|---|
//! | the tutorial's consumer saves its offset after the work | has the offset of a later moment than the entities, or other keys |
//! | the issuer saves its counter before it uses a number | has the counter of an earlier moment |
//! | customers pay once, from a schedule | gives a repeated effect another id |
//! | clients write a number through all sorts of state, in a circle | has a write without the one before it |

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::sleep;
use tumen::names::SavedState;
use tumen::prelude::*;
use tumen::worker::Backup;
use tumen::{Builder, EffectContext, Myself};

use super::subscriptions::Subscriber;
use super::wallets::Wallet;

/// Number of users in the queue's records.
pub(crate) const USERS: u64 = 7;
/// Number of identical charges for one bill.
pub(crate) const CHARGES: usize = 2;
const PAUSE: Duration = Duration::from_millis(15);

/// The systems outside the cluster. No restore takes them back.
#[derive(Default)]
pub(crate) struct Outside {
    /// Number of records in the queue.
    pub(crate) queue_len: u64,
    /// True while the issuer issues tickets.
    pub(crate) issues_tickets: bool,
    /// The highest ticket that was ever begun.
    pub(crate) last_ticket: u64,
    /// The ids under which each customer was charged.
    pub(crate) charges: BTreeMap<u32, BTreeSet<u128>>,
    /// The ids under which each subscriber was charged for each purchase.
    pub(crate) purchases: BTreeMap<(String, String), BTreeSet<u128>>,
    /// How often each subscriber's trial has ended.
    pub(crate) trials_ended: BTreeMap<String, usize>,
    /// The fencing tokens of the consumer's instances, in the order of their starts.
    pub(crate) tokens: Vec<u64>,
}

thread_local! {
    static OUTSIDE: RefCell<Outside> = RefCell::default();
}

pub(crate) fn outside<T>(act: impl FnOnce(&mut Outside) -> T) -> T {
    OUTSIDE.with_borrow_mut(act)
}

pub(crate) fn register(node: Builder) -> Builder {
    node.kv()
        .register::<Consumer>()
        .register::<Visitor>()
        .register::<Issuer>()
        .register::<Customer>()
        .register::<Subscriber>()
        .register::<Wallet>()
        .register::<Link>()
        .replicated::<Board>(|worker| worker.handles::<Post>().handles::<Read>().backs_up())
}

pub(crate) struct Consumer;

#[tumen::child("consumer")]
impl Consumer {
    /// It saves its offset after this many records.
    fn start(saves_every: u64, cx: &mut ChildContext<Self>) -> Result<Self> {
        outside(|outside| outside.tokens.push(cx.fencing_token().0));
        cx.spawn("follow", follow(saves_every, cx.saved_state(), cx.node_handle().clone(), cx.myself()))?;
        Ok(Self)
    }
}

#[tumen::fallible]
async fn follow(saves_every: u64, saved: SavedState, node: Node, consumer: Myself<Consumer>) -> Result<()> {
    let mut offset: u64 = saved.get()?.unwrap_or(0);
    while !consumer.is_stopping() {
        sleep(PAUSE).await;
        if offset == outside(|outside| outside.queue_len) {
            continue;
        }

        let visitor = node.entity::<Visitor>(format!("user-{}", offset % USERS));
        if visitor.once_for(format!("queue:{offset}"))?.visit().await.is_err() {
            continue;
        }
        offset += 1;
        if offset.is_multiple_of(saves_every) {
            // A later save covers this one.
            drop(saved.save(&offset).await);
        }
    }
    Ok(())
}

/// A user, or a ticket.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Visitor {
    visits: u64,
}

#[tumen::entity("visitor")]
impl Visitor {
    pub(crate) fn visit(&mut self) {
        self.visits += 1;
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.visits += 1;
        self.visits
    }

    pub(crate) fn token(&mut self, cx: &mut EntityContext<Self>) -> u64 {
        cx.fencing_token().0
    }

    pub(crate) fn visits(&self) -> u64 {
        self.visits
    }
}

pub(crate) struct Issuer;

#[tumen::child("issuer")]
impl Issuer {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.spawn("issue", issue(cx.saved_state(), cx.node_handle().clone(), cx.myself()))?;
        Ok(Self)
    }
}

#[tumen::fallible]
async fn issue(saved: SavedState, node: Node, issuer: Myself<Issuer>) -> Result<()> {
    let mut ticket: u64 = saved.get()?.unwrap_or(0);
    while !issuer.is_stopping() {
        sleep(PAUSE).await;
        if !outside(|outside| outside.issues_tickets) {
            continue;
        }

        ticket += 1;
        outside(|outside| outside.last_ticket = outside.last_ticket.max(ticket));
        if saved.save(&ticket).await.is_ok() {
            // A number may be skipped.
            drop(node.entity::<Visitor>(format!("ticket-{ticket}")).visit().await);
        }
    }
    Ok(())
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Customer {
    paid: usize,
}

#[tumen::entity("customer")]
impl Customer {
    pub(crate) fn subscribe(
        &mut self,
        cx: &mut EntityContext<Self>,
        number: u32,
        due_in: Duration,
    ) -> Result<()> {
        // A delayed message is the other sort of stored work.
        if number % 4 == 3 {
            let key = cx.key().to_owned();
            return cx.send_to_after::<Self>(key, due_in).bill(number);
        }
        cx.schedule_once("bill", due_in).bill(number)
    }

    /// The charges follow directly, or through sent messages that are all alike.
    fn bill(&mut self, cx: &mut EntityContext<Self>, number: u32) -> Result<()> {
        for _ in 0..CHARGES {
            if number.is_multiple_of(2) {
                cx.effect().charge(number)?;
            } else {
                cx.send_to::<Self>(format!("payer-{number}")).pay(number)?;
            }
        }
        Ok(())
    }

    fn pay(&mut self, cx: &mut EntityContext<Self>, number: u32) -> Result<()> {
        cx.effect().charge(number)
    }

    #[effect(then = charged)]
    async fn charge(cx: &EffectContext, number: u32) -> Result<()> {
        outside(|outside| outside.charges.entry(number).or_default().insert(cx.id().as_u128()));
        Ok(())
    }

    fn charged(&mut self, result: Result<()>) {
        self.paid += usize::from(result.is_ok());
    }

    /// Bills every `period`, until the test ends.
    pub(crate) fn renew(
        &mut self,
        cx: &mut EntityContext<Self>,
        number: u32,
        period: Duration,
    ) -> Result<()> {
        cx.schedule("bill", period).bill(number)
    }

    pub(crate) fn paid(&self) -> usize {
        self.paid
    }
}

/// A child that saves the number of a chain.
pub(crate) struct Link;

#[tumen::child("link")]
impl Link {
    fn start() -> Self {
        Self
    }

    pub(crate) async fn set(&mut self, cx: &mut ChildContext<Self>, number: u64) -> Result<()> {
        cx.save(&number).await
    }

    pub(crate) fn number(&mut self, cx: &mut ChildContext<Self>) -> Result<u64> {
        Ok(cx.saved()?.unwrap_or(0))
    }
}

/// A replicated worker with a number for each key.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Board(BTreeMap<String, u64>);

#[derive(Serialize, Deserialize)]
pub(crate) struct Post(pub(crate) String, pub(crate) u64);

#[derive(Serialize, Deserialize)]
pub(crate) struct Read(pub(crate) String);

impl Message for Post {
    type Reply = ();
}

impl Message for Read {
    type Reply = u64;
}

impl Worker for Board {
    const KIND: &'static str = "board";
}

impl Replicated for Board {
    type Change = (String, u64);

    fn apply(&mut self, (key, number): Self::Change) {
        self.0.insert(key, number);
    }
}

impl Handle<Post> for Board {
    async fn handle(&mut self, Post(key, number): Post, cx: &mut Context<Self>) -> Result<()> {
        cx.commit(self, (key, number))
    }
}

impl Handle<Read> for Board {
    async fn handle(&mut self, Read(key): Read, _: &mut Context<Self>) -> Result<u64> {
        Ok(self.0.get(&key).copied().unwrap_or(0))
    }
}

impl Backup for Board {
    fn parts(&self, _: &[u8]) -> impl Iterator<Item = (Vec<u8>, Self::Change)> {
        self.0.iter().map(|(key, number)| (key.clone().into_bytes(), (key.clone(), *number)))
    }
}
