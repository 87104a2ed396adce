//! Range partitions that cooperate with their neighbours: players with similar ratings are matched, and each player is matched at
//! most once. The key is the rating.
//!
//! ```sh
//! HTTP_ADDR=127.0.0.1:8101 cargo run --example matchmaking
//! curl --oauth2-bearer "$(tumen token)" -d '{"name": "ann"}' http://127.0.0.1:8101/workers/pool/1480/join
//! curl --oauth2-bearer "$(tumen token)" -d '{"name": "ben"}' http://127.0.0.1:8101/workers/pool/1530/join
//! curl --oauth2-bearer "$(tumen token)" -d '{"name": "ann"}' http://127.0.0.1:8101/workers/pool/1480/opponent
//! ```
//!
//! A player's search widens with each round. When the search reaches the next lower partition, the pool locks the player and offers
//! the player to that partition's pool. The pool retries the offer until it gets a response, even after a failover. Offers go only
//! to lower partitions, so two pools never wait for each other.

use std::collections::BTreeMap;
use std::time::Duration;

use tumen::prelude::*;

use self::Player::{Matched, Offered, Refused, Searching};

/// Ratings in one partition. This is also the widest search.
const BAND: u32 = 500;
/// Growth of the search in each round.
const WIDENING: u32 = 50;

/// The players in one band of ratings, by name. A real game would remove the players of a finished match.
#[derive(Default, Serialize, Deserialize)]
struct Pool(BTreeMap<String, Player>);

#[derive(Serialize, Deserialize)]
enum Player {
    Searching { rating: u32, width: u32 },
    Offered { rating: u32, width: u32 }, // only the neighbour may match it
    Refused { width: u32 },              // a player of the next higher pool, with its last offer
    Matched(String),
}

#[tumen::worker("pool", replicated)]
impl Pool {
    fn apply(&mut self, (name, player): (String, Player)) {
        if let Matched(opponent) = &player {
            self.0.insert(opponent.clone(), Matched(name.clone()));
        }
        self.0.insert(name, player);
    }

    fn on_start(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.timer("round").every(Duration::from_millis(200)).round()
    }

    #[http]
    fn join(&mut self, cx: &mut Context<Self>, name: String) -> Result<()> {
        let player = Searching { rating: cx.key()?.parse::<u32>()?, width: WIDENING };
        if self.0.contains_key(&name) {
            return Ok(());
        }

        cx.commit(self, (name, player))
    }

    #[http]
    fn opponent(&self, name: String) -> Option<String> {
        if let Matched(opponent) = self.0.get(&name)? { Some(opponent.clone()) } else { None }
    }

    async fn round(&mut self, cx: &mut Context<Self>) -> Result<()> {
        for name in Vec::from_iter(self.0.keys().cloned()) {
            let (Searching { rating, width } | Offered { rating, width }) = self.0[&name] else { continue };
            let is_free = matches!(self.0[&name], Searching { .. });
            let mut opponent = if is_free { nearest(self, &name, rating, width) } else { None };

            let lowest = rating.saturating_sub(width.min(BAND));
            if opponent.is_none() && lowest / BAND < cx.partition().index {
                cx.commit(self, (name.clone(), Offered { rating, width }))?;
                cx.durable().await?;
                let neighbour = cx.node_handle().worker::<Self>(lowest.to_string());
                opponent = neighbour.offer(name.clone(), rating, width).await?;
            }

            let wider = Searching { rating, width: width.saturating_add(WIDENING) };
            cx.commit(self, (name, opponent.map_or(wider, Matched)))?;
        }
        Ok(())
    }

    /// Returns the opponent of a neighbour's player. A repeated offer gets the same answer.
    fn offer(
        &mut self,
        cx: &mut Context<Self>,
        name: String,
        rating: u32,
        width: u32,
    ) -> Result<Option<String>> {
        if self.0.get(&name).is_none_or(|known| matches!(known, Refused { width: last } if *last < width)) {
            let answer = nearest(self, &name, rating, width).map_or(Refused { width }, Matched);
            cx.commit(self, (name.clone(), answer))?;
        }

        Ok(self.opponent(name))
    }
}

/// The nearest free player within a search.
fn nearest(pool: &Pool, name: &str, rating: u32, width: u32) -> Option<String> {
    let distances = pool.0.iter().filter_map(|(other, player)| match player {
        Searching { rating: its, .. } if other != name => Some((its.abs_diff(rating), other)),
        _ => None,
    });

    let (distance, other) = distances.min()?;
    if distance <= width.min(BAND) { Some(other.clone()) } else { None }
}

fn application(node: tumen::Builder) -> tumen::Builder {
    let node = node.partitions(3000 / BAND).set("partitioner", "range:0..2999");
    node.register::<Pool>()
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(tumen::config::LogFormat::Text, "info")?;

    application(Node::builder("matches", "node-1")).env().start().await?.run_until_signal().await
}

#[cfg(test)]
#[path = "tests/matchmaking.rs"]
mod tests;
