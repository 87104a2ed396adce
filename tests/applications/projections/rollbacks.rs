//! A table stays correct, or tumen reports that it isn't: after a rollback to a program that can't read the events, and
//! while a node is missing the projection.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::sleep;
use tumen::entity::{Change, Projected};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, EffectContext};

use super::application::{Database, Fault, add, catch_up, recreate};
use crate::SECOND;
use crate::http_client::http;

/// The balance of each wallet. It fails while it is `None`.
#[derive(Clone)]
struct Table(Arc<Mutex<Option<BTreeMap<String, i64>>>>);

macro_rules! release {
    ($module:ident, $version:literal, $($variant:ident),+) => {
        #[allow(unused_parens, reason = "a release may have several variants")]
        mod $module {
            use super::*;

            #[derive(Serialize, Deserialize)]
            pub(super) enum Booked {
                $($variant(i64)),+
            }

            #[derive(Default, Serialize, Deserialize)]
            pub(super) struct Wallet {
                cents: i64,
            }

            #[tumen::entity("wallet")]
            impl Wallet {
                type Event = Booked;

                pub(super) fn book(&mut self, cx: &mut EntityContext<Self>, booked: Booked) -> Result<()> {
                    let ($(Booked::$variant(cents))|+) = booked;
                    self.cents += cents;
                    cx.emit(&booked)
                }

                pub(super) fn erase(&mut self, cx: &mut EntityContext<Self>) {
                    cx.delete();
                }

                #[projection(version = $version, batch = 2, longest_pause = SECOND)]
                async fn balances(cx: &EffectContext, changes: Vec<Projected<Self>>) -> Result<()> {
                    let table = cx.get::<Table>()?;
                    let mut rows = table.0.lock();
                    let rows = rows.as_mut().ok_or_else(|| Error::failed("the database is down"))?;
                    let key = cx.key().to_owned();
                    for Projected { change, .. } in changes {
                        match change {
                            Change::Event($(Booked::$variant(cents))|+) => *rows.entry(key.clone()).or_default() += cents,
                            Change::State(wallet) => _ = rows.insert(key.clone(), wallet.cents),
                            _ => _ = rows.remove(&key),
                        }
                    }
                    Ok(())
                }
            }

            pub(super) fn program(table: &Table) -> impl Fn(Builder) -> Builder + Send + Sync + use<> {
                let table = table.clone();
                move |node| node.partitions(1).provide(table.clone()).register::<Wallet>()
            }
        }
    };
}

release!(first, 1, Paid);
release!(second, 2, Paid, Refunded);

#[tokio::test]
async fn a_new_start_that_cannot_read_the_events_gives_the_state() {
    use second::Booked::{Paid, Refunded};

    let table = Table(Arc::new(Mutex::new(Some(BTreeMap::new()))));
    let cluster = TestCluster::new(1).seed(1).disks().start(second::program(&table)).await;
    let wallet = |key: &str| cluster.node(0).entity::<second::Wallet>(key);
    for key in ["readable", "refunded", "unread", "erased-before", "erased-after"] {
        // The variant lies beyond the first batch.
        let last = if key == "readable" { Paid(-1) } else { Refunded(-1) };
        for booked in [Paid(5), Paid(5), last] {
            wallet(key).book(booked).await.unwrap();
        }
    }
    catch_up(&cluster).await;

    let rows = table.0.lock().take();
    wallet("unread").book(Refunded(-2)).await.unwrap();
    wallet("erased-before").book(Refunded(-2)).await.unwrap();
    wallet("erased-before").erase().await.unwrap();

    // The cluster has never had this older version.
    let older = first::program(&table);
    recreate(&cluster, move |node| older(node).without_recorded_types()).await;
    cluster.node(0).entity::<first::Wallet>("erased-after").erase().await.unwrap();
    *table.0.lock() = rows;
    sleep(5 * SECOND).await;

    let expected =
        [("readable", 9), ("refunded", 9), ("unread", 7)].map(|(key, cents)| (key.to_owned(), cents));
    assert_eq!(*table.0.lock(), Some(expected.into()));
    catch_up(&cluster).await;
}

/// Returns the messages of a node's health about projections.
fn stuck(cluster: &TestCluster, node: usize) -> Vec<String> {
    let health = cluster.node(node).health();
    health
        .reasons
        .iter()
        .filter(|reason| reason.code() == "projection_stuck")
        .map(ToString::to_string)
        .collect()
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_primary_without_the_projection_lags_and_is_named() {
    let database = Database::new();
    let cluster = TestCluster::new(1).seed(1).disks().start(database.program(Some(1))).await;
    cluster.deploy(database.program(None));
    let lacking = cluster.add_node().await;
    cluster.settle().await;
    let key = (0..).map(|key| key.to_string()).find(|key| cluster.primary_of(key) == lacking).unwrap();
    add(&cluster, &key, [1]).await;
    assert_eq!(stuck(&cluster, 0), [""; 0], "a deploy may be under way");

    sleep(35 * SECOND).await;
    for node in [0, lacking] {
        let status = cluster.node(node).admin().projections().await.unwrap().remove(0);
        assert!(status.lag_ms >= 30_000, "{status:?}");
        assert!(status.reason.unwrap().contains("node-1"));
        let names_both = |message: &String| message.contains("cart.sales") && message.contains("node-1");
        assert!(stuck(&cluster, node).iter().any(names_both), "{:?}", cluster.node(node).health());
    }
    let (_, metrics) = http(&cluster, lacking, "GET /metrics", &[], "").await;
    assert!(metrics.contains("tumen_projection_lag_seconds{projection=\"cart.sales\"} 3"), "{metrics}");

    cluster.deploy(database.program(Some(1)));
    cluster.restart(lacking).await;
    cluster.settle().await;
    database.assert_equals(&cluster, &[&key]).await;
    sleep(2 * SECOND).await;
    assert_eq!(stuck(&cluster, 0), [""; 0]);

    cluster.deploy(database.program(None));
    cluster.rolling_restart().await;
    sleep(35 * SECOND).await;
    assert_eq!(stuck(&cluster, 0), [""; 0], "nothing is owed to a removed projection");
}

#[tokio::test]
async fn health_names_a_projection_that_keeps_failing() {
    let (cluster, database) = super::start(Some(1)).await;
    database.set(Fault::Rejects(6));
    add(&cluster, "ann", [6]).await;

    sleep(35 * SECOND).await;
    let [message] = &stuck(&cluster, 0)[..] else { panic!("{:?}", cluster.node(0).health()) };
    assert!(message.contains("cart.log"), "{message}");
}

#[tokio::test]
async fn the_guide_warns_that_positions_exceed_the_integers_of_javascript() {
    let (cluster, database) = super::start(Some(1)).await;
    add(&cluster, "ann", [1]).await;
    catch_up(&cluster).await;

    let (position, _) = database.batches("ann")[0][0];
    assert!(position > 1 << 53, "{position}");
    assert!(include_str!("../../../docs/guide/projections.md").contains("`position_text()`"));
}
