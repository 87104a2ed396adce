//! An application in three versions with different definitions of an item.
#![allow(unreachable_pub, reason = "a test is its own crate")]
#![allow(clippy::print_stdout, reason = "the parent test reads the output")]

use std::collections::BTreeMap;
use std::io::BufRead;

use futures_util::{StreamExt, stream};
use serde::de::DeserializeOwned;
use tumen::Mode;
use tumen::prelude::*;
use tumen::worker::Replicated;

/// The common interface of the versions.
pub trait Item: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The message that increments an item. It has the same name in all versions.
    type Add: Message<Reply = u64>;

    fn ask(key: u64, count: u64) -> Self::Add;
    /// The key in the message.
    fn key(add: &Self::Add) -> u64;
    fn add(&mut self, add: &Self::Add);
    fn count(&self) -> u64;
}

/// The first version.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Plain {
    count: u64,
}

#[derive(Serialize, Deserialize)]
pub struct AddPlain {
    key: u64,
    count: u64,
}

/// A version with one additional field in state, changes and messages.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Noted {
    #[serde(default)]
    note: String,
    count: u64,
}

#[derive(Serialize, Deserialize)]
pub struct AddNoted {
    #[serde(default)]
    note: String,
    key: u64,
    count: u64,
}

/// A version that cannot read the data of the others.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Texts {
    count: String,
}

macro_rules! adds {
    ($name:ident) => {
        impl Message for $name {
            type Reply = u64;

            fn name() -> &'static str {
                "shop.add"
            }
        }
    };
}

adds!(AddPlain);
adds!(AddNoted);

impl Item for Plain {
    type Add = AddPlain;

    fn ask(key: u64, count: u64) -> AddPlain {
        AddPlain { key, count }
    }

    fn key(add: &AddPlain) -> u64 {
        add.key
    }

    fn add(&mut self, add: &AddPlain) {
        self.count += add.count;
    }

    fn count(&self) -> u64 {
        self.count
    }
}

impl Item for Noted {
    type Add = AddNoted;

    fn ask(key: u64, count: u64) -> AddNoted {
        AddNoted { note: format!("of {key}"), key, count }
    }

    fn key(add: &AddNoted) -> u64 {
        add.key
    }

    fn add(&mut self, add: &AddNoted) {
        self.note.clone_from(&add.note);
        self.count += add.count;
    }

    fn count(&self) -> u64 {
        self.count
    }
}

impl Item for Texts {
    type Add = AddPlain;

    fn ask(key: u64, count: u64) -> AddPlain {
        AddPlain { key, count }
    }

    fn key(add: &AddPlain) -> u64 {
        add.key
    }

    fn add(&mut self, add: &AddPlain) {
        self.count = (self.count() + add.count).to_string();
    }

    fn count(&self) -> u64 {
        self.count.parse().unwrap_or(0)
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(bound = "")]
struct Shop<I: Item> {
    items: BTreeMap<u64, I>,
}

#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
struct Changed<I: Item> {
    key: u64,
    item: I,
}

impl<I: Item> Worker for Shop<I> {
    const KIND: &'static str = "shop";
}

impl<I: Item> Replicated for Shop<I> {
    type Change = Changed<I>;

    fn apply(&mut self, Changed { key, item }: Changed<I>) {
        self.items.insert(key, item);
    }
}

impl<I: Item> Handle<I::Add> for Shop<I> {
    async fn handle(&mut self, add: I::Add, cx: &mut Context<Self>) -> Result<u64> {
        let key = I::key(&add);
        let mut item = self.items.get(&key).cloned().unwrap_or_default();
        item.add(&add);
        let count = item.count();
        cx.commit(self, Changed { key, item })?;
        Ok(count)
    }
}

/// Runs a node that carries out commands from its standard input line by line, until the input is closed or a signal
/// arrives.
pub fn run<I: Item>() {
    let filter = tracing_subscriber::EnvFilter::from_default_env();
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_env_filter(filter).init();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let node = Node::builder("shop", "nameless").partitions(2).replication(3).mode(Mode::Sync);
        // On a loaded machine a healthy node may be silent for longer than a short lease.
        let node = node.bootstrap_expect(3).set("lease", "5s").env();
        let node = node.removed("shop.items.note").removed("shop.Change.item.note").removed("shop.add.note");
        let node = node.replicated::<Shop<I>>(|shop| shop.handles::<I::Add>()).start().await.unwrap();
        let asked = node.clone();
        let runtime = tokio::runtime::Handle::current();
        std::thread::spawn(move || {
            for line in std::io::stdin().lock().lines().map_while(std::result::Result::ok) {
                println!("=> {}", runtime.block_on(answer::<I>(&asked, &line)));
            }
            // The end of stdin means that the test is over.
            std::process::exit(0);
        });
        node.run_until_signal().await.unwrap();
    });
}

async fn answer<I: Item>(node: &Node, line: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().collect();
    let number = |at: usize| words[at].parse::<u64>().unwrap();
    match words[0] {
        "ready" => node
            .not_ready()
            .map_or_else(|| "ready".to_owned(), |reason| reason.to_string().replace('\n', " ")),
        "add" => add::<I>(node, number(1), number(2)).await,
        "get" => add::<I>(node, number(1), 0).await,
        "fill" => {
            let writes = number(1);
            let keys = number(2);
            stream::iter(0..writes)
                .for_each_concurrent(256, |at| async move {
                    while !add::<I>(node, at % keys, 1).await.starts_with("total") {}
                })
                .await;
            "filled".to_owned()
        }
        "compare" => match node.admin().full_sync_everywhere().await {
            Ok(compared) if compared.is_equal() => "equal".to_owned(),
            other => format!("{other:?}"),
        },
        other => panic!("{other} is not understood"),
    }
}

async fn add<I: Item>(node: &Node, key: u64, count: u64) -> String {
    match node.call(key.to_string(), I::ask(key, count)).await {
        Ok(total) => format!("total {total}"),
        Err(err) if err.changed() == Some(false) => format!("unchanged: {err}").replace('\n', " "),
        Err(err) => format!("unknown: {err}").replace('\n', " "),
    }
}
