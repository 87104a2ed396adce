//! The data that a rollback or a removed field leaves behind: it stays with its owner, until a rewrite erases it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};
use tumen::Builder;
use tumen::cluster::Unknown;
use tumen::collections::List;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::assert_fails;
use crate::http_client::http;

async fn deploy(cluster: &TestCluster, program: fn(Builder) -> Builder) {
    cluster.deploy(program);
    cluster.rolling_restart().await;
}

macro_rules! shop {
    ($module:ident { $($fields:tt)* }) => {
        mod $module {
            use super::*;

            #[derive(Default, Serialize, Deserialize)]
            #[serde(default)]
            pub(super) struct Cart { items: u32, $($fields)* }

            #[derive(Serialize, Deserialize)]
            pub(super) enum Change {
                Put { by: String, owner: String, cart: Cart },
                Remove(String),
            }

            #[derive(Default, Serialize, Deserialize)]
            pub(super) struct Carts(BTreeMap<String, Cart>);

            #[tumen::worker("carts", replicated)]
            impl Carts {
                fn apply(&mut self, change: Change) {
                    match change {
                        Change::Put { owner, cart, .. } => self.0.insert(owner, cart),
                        Change::Remove(owner) => self.0.remove(&owner),
                    };
                }

                pub(super) fn commit(&mut self, cx: &mut Context<Self>, change: Value) -> Result<()> {
                    cx.commit(self, serde_json::from_value(change).unwrap())
                }

                pub(super) fn show(&self) -> Value {
                    json!(self.0)
                }
            }
        }
    };
}

shop!(plain {});
shop!(with_coupons { coupon: String });

#[tokio::test]
async fn an_old_worker_neither_moves_nor_overwrites_a_new_field() {
    let cluster = TestCluster::new(3).seed(1).disks().start(Builder::register::<plain::Carts>).await;
    let carts = || cluster.node(0).worker::<plain::Carts>("all");
    let put = |owner: &str, cart: Value| json!({ "Put": { "by": "ann", "owner": owner, "cart": cart } });
    deploy(&cluster, Builder::register::<with_coupons::Carts>).await;
    carts().commit(put("ann", json!({ "items": 1, "coupon": "X" }))).await.unwrap();
    carts().commit(put("eve", json!({ "items": 1 }))).await.unwrap();

    deploy(&cluster, Builder::register::<plain::Carts>).await;
    assert_fails(carts().commit(put("bob", json!({ "items": 2 }))).await, "`coupon`");
    carts().commit(json!({ "Remove": "eve" })).await.unwrap();
    assert_fails(cluster.node(0).admin().rewrite_kind("carts", Unknown::Keep).await, "--drop-unknown-fields");
    deploy(&cluster, Builder::register::<with_coupons::Carts>).await;
    assert_eq!(carts().show().await.unwrap(), json!({ "ann": { "items": 1, "coupon": "X" } }));

    // This rollback is permanent.
    deploy(&cluster, Builder::register::<plain::Carts>).await;
    cluster.node(1).admin().rewrite_kind("carts", Unknown::Drop).await.unwrap();
    cluster.rolling_restart().await;
    carts().commit(put("bob", json!({ "items": 2 }))).await.unwrap();
    assert_eq!(carts().show().await.unwrap(), json!({ "ann": { "items": 1 }, "bob": { "items": 2 } }));
}

static ACTIVATIONS: AtomicUsize = AtomicUsize::new(0);

macro_rules! hotel {
    ($module:ident { $($fields:tt)* }) => {
        mod $module {
            use super::*;

            #[derive(Default, Serialize, Deserialize)]
            #[serde(default)]
            struct Stay { notes: String, $($fields)* }

            #[derive(Default, Serialize, Deserialize)]
            #[serde(default)]
            pub(super) struct Guest { stays: List<Stay>, $($fields)* }

            #[tumen::entity("guest")]
            impl Guest {
                fn on_activate(&mut self) {
                    ACTIVATIONS.fetch_add(1, Ordering::Relaxed);
                }

                pub(super) fn fill(&mut self, fields: Value, stays: usize) -> Result<()> {
                    *self = serde_json::from_value(fields.clone()).unwrap();
                    (0..stays).try_for_each(|_| self.stays.push(&serde_json::from_value(fields.clone()).unwrap()))
                }
            }
        }
    };
}

hotel!(with_passports { passport: String, room: u32 });
hotel!(erasing {
    #[serde(skip_serializing)]
    passport: String,
});

#[tokio::test]
async fn a_rewrite_erases_removed_fields_from_states_and_items_and_runs_no_hook() {
    let cluster = TestCluster::new(3).seed(1).disks().start(Builder::register::<with_passports::Guest>).await;
    let fields = json!({ "passport": "X1", "room": 7, "notes": "n".repeat(1000) });
    for (key, stays) in [("ann", 600), ("bob", 0)] {
        cluster.node(0).entity::<with_passports::Guest>(key).fill(fields.clone(), stays).await.unwrap();
    }
    cluster
        .deploy(|node| node.register::<erasing::Guest>().removed("guest.room").removed("guest.stays.room"));
    cluster.restart(1).await;
    cluster.settle().await;
    assert_fails(cluster.node(1).admin().rewrite_kind("guest", Unknown::Keep).await, "finish the deploy");
    cluster.rolling_restart().await;
    let activations = ACTIVATIONS.load(Ordering::Relaxed);

    for (query, rooms) in [("", 601), ("?drop_unknown_fields=true", 0)] {
        let request = format!("POST /cluster/kinds/guest/rewrite{query}");
        assert_eq!(http(&cluster, 1, &request, &[], "").await, (200, r#"{"rewritten":2}"#.into()));
        assert_eq!(ACTIVATIONS.load(Ordering::Relaxed), activations);

        let reader = cluster.node(0).entities::<with_passports::Guest>();
        let ann = json!(reader.get("ann").await.unwrap()).to_string();
        assert_eq!(ann.matches(r#""passport":"""#).count(), 601);
        assert_eq!(ann.matches(r#""room":7"#).count(), rooms);
    }
    assert_eq!(http(&cluster, 1, "POST /cluster/kinds/gust/rewrite", &[], "").await.0, 404);
}

macro_rules! billing {
    ($module:ident { $($fields:tt)* }) => {
        mod $module {
            use super::*;

            #[derive(Serialize, Deserialize)]
            #[serde(tag = "type")]
            enum Payment {
                Card { #[serde(default)] $($fields)* },
            }

            #[derive(Default, Serialize, Deserialize)]
            pub(super) struct Bill(Vec<Payment>);

            #[tumen::entity("bill")]
            impl Bill {
                pub(super) fn pay(&mut self, payment: Value) -> Value {
                    self.0.push(serde_json::from_value(payment).unwrap());
                    json!(self.0)
                }
            }
        }
    };
}

billing!(with_sums { sum: u32 });
billing!(with_cents { cents: u32 });

#[tokio::test]
async fn a_handler_fails_after_a_rename_inside_a_tagged_enum() {
    let cluster = TestCluster::new(1).seed(1).disks().start(Builder::register::<with_sums::Bill>).await;
    let payment = json!({ "type": "Card", "sum": 100 });
    let pay = async || cluster.node(0).entity::<with_sums::Bill>("1").pay(payment.clone()).await;
    pay().await.unwrap();

    deploy(&cluster, Builder::register::<with_cents::Bill>).await;
    assert_fails(pay().await, r#"#[serde(rename = "sum")]"#);
    deploy(&cluster, Builder::register::<with_sums::Bill>).await;
    assert_eq!(pay().await.unwrap(), json!([payment, payment]));
}
