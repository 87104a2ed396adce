//! A node with the tutorial's consumer, and accounts. It responds to the lines that its test sends.

#![allow(clippy::print_stdout, reason = "the parent test reads the output")]

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::BufRead;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tumen::Myself;
use tumen::collections::List;
use tumen::names::SavedState;
use tumen::prelude::*;

/// The variable with the path of the queue. Each byte of that file is a record.
pub(super) const QUEUE: &str = "TEST_QUEUE";
/// If this is set, the program writes accounts of a later version.
pub(super) const IS_LATER: &str = "TEST_IS_LATER";
const USERS: u64 = 10;

/// While this is true, credits fail and slow deposits keep running.
static IS_CLOSED: AtomicBool = AtomicBool::new(false);
/// True once a slow deposit has begun.
static HAS_BEGUN: AtomicBool = AtomicBool::new(false);

struct Consumer;

#[tumen::child("consumer")]
impl Consumer {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.spawn("follow", follow(cx.saved_state(), cx.node_handle().clone(), cx.myself()))?;
        Ok(Self)
    }
}

#[tumen::fallible]
async fn follow(saved: SavedState, node: Node, consumer: Myself<Consumer>) -> Result<()> {
    let path = std::env::var(QUEUE)?;
    let mut offset: u64 = saved.get()?.unwrap_or(0);
    while !consumer.is_stopping() {
        if offset >= std::fs::metadata(&path)?.len() {
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        }
        let account = node.entity::<Account>(format!("user-{}", offset % USERS));
        account.once_for(format!("queue:{offset}"))?.deposit(1).await?;
        offset += 1;
        saved.save(&offset).await?;
    }
    Ok(())
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
    lines: List<String>,
}

#[tumen::entity("account")]
impl Account {
    fn deposit(&mut self, amount: u64) -> u64 {
        self.balance += amount;
        self.balance
    }

    async fn deposit_slowly(&mut self) -> u64 {
        HAS_BEGUN.store(true, Ordering::SeqCst);
        while IS_CLOSED.load(Ordering::SeqCst) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        self.deposit(1)
    }

    fn transfer(&mut self, cx: &mut EntityContext<Self>, to: String, amount: u64) -> Result<()> {
        self.balance -= amount;
        cx.send_to::<Self>(to).credit(amount)
    }

    fn credit(&mut self, amount: u64) -> Result<()> {
        if IS_CLOSED.load(Ordering::SeqCst) {
            return Err(Error::failed("the bank is closed"));
        }
        self.balance += amount;
        Ok(())
    }

    /// Adds lines of 1 kB.
    fn note(&mut self, count: u64) -> Result<()> {
        for _ in 0..count {
            self.lines.push(&"x".repeat(1000))?;
        }
        Ok(())
    }

    /// Changes the state, and adds a line that compresses as badly as real data.
    fn order(&mut self, number: u64) -> Result<()> {
        self.balance += 1;
        let id = BuildHasherDefault::<DefaultHasher>::default().hash_one((number, self.balance));
        self.lines.push(&format!("order {id:x} of customer {number}"))?;
        Ok(())
    }

    fn promise(&mut self, cx: &mut EntityContext<Self>, to: String) -> Result<()> {
        cx.send_to_after::<Self>(to, Duration::from_secs(3600)).deposit(100)
    }

    /// Pays in 1, late enough for a backup to come first.
    fn order_payment(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.schedule_once("rent", Duration::from_secs(10)).deposit(1)
    }

    fn show(&self) -> String {
        format!("{} with {} lines", self.balance, self.lines.len())
    }

    fn balance(&self) -> u64 {
        self.balance
    }
}

#[derive(Default, Serialize, Deserialize)]
struct LaterAccount {
    cents: u64,
}

#[tumen::entity("account")]
impl LaterAccount {
    const STATE_VERSION: u32 = 7;

    fn open(&mut self) {
        self.cents = 1;
    }
}

/// Only the later program has it.
#[derive(Default, Serialize, Deserialize)]
struct Coupon(bool);

#[tumen::entity("coupon")]
impl Coupon {
    fn issue(&mut self) {
        self.0 = true;
    }
}

pub(super) fn run() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let mut node = Node::builder("shop", "nameless").mode(Mode::Sync).set("lease", "5s").env();
        node = if std::env::var_os(IS_LATER).is_some() {
            node.register::<LaterAccount>().register::<Coupon>()
        } else {
            node.register::<Account>()
        };
        if std::env::var_os(QUEUE).is_some() {
            node = node.register::<Consumer>().singleton::<Consumer>("consumer", ());
        }
        let node = node.start().await.unwrap();

        let asked = node.clone();
        let runtime = tokio::runtime::Handle::current();
        std::thread::spawn(move || {
            for line in std::io::stdin().lock().lines().map_while(std::result::Result::ok) {
                let answer = runtime.block_on(answer(&asked, &line));
                println!("=> {}", answer.unwrap_or_else(|err| err.to_string()).replace('\n', " "));
            }
            // The end of stdin means that the test is over.
            std::process::exit(0);
        });
        node.run_until_signal().await.unwrap();
    });
}

async fn answer(node: &Node, line: &str) -> Result<String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let account = |key: &str| node.entity::<Account>(key);
    Ok(match words[..] {
        ["ready"] => node.not_ready().map_or_else(|| "ready".to_owned(), |reason| reason.to_string()),
        ["deposit", key, once_for] => account(key).once_for(once_for)?.deposit(1).await?.to_string(),
        ["pay-in", key, amount] => account(key).deposit(amount.parse().unwrap()).await?.to_string(),
        ["transfer", key, to, amount] => {
            format!("{:?}", account(key).transfer(to.to_owned(), amount.parse().unwrap()).await?)
        }
        ["bank", state] => IS_CLOSED.swap(state == "closed", Ordering::SeqCst).to_string(),
        ["slow", key, once_for] => account(key).once_for(once_for)?.deposit_slowly().await?.to_string(),
        ["begin-slow", key, once_for] => {
            let account = account(key);
            let once_for = once_for.to_owned();
            tokio::spawn(async move { account.once_for(once_for)?.deposit_slowly().await });
            while !HAS_BEGUN.load(Ordering::SeqCst) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            "begun".to_owned()
        }
        ["note", key, count] => format!("{:?}", account(key).note(count.parse().unwrap()).await?),
        ["promise", key, to] => format!("{:?}", account(key).promise(to.to_owned()).await?),
        ["order", key] => format!("{:?}", account(key).order_payment().await?),
        ["fill", count, step] => {
            let numbers = (0..count.parse().unwrap()).step_by(step.parse().unwrap());
            let orders =
                numbers.map(|number| async move { account(&format!("user-{number}")).order(number).await });
            stream::iter(orders).buffer_unordered(64).try_collect::<()>().await?;
            "filled".to_owned()
        }
        ["show", key] => account(key).show().await?,
        ["open", key] => format!("{:?}", node.entity::<LaterAccount>(key).open().await?),
        ["issue", key] => format!("{:?}", node.entity::<Coupon>(key).issue().await?),
        ["counted"] => {
            let mut counted = 0;
            for user in 0..USERS {
                counted += account(&format!("user-{user}")).balance().await?;
            }
            counted.to_string()
        }
        _ => unreachable!("{line}"),
    })
}
