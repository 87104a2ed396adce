//! A set of shards consumes a partitioned stream of NATS JetStream, and counts each order once.
//!
//! ```sh
//! nats-server --jetstream --addr 127.0.0.1 &
//! cd examples/nats && HTTP_ADDR=127.0.0.1:8101 cargo run
//! nats pub orders.2 250                                             # an order of 250 cents
//! curl --oauth2-bearer "$(tumen token)" -X POST http://127.0.0.1:8101/entities/subject/orders.2/totals
//! tumen shards resize orders 4 --http http://127.0.0.1:8101         # each shard now reads three subjects
//! ```
//!
//! ```text
//!  subject orders.N ─▶ a task of the shard N % count ─ batches ─▶ the entity orders.N: position and totals
//! ```
//!
//! The entity stores the position and the totals in one write. The shard's saved state would be the wrong place for the position:
//! that state stays with the shard's index, whereas a resize moves the subject to another shard. Acknowledgements in NATS wouldn't
//! work either, because a node can crash after counting an order but before acknowledging it.
//!
//! Set `NATS_URL` to the server's address. docs/guide/tutorial-entities.md shows how to add nodes.

use async_nats::jetstream::consumer::{DeliverPolicy, pull::OrderedConfig};
use async_nats::jetstream::{self, stream};
use futures_util::StreamExt;
use tumen::config::LogFormat;
use tumen::prelude::*;

const STREAM: &str = "ORDERS";
/// The stream has the subjects `orders.0` to `orders.11`.
const SUBJECT_COUNT: u32 = 12;
const BATCH_LEN: usize = 500;

#[derive(Serialize, Deserialize)]
struct Order {
    /// Its place in the stream. All subjects share these numbers, so those of one subject have gaps.
    sequence: u64,
    /// `None` if the record is no number. An error would stop its subject for good.
    cents: Option<u64>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Totals {
    orders: u64,
    cents: u64,
    unreadable: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Subject {
    /// Sequence number of the last counted order.
    position: u64,
    totals: Totals,
}

#[tumen::entity("subject")]
impl Subject {
    /// Counts the orders that follow the position `after`, and returns the new position.
    fn add(&mut self, after: u64, orders: Vec<Order>) -> Result<u64> {
        // A restore can take the position back. The reader then has to begin again, or it would skip orders.
        if after > self.position {
            return Err(Error::rejected(format!("the position is {}, not {after}", self.position)));
        }

        for order in orders {
            // The last batch of a dead reader may arrive after its successor has read the position.
            if order.sequence <= self.position {
                continue;
            }

            self.position = order.sequence;
            if let Some(cents) = order.cents {
                self.totals.orders += 1;
                self.totals.cents = self.totals.cents.saturating_add(cents);
            } else {
                self.totals.unreadable += 1;
            }
        }
        Ok(self.position)
    }

    fn position(&self) -> u64 {
        self.position
    }

    #[http]
    fn totals(&self) -> Totals {
        self.totals.clone()
    }
}

struct Consumer;

#[tumen::child("consumer")]
impl Consumer {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        let shard = cx.shard().ok_or_else(|| Error::rejected("a consumer runs only as a shard"))?;

        // `shard.owns(subject)` would hash, and spread so few keys unevenly.
        for number in (0..SUBJECT_COUNT).filter(|number| number % shard.count() == shard.index()) {
            let subject = format!("orders.{number}");
            let following = follow(subject.clone(), cx.node_handle().clone(), Nats::clone(&*cx.get()?));
            let stopping = cx.stopping();

            // It is safe to stop at any point. After an error the shard restarts.
            cx.spawn(&subject, async move {
                tokio::select! {
                    biased;
                    () = stopping => Ok(()),
                    ended = following => ended,
                }
            })?;
        }
        Ok(Self)
    }
}

type Nats = jetstream::Context;

#[tumen::fallible]
async fn follow(name: String, node: Node, nats: Nats) -> Result<()> {
    let subject = node.entity::<Subject>(name.clone());
    let mut position = subject.position().await?;

    // An ordered consumer delivers without gaps and takes no acknowledgements. The server deletes it once nobody reads it.
    let config = OrderedConfig {
        filter_subject: name.clone(),
        deliver_policy: DeliverPolicy::ByStartSequence { start_sequence: position + 1 },
        ..OrderedConfig::default()
    };
    let consumer = nats.create_consumer_on_stream(config, STREAM).await?;
    let mut batches = consumer.messages().await?.ready_chunks(BATCH_LEN);

    while let Some(batch) = batches.next().await {
        let mut orders = Vec::new();
        for message in batch {
            orders.push(read_order(&message?)?);
        }
        position = subject.add(position, orders).await?;
    }
    Err(Error::failed(format!("NATS has ended the consumer of {name}")))
}

fn read_order(message: &jetstream::Message) -> Result<Order> {
    let sequence = message.info().map_err(Error::failed)?.stream_sequence;
    let cents = str::from_utf8(&message.payload).ok().and_then(|text| text.trim().parse().ok());
    Ok(Order { sequence, cents })
}

#[tumen::fallible]
async fn connect() -> Result<Nats> {
    let url = std::env::var("NATS_URL").unwrap_or_else(|_| "127.0.0.1:4222".to_owned());
    let nats = jetstream::new(async_nats::connect(url).await?);

    let subjects = (0..SUBJECT_COUNT).map(|number| format!("orders.{number}")).collect();
    nats.get_or_create_stream(stream::Config { name: STREAM.to_owned(), subjects, ..Default::default() })
        .await?;
    Ok(nats)
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "warn,tumen=info,openraft=off")?;

    let node = Node::builder("orders", "node-1").env().provide(connect().await?);
    let node =
        node.register::<Subject>().register::<Consumer>().shards::<Consumer>("orders", SUBJECT_COUNT, ());
    node.start().await?.run_until_signal().await
}
