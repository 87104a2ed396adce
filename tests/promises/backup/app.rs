//! An application with its own state, as a process that carries out commands from its standard input line by line.
#![allow(unreachable_pub, reason = "a test is its own crate")]
#![allow(clippy::print_stdout, reason = "the parent test reads the output")]

use std::collections::BTreeMap;
use std::io::BufRead;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::{StreamExt, stream};
use tumen::Mode;
use tumen::kv::{Get, Put, Value};
use tumen::prelude::*;
use tumen::worker::{Backup, Replicated};

/// Environment variable that adds a kind of worker without backup support.
pub const WITH_NOTES: &str = "BACKUP_WITH_NOTES";
/// With this variable one value has the maximum length. A debug build on a busy machine takes a minute to restore it.
pub(super) const WITH_LARGEST_VALUE: &str = "BACKUP_TEST_LARGEST_VALUE";

/// Environment variable that adds entities.
pub const WITH_DIARIES: &str = "BACKUP_WITH_DIARIES";

#[derive(Default, Serialize, Deserialize)]
struct Diary {
    lines: tumen::collections::List<String>,
}

#[tumen::entity("diary")]
impl Diary {
    fn write(&mut self, len: usize) -> Result<()> {
        self.lines.push(&"x".repeat(len))
    }

    fn count_lines(&self) -> usize {
        self.lines.len()
    }

    async fn count_letters(&self) -> Result<usize> {
        let mut count = 0;
        for index in 0..self.lines.len() {
            count += self.lines.get(index).await?.unwrap_or_default().len();
        }
        Ok(count)
    }

    /// Sends a message that waits for good.
    fn post(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.send_to::<Diary>("closed").refuse()?;
        Ok(())
    }

    fn refuse(&mut self) -> Result<()> {
        Err(Error::failed("the diary is closed"))
    }
}

/// The carts by user.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Carts(BTreeMap<Vec<u8>, Cart>);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Cart {
    items: u64,
    /// Formats without support for `Some(None)` lose this value.
    note: Option<Option<String>>,
}

/// Adds items to a cart and returns the cart.
#[derive(Serialize, Deserialize)]
struct Add {
    user: Vec<u8>,
    items: u64,
}

impl Message for Add {
    type Reply = Cart;
}

impl Worker for Carts {
    const KIND: &'static str = "carts";
}

impl Replicated for Carts {
    type Change = (Vec<u8>, Cart);

    fn apply(&mut self, (user, cart): Self::Change) {
        self.0.insert(user, cart);
    }
}

impl Backup for Carts {
    fn parts(&self, after: &[u8]) -> impl Iterator<Item = (Vec<u8>, Self::Change)> {
        let carts = self.0.range::<[u8], _>((Excluded(after), Unbounded));
        carts.map(|(user, cart)| (user.clone(), (user.clone(), cart.clone())))
    }
}

impl Handle<Add> for Carts {
    async fn handle(&mut self, add: Add, cx: &mut Context<Self>) -> Result<Cart> {
        let mut cart = self.0.get(&add.user).cloned().unwrap_or_default();
        if add.items > 0 {
            cart = Cart { items: cart.items + add.items, note: Some(None) };
            cx.commit(self, (add.user, cart.clone()))?;
        }
        Ok(cart)
    }
}

/// A worker with state that does not implement `Backup`.
#[derive(Default, Serialize, Deserialize)]
struct Notes(u64);

#[tumen::worker("notes", replicated)]
impl Notes {
    fn apply(&mut self, to: u64) {
        self.0 = to;
    }

    fn add(&mut self, cx: &mut Context<Self>, count: u64) -> Result<u64> {
        cx.commit(self, self.0 + count)?;
        Ok(self.0)
    }
}

/// Makes every start of a singleton fail.
static CLOSED: AtomicBool = AtomicBool::new(false);

/// A singleton that returns its start arguments.
struct Billing(Terms);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Terms {
    currency: String,
    cents: u128,
}

#[derive(Serialize, Deserialize)]
struct ShowTerms;

impl Message for ShowTerms {
    type Reply = Terms;
}

impl Child for Billing {
    const KIND: &'static str = "billing";
    type Args = Terms;

    async fn start(terms: Terms, _: &mut ChildContext<Self>) -> Result<Self> {
        if CLOSED.load(Ordering::Relaxed) {
            return Err(Error::rejected("the bank is closed"));
        }
        Ok(Self(terms))
    }
}

