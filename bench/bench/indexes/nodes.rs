//! The entities and the load of `bench indexes`.

use std::time::{Duration, Instant};

use tumen::Builder;
use tumen::index::Index;
use tumen::prelude::*;

use crate::bench::load::for_each_number;
use crate::bench::measuring::Percentiles;
use crate::bench::order_error::OrderError;
use crate::bench::protocol::write_result;

/// Variable that makes a node register the index.
pub(super) const INDEXED: &str = "BENCH_INDEXED";
pub(super) const PAGE_LEN: usize = 50;

/// A prime. Its multiples reach each number below a bound before they repeat any.
const STRIDE: u64 = 2_654_435_761;
const BUILD_WITHIN: Duration = Duration::from_secs(1800);
const DUE: Index<Invoice, u64> =
    Index::<Invoice, u64>::new("due", |invoice, values| values.add(invoice.due_at));

/// An order to the calling node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::bench) enum Order {
    /// Make `count` scattered writes, numbered from `first`. Return their duration in seconds.
    Write { first: u64, count: u64, entities: u64 },
    /// Wait until the index is ready, if there is one.
    AwaitBuild,
    /// Check that the index has all entities, and return the percentiles of `count` pages, without and with their entities.
    Pages { count: u64, entities: u64 },
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Invoice {
    due_at: u64,
    text: String,
}

#[tumen::entity("invoice")]
impl Invoice {
    fn postpone(&mut self, by: u64) {
        *self = Self { due_at: self.due_at + by, text: "x".repeat(64) };
    }

    fn view(&self) -> Self {
        self.clone()
    }
}

pub(in crate::bench) fn register(builder: Builder) -> Builder {
    let is_indexed = std::env::var_os(INDEXED).is_some();
    builder.entity::<Invoice>(|e| if is_indexed { e.index(DUE) } else { e })
}

/// Carries out an order, and writes its result.
pub(in crate::bench) async fn answer(node: &Node, order: Order) -> Result<(), OrderError> {
    match order {
        Order::Write { first, count, entities } => {
            let write = move |node: Node, number: u64| async move {
                let key = number * STRIDE % entities;
                let invoice = node.entity::<Invoice>(key.to_string());
                Ok(invoice.postpone(1 + key * STRIDE % entities).await?)
            };
            write_result(&for_each_number(node, first..first + count, 1024, write).await)
        }
        Order::AwaitBuild => write_result(&await_build(node).await),
        Order::Pages { count, entities } => write_result(&time_pages(node, count, entities).await),
    }
}

async fn await_build(node: &Node) -> Result<(), OrderError> {
    let begun = Instant::now();
    while let Some(reason) = node.admin().indexes().await.into_iter().find_map(|index| index.reason) {
        if begun.elapsed() > BUILD_WITHIN {
            return Err(OrderError::Failed(reason));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

async fn time_pages(node: &Node, count: u64, entities: u64) -> Result<[Percentiles; 2], OrderError> {
    let mut times = [Vec::new(), Vec::new()];
    // The two forms take turns, so that they find the machine and the caches in the same state.
    for number in 0..2 * count {
        // Values only grow, so at least half of the entities follow.
        let lookup = DUE.find(node, number * STRIDE % (entities / 2)..).limit(PAGE_LEN);
        let with_entities = number % 2 == 1;
        let begun = Instant::now();
        let len = if with_entities {
            let page = lookup.query::<Invoice>().view().await?;
            page.found.iter().filter(|it| it.reply.as_ref().is_ok_and(|view| view.due_at == it.value)).count()
        } else {
            lookup.await?.found.len()
        };
        times[usize::from(with_entities)].push(begun.elapsed().as_secs_f64() * 1e6);
        if len != PAGE_LEN {
            return Err(OrderError::Failed(format!("a page has {len} entities")));
        }
    }

    // This comes last, because it fills the caches.
    let indexed = DUE.find(node, ..).count().await?;
    if indexed != entities {
        return Err(OrderError::Failed(format!("the index has {indexed} of {entities} entities")));
    }
    Ok(times.map(Percentiles::of))
}
