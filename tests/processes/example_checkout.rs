//! The example `checkout` as real processes, against a payment server that records each request.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use serde_json::{Value as Json, json};
use tumen_harness::{Cluster, PATIENCE, check, wait_until};

use crate::example_applications::{Client, FEW_PARTITIONS, eventually, start};
use crate::example_bank::{command, tumen};

const SUPPLIED: u64 = 10_000;
const CUSTOMERS: usize = 5;
/// Number of orders before the first crash.
const ORDERLY: u64 = 400;

/// What the provider does with an order.
#[derive(Clone, Copy, PartialEq)]
enum Fate {
    Ships,
    /// The charge takes longer than the leader waits for a release.
    Slow,
    Declined,
    Undeliverable,
    /// The money is taken, and each answer is an error.
    Unanswered,
    /// The money is taken, the answer is an error, and the next attempt is declined.
    DeclinedTooLate,
    /// The customer cancels, before or during a slow charge.
    Withdrawn,
    SoldOut,
}

impl Fate {
    const fn of(order: u64) -> Self {
        match order % 10 {
            0 => Self::Slow,
            2 => Self::Declined,
            3 => Self::Withdrawn,
            4 => Self::Undeliverable,
            5 => Self::DeclinedTooLate,
            6 => Self::SoldOut,
            8 if order >= 500 => Self::Unanswered,
            _ => Self::Ships,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Request {
    order: u64,
    action: String,
    id: String,
    charge: Option<String>,
    /// The money that the provider takes for this id.
    cents: u64,
}

type Requests = Arc<Mutex<Vec<Request>>>;

async fn provide(
    State(requests): State<Requests>,
    Path(action): Path<String>,
    headers: HeaderMap,
    body: String,
) -> StatusCode {
    let body: Json = body.parse().unwrap();
    let order = body["order"].as_str().unwrap().parse().unwrap();
    let id = headers["idempotency-key"].to_str().unwrap().to_owned();
    let charge = body["charge"].as_str().map(String::from);
    let cents = if Fate::of(order) == Fate::Declined { 0 } else { body["cents"].as_u64().unwrap_or(0) };
    let is_repeated = requests.lock().unwrap().iter().any(|it| it.id == id);
    requests.lock().unwrap().push(Request { order, action: action.clone(), id, charge, cents });
    let is_slow = action == "charge" && matches!(Fate::of(order), Fate::Slow | Fate::Withdrawn);
    tokio::time::sleep(Duration::from_millis(if is_slow { 3000 } else { 300 })).await;
    match (&*action, Fate::of(order)) {
        ("charge", Fate::Declined) => StatusCode::PAYMENT_REQUIRED,
        ("charge", Fate::DeclinedTooLate) if is_repeated => StatusCode::PAYMENT_REQUIRED,
        ("charge", Fate::Unanswered | Fate::DeclinedTooLate) => StatusCode::BAD_GATEWAY,
        ("ship", Fate::Undeliverable) => StatusCode::UNPROCESSABLE_ENTITY,
        _ => StatusCode::OK,
    }
}

struct Shop {
    cluster: Cluster,
    client: Client,
    requests: Requests,
    /// The orders whose cancellation was accepted.
    cancelled: Mutex<BTreeSet<u64>>,
    _provider: tokio::runtime::Runtime,
}

impl Shop {
    fn open(envs: &[(&str, &str)]) -> Self {
        let requests = Requests::default();
        let provider = tokio::runtime::Runtime::new().unwrap();
        let listener = provider.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let routes = axum::Router::new().route("/{action}", axum::routing::post(provide));
        provider.spawn(axum::serve(listener, routes.with_state(Arc::clone(&requests))).into_future());
        let envs = [envs, &[("PROVIDER_URL", &*url), ("NO_PROXY", "127.0.0.1")]].concat();
        let (cluster, client) = start("checkout", 3, true, &envs);
        client.send("/entities/stock/tea/supply", &json!({ "count": SUPPLIED }));
        Self { cluster, client, requests, cancelled: Mutex::default(), _provider: provider }
    }

    /// Places the orders. The fault begins when the provider has seen the middle one, or a later one.
    fn order_during(&mut self, orders: Range<u64>, fault: impl FnOnce(&mut Cluster)) {
        let middle = orders.start.midpoint(orders.end);
        std::thread::scope(|scope| {
            let client = &self.client;
            let cancelled = &self.cancelled;
            for first in 0..CUSTOMERS {
                let own = orders.clone().skip(first).step_by(CUSTOMERS);
                scope.spawn(move || {
                    for order in own {
                        let item = if Fate::of(order) == Fate::SoldOut { "jam" } else { "tea" };
                        let path = format!("/entities/order/{order}/place");
                        client.send(&path, &json!({ "item": item, "cents": 100 + order }));
                        if Fate::of(order) == Fate::Withdrawn {
                            std::thread::sleep(Duration::from_millis(order / 10 % 3 * 50));
                            if client.send(&format!("/entities/order/{order}/cancel"), &json!({})) == true {
                                cancelled.lock().unwrap().insert(order);
                            }
                        }
                        std::thread::sleep(Duration::from_millis(100));
                    }
                });
            }
            wait_until("charges run, and their orders are listed", PATIENCE, || {
                let has_begun = self.requests.lock().unwrap().iter().any(|it| it.order >= middle);
                check(has_begun && open_orders(&self.cluster) != json!([]), || "not yet".into())
            });
            fault(&mut self.cluster);
        });
        self.cluster.wait_until_settled();
    }

    /// Checks all orders so far. Returns the number of repeated requests that the provider's errors don't explain.
    fn audit(&self, orders: u64) -> usize {
        eventually("all orders are closed", &json!([[], 0, 0]), || {
            let backlog = self.cluster.get(0, "/cluster/messages");
            json!([open_orders(&self.cluster), backlog["waiting"], backlog["dead"]])
        });
        let requests = self.requests.lock().unwrap().clone();
        let distinct: BTreeSet<_> = requests.iter().collect();
        assert_eq!(distinct.iter().map(|it| &it.id).collect::<BTreeSet<_>>().len(), distinct.len());
        let mut shipped = 0;
        for order in 0..orders {
            let own: Vec<_> = distinct.iter().filter(|it| it.order == order).collect();
            let actions: Vec<_> = own.iter().map(|it| &it.action).collect();
            let status = &self.cluster.get(0, &format!("/entities/order/{order}"))["status"];
            let is_cancelled = self.cancelled.lock().unwrap().contains(&order);
            let is_refunded = own.iter().any(|it| it.action == "refund");
            let expected = match Fate::of(order) {
                // Its requests depend on the moment. The money is checked below.
                Fate::Withdrawn if is_cancelled && own.iter().all(|it| it.action != "ship") => {
                    json!(["Cancelled", actions])
                }
                Fate::Withdrawn if is_cancelled => panic!("order {order} was cancelled and shipped: {own:?}"),
                // A crash leaves the first attempt in doubt.
                Fate::Declined if is_refunded && order >= ORDERLY => {
                    json!(["Cancelled", ["charge", "refund"]])
                }
                Fate::Ships | Fate::Slow | Fate::Withdrawn => json!(["Shipped", ["charge", "ship"]]),
                Fate::Declined => json!(["Cancelled", ["charge"]]),
                Fate::Undeliverable => json!(["Cancelled", ["charge", "refund", "ship"]]),
                Fate::Unanswered | Fate::DeclinedTooLate => json!(["Cancelled", ["charge", "refund"]]),
                Fate::SoldOut => json!(["Cancelled", []]),
            };
            assert_eq!(json!([status, actions]), expected, "order {order}: {own:?}");
            assert!(own.iter().skip(1).all(|it| it.charge.as_ref() == Some(&own[0].id)), "{own:?}");
            let price = if status == "Shipped" { 100 + order } else { 0 };
            assert_eq!(money_kept(&requests, order), price, "order {order}: {own:?}");
            shipped += u64::from(status == "Shipped");
        }
        assert_eq!(self.cluster.get(0, "/entities/stock/tea")["left"], SUPPLIED - shipped);
        assert!(!self.cancelled.lock().unwrap().is_empty(), "no order was cancelled");
        let is_answered =
            |request: &&Request| !matches!(Fate::of(request.order), Fate::Unanswered | Fate::DeclinedTooLate);
        let repeated =
            requests.iter().filter(is_answered).count() - distinct.into_iter().filter(is_answered).count();
        eprintln!("{orders} orders, {shipped} shipped, {} requests, {repeated} repeated", requests.len());
        repeated
    }
}

/// The provider's books. It carries out each id once, and a refund returns only what it has taken before.
fn money_kept(requests: &[Request], order: u64) -> u64 {
    let mut by_id = BTreeMap::new();
    for request in requests.iter().filter(|it| it.order == order) {
        by_id.entry(&request.id).or_insert(request.cents);
        if request.action == "refund" {
            by_id.entry(request.charge.as_ref().unwrap()).and_modify(|cents| *cents = 0);
        }
    }
    by_id.values().sum()
}

fn open_orders(cluster: &Cluster) -> Json {
    wait_until("the index answers", PATIENCE, || {
        let page = cluster.try_get(0, "/indexes/order/open")?;
        page.get("found").cloned().ok_or_else(|| page.to_string())
    })
}

fn restart_in_order(cluster: &mut Cluster, number: usize) {
    cluster.terminate(number);
    cluster.launch(number);
    cluster.wait_until_balanced();
}

#[test]
fn an_orderly_restart_repeats_no_request() {
    let mut shop = Shop::open(FEW_PARTITIONS);
    shop.cluster.wait_until_balanced();
    shop.order_during(0..60, |cluster| restart_in_order(cluster, 1));
    assert_eq!(shop.audit(60), 0);
}

#[test]
fn open_orders_are_found_at_once_and_after_a_crash() {
    let (mut cluster, client) = start("checkout", 3, true, FEW_PARTITIONS);
    tumen(&cluster, &["effects", "hold"]);
    client.send("/entities/stock/tea/supply", &json!({ "count": 100 }));
    let mut placed = Vec::new();
    for order in 0..20 {
        if order == 10 {
            cluster.kill9(2);
        }
        client
            .send(&format!("/entities/order/{order}/place"), &json!({ "item": "tea", "cents": 100 + order }));
        placed.push(json!({ "key": order.to_string(), "value": 100 + order }));
        assert_eq!(open_orders(&cluster), json!(placed));
    }
    cluster.launch(2);
    cluster.wait_until_balanced();

    for (line, expected) in [
        ("status", "order.open is ready\n"),
        ("partitions --verify", "order.open matches the states of 20 entities"),
    ] {
        wait_until(line, PATIENCE, || {
            let output = command(&cluster, &Vec::from_iter(line.split(' '))).output().unwrap();
            let is_shown = String::from_utf8_lossy(&output.stdout).contains(expected);
            check(output.status.success() && is_shown, || format!("{output:?}"))
        });
    }

    let run = |line: &str| tumen(&cluster, &Vec::from_iter(line.split(' ')));
    assert_eq!(run("entity find order open 107"), "7\t107\n");
    assert_eq!(run("entity find order open --from 105 --to 110 --count"), "5\n");
    assert_eq!(run("entity find order open 107 --query status").split('\t').nth(2), Some("\"Open\"\n"));
    let first: Json = run("entity find order open --descending --limit 18 --json").parse().unwrap();
    let cursor = first["next"].as_str().unwrap();
    assert_eq!(run(&format!("entity find order open --descending --after {cursor}")), "1\t101\n0\t100\n");

    assert_eq!(run("entity call order 7 cancel --if-exists"), "true\n");
    let missing =
        command(&cluster, &["entity", "call", "order", "77", "cancel", "--if-exists"]).output().unwrap();
    assert!(String::from_utf8_lossy(&missing.stderr).contains("does not exist"), "{missing:?}");
}

#[test]
fn a_restore_drill_counts_and_holds_the_charges() {
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup");
    let backup = backup.to_str().unwrap();
    let (live, client) = start("checkout", 1, true, FEW_PARTITIONS);
    tumen(&live, &["effects", "hold"]);
    client.send("/entities/stock/tea/supply", &json!({ "count": 1 }));
    client.send("/entities/order/1/place", &json!({ "item": "tea", "cents": 5 }));
    wait_until("the charge waits", PATIENCE, || {
        let listed = tumen(&live, &["effects", "list", "--entity", "order/1"]);
        check(listed.contains("order.charge"), || listed.clone())
    });
    tumen(&live, &["backup", backup]);
    drop(live);

    let (drill, _) = start("checkout", 1, true, FEW_PARTITIONS);
    let plan = tumen(&drill, &["restore", backup, "--dry-run"]);
    assert!(plan.contains("1 of order.charge") && plan.contains("tumen effects release"), "{plan}");
    let printed = tumen(&drill, &["restore", backup]);
    let health = String::from_utf8(command(&drill, &["health"]).output().unwrap().stdout).unwrap();
    for text in [printed, health] {
        let notice = "held until `tumen effects release`; calls, sent messages and children still run";
        assert!(text.contains(notice), "{text}");
    }
    let doctor = command(&drill, &["doctor", "--json"]).output().unwrap();
    assert!(String::from_utf8_lossy(&doctor.stdout).contains("effects_held"), "{doctor:?}");
    assert_eq!(drill.get(0, "/state/entities/order/1")["effects"][0]["attempts"], 0);
    assert_eq!(open_orders(&drill), json!([{ "key": "1", "value": 5 }]));

    tumen(&drill, &["effects", "release"]);
    eventually("the order ships", &json!("Shipped"), || drill.get(0, "/entities/order/1")["status"].clone());
    assert!(!drill.get(0, "/health/cluster").to_string().contains("effects_held"));
}

#[test]
#[ignore = "takes minutes: .ci/full runs it"]
fn a_thousand_orders_are_charged_under_one_id_or_compensated() {
    let mut shop = Shop::open(&[]);
    let mut batches = (0..10).map(|nth| nth * 100..(nth + 1) * 100);
    for number in [0, 1, 2, 0] {
        shop.order_during(batches.next().unwrap(), |cluster| restart_in_order(cluster, number));
    }
    assert_eq!(shop.audit(ORDERLY), 0, "the rolling restart has repeated requests");
    for number in 0..3 {
        shop.order_during(batches.next().unwrap(), |cluster| {
            cluster.kill9(number);
            cluster.wait_until_settled();
            cluster.launch(number);
        });
        shop.order_during(batches.next().unwrap(), |cluster| {
            cluster.freeze((number + 2) % 3);
            cluster.wait_until_settled();
            cluster.thaw((number + 2) % 3);
        });
    }
    assert!(shop.audit(1000) > 0, "no fault has hit an effect");
}