impl Receive<ShowTerms> for Billing {
    async fn receive(&mut self, _: ShowTerms, _: &mut ChildContext<Self>) -> Result<Terms> {
        Ok(self.0.clone())
    }
}

/// Runs a node until its standard input is closed.
pub fn run() {
    let filter = tracing_subscriber::EnvFilter::from_default_env();
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_env_filter(filter).init();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let mut node = Node::builder("shop", "nameless").mode(Mode::Sync).set("lease", "5s").env().kv();
        node = node.replicated::<Carts>(|carts| carts.handles::<Add>().backs_up());
        if std::env::var_os(WITH_NOTES).is_some() {
            node = node.register::<Notes>();
        }
        if std::env::var_os(WITH_DIARIES).is_some() {
            node = node.register::<Diary>();
        }
        let node = node.child::<Billing>(|billing| billing.receives::<ShowTerms>()).start().await.unwrap();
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

/// The key for a number. Every other key is not valid UTF-8.
fn key(number: u64) -> Vec<u8> {
    if number.is_multiple_of(2) {
        format!("user:{number}").into_bytes()
    } else {
        [&[0xff, 0][..], &number.to_be_bytes()].concat()
    }
}

/// The value for a number. One value is large.
fn value(number: u64) -> Value {
    let large =
        if std::env::var_os(WITH_LARGEST_VALUE).is_some() { tumen::kv::VALUE_LEN_MAX } else { 300_000 };
    let len = if number == 7 { large } else { 20 };
    let bytes: Vec<u8> = (0..len).map(|at| u8::try_from((at as u64 * 31 + number) % 256).unwrap()).collect();
    Value { bytes: bytes.into(), content_type: format!("text/{number}") }
}

async fn answer(node: &Node, line: &str) -> Result<String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let number = |at: usize| words[at].parse::<u64>().unwrap();
    Ok(match words[0] {
        "ready" => node.not_ready().map_or_else(|| "ready".to_owned(), |reason| reason.to_string()),
        "note" => node.worker::<Notes>("ann").add(number(1)).await?.to_string(),
        // Writes the given number of values and carts.
        "fill" => {
            let puts = stream::iter(0..number(1)).map(|number| async move {
                node.call(key(number), Put { key: key(number).into(), value: value(number) }).await?;
                node.call(key(number), Add { user: key(number), items: number + 1 }).await
            });
            let done: Vec<Result<Cart>> = puts.buffer_unordered(64).collect().await;
            done.into_iter().collect::<Result<Vec<_>>>()?;
            "filled".to_owned()
        }
        // Compares all of them with the data written by `fill`.
        "compare" => {
            for number in 0..number(1) {
                let kept = node.call(key(number), Get { key: key(number).into() }).await?;
                if kept.is_none_or(|kept| kept.value != value(number)) {
                    return Ok(format!("value {number} differs"));
                }
                let cart = node.call(key(number), Add { user: key(number), items: 0 }).await?;
                if cart != (Cart { items: number + 1, note: Some(None) }) {
                    return Ok(format!("cart {number} is {cart:?}"));
                }
            }
            "equal".to_owned()
        }
        // Adds items to a user's cart. With 0 items it only reads the cart.
        "add" => {
            let user = words[1].as_bytes().to_vec();
            node.call(words[1], Add { user, items: number(2) }).await?.items.to_string()
        }
        "write" => format!("{:?}", node.entity::<Diary>(words[1]).write(number(2) as usize).await?),
        "post" => format!("{:?}", node.entity::<Diary>(words[1]).post().await?),
        "lines" => node.entity::<Diary>(words[1]).count_lines().await?.to_string(),
        "letters" => node.entity::<Diary>(words[1]).count_letters().await?.to_string(),
        "waiting" => node.admin().message_backlog().await?.waiting.to_string(),
        "bill" => {
            let terms = Terms { currency: words[2].to_owned(), cents: u128::MAX };
            node.start_singleton::<Billing>(words[1], terms).await?;
            "started".to_owned()
        }
        "close" | "open" => {
            CLOSED.store(words[0] == "close", Ordering::Relaxed);
            words[0].to_owned()
        }
        "terms" => {
            let terms = node.singleton::<Billing>(words[1])?.call(node, ShowTerms).await?;
            format!("{} {}", terms.currency, terms.cents)
        }
        other => panic!("{other} is not understood"),
    })
}
