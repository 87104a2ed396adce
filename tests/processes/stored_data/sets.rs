//! The table of data sets, and the values that each one holds.

use std::path::{Path, PathBuf};

use serde_json::{Value as Json, json};
use tumen_harness::{PATIENCE, check, wait_until};

use super::nodes::Nodes;

/// The content of the archive `NAME.tar.gz`.
pub(super) struct Set {
    pub(super) name: &'static str,
    /// `store` is `tumen node`, and the others are in `tests/stored/application.rs`.
    pub(super) program: &'static str,
    pub(super) cluster: &'static str,
    pub(super) nodes: usize,
    pub(super) format: u32,
    pub(super) has_backup: bool,
    /// The cookie that has sealed its copy in the arbiter.
    pub(super) cookie: Option<&'static str>,
    /// Functions that assert the stored values.
    values: &'static [fn(&Nodes)],
    /// A method that adds its only parameter to a stored number and returns the sum: its path, and that parameter's name.
    counter: Option<(&'static str, &'static str)>,
}

const fn set(name: &'static str, program: &'static str, values: &'static [fn(&Nodes)]) -> Set {
    Set {
        name,
        program,
        cluster: program,
        nodes: 1,
        format: 3,
        has_backup: true,
        cookie: None,
        values,
        counter: None,
    }
}

/// The set of a cluster that is still at version 0.1.14, in the default mode of that version.
pub(super) const UNRAISED: &str = "0.2.0-unraised-store";

const STORE: &[fn(&Nodes)] = &[settings, store, store_key];
const LEDGER: &[fn(&Nodes)] = &[settings, ledger];
const DEPOSIT: Option<(&str, &str)> = Some(("/entities/account/user-0/deposit", "amount"));

pub(super) static SETS: &[Set] = &[
    Set { nodes: 3, format: 1, has_backup: false, ..set("0.1.0-store", "store", &[settings, store]) },
    Set { format: 2, ..set("0.1.1-store", "store", STORE) },
    Set {
        nodes: 3,
        format: 2,
        counter: Some(("/entities/account/user-0/add", "amount")),
        ..set("0.1.1-shop", "shop", &[settings, shop])
    },
    Set { counter: DEPOSIT, ..set("0.1.2-ledger", "ledger", &[settings, ledger, table_file]) },
    set("0.1.6-store", "store", STORE),
    Set {
        cluster: "saas",
        nodes: 3,
        has_backup: false,
        counter: Some(("/entities/invoice/inv-39/add", "cents")),
        ..set("0.1.6-invoices", "invoices", &[invoices])
    },
    set("0.1.7-store", "store", STORE),
    Set {
        cluster: "shop",
        nodes: 3,
        has_backup: false,
        counter: Some(("/children/job/j0/add", "n")),
        ..set("0.1.7-pods", "pods", &[pods])
    },
    Set {
        counter: Some(("/children/consumer/orders/add?shard_index=0", "n")),
        ..set("0.1.8-shards", "queues", &[settings, queues])
    },
    Set {
        counter: Some(("/children/till/limited/add", "n")),
        ..set("0.1.9-tills", "tills", &[settings, tills])
    },
    Set {
        counter: Some(("/entities/wallet/w0/add", "n")),
        ..set("0.1.10-games", "games", &[settings, games])
    },
    Set {
        counter: Some(("/entities/cart/c4/add", "cents")),
        ..set("0.1.11-sales", "sales", &[settings, sales])
    },
    set("0.1.12-store", "store", STORE),
    set("0.1.13-jobs", "jobs", &[settings, |nodes| jobs(nodes, 1_736_105_520_230)]),
    Set { counter: DEPOSIT, ..set("0.1.14-ledger", "ledger", LEDGER) },
    Set { nodes: 3, format: 2, ..set("0.1.14-format-2-store", "store", STORE) },
    Set {
        has_backup: false,
        ..set("0.1.14-arbiter-stopped", "jobs", &[settings, copy, |nodes| jobs(nodes, 1_736_105_518_210)])
    },
    Set {
        has_backup: false,
        ..set("0.1.14-arbiter-killed", "jobs", &[settings, copy, |nodes| jobs(nodes, 1_736_105_538_445)])
    },
    Set {
        counter: Some(("/entities/patient/ann/deposit", "amount")),
        ..set("0.2.0-clinic", "clinic", &[settings, rooms, clinic])
    },
    Set { nodes: 3, ..set(UNRAISED, "store", STORE) },
    Set {
        has_backup: false,
        cookie: Some("the-cookie-of-the-sealed-copy"),
        counter: Some(("/children/desk/desk/book", "n")),
        ..set("0.2.0-arbiter-sealed", "rooms", &[settings, copy, rooms])
    },
];

pub(super) fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/stored/sets")
}

impl Set {
    pub(super) fn assert_values(&self, nodes: &Nodes) {
        self.values.iter().for_each(|assert| assert(nodes));
    }

    /// Changes the configuration and an actor's stored data. Returns the counter's new value.
    pub(super) fn write(&self, nodes: &Nodes) -> Option<u64> {
        nodes.put("/config/today", "1");
        if self.program == "store" {
            nodes.put("/kv/key-0", "today");
        }
        self.add(nodes, 5)
    }

    pub(super) fn assert_written(&self, nodes: &Nodes, counter: Option<u64>) {
        assert_eq!(nodes.get("/config/today").json(), 1);
        if self.program == "store" {
            assert_eq!(nodes.get("/kv/key-0").text(), "today");
        }
        assert_eq!(self.add(nodes, 0), counter);
    }

    fn add(&self, nodes: &Nodes, amount: u64) -> Option<u64> {
        let (path, parameter) = self.counter?;
        let sum = nodes.call(path, &json!({ parameter: amount }));
        assert!(sum.as_u64() >= Some(amount), "{sum}");
        sum.as_u64()
    }
}

/// The key `ключ ü` in a path.
const UNICODE: &str = "%D0%BA%D0%BB%D1%8E%D1%87%20%C3%BC";

/// Returns the number that a child has saved.
fn saved(nodes: &Nodes, path: &str) -> Json {
    nodes.call(&format!("/children/{path}"), &json!({ "n": 0 }))
}

fn settings(nodes: &Nodes) {
    assert_eq!(nodes.get("/config/feature").json(), json!({ "on": true }));
    assert_eq!(nodes.get("/meta/schema").json()["value"], 7);
}

fn store(nodes: &Nodes) {
    for n in 1..10 {
        assert_eq!(nodes.get(&format!("/kv/key-{n}")).text(), format!("value-{n}"));
    }
    assert_eq!(nodes.get(&format!("/kv/{UNICODE}")).text(), "unicode");
    assert_eq!(nodes.get("/kv/deleted").status, 404);
    nodes.wait_for("/singletons/greeter", "/state", &json!("running"));
}

fn store_key(nodes: &Nodes) {
    if nodes.has_idempotency_keys() {
        let retried = nodes.send("PUT", "/kv/once", Some("first"), "first");
        assert!(retried.status < 300, "{}", retried.text());
    }
    assert_eq!(nodes.get("/kv/once").text(), "second");
}

fn shop(nodes: &Nodes) {
    let account = |key: &str| nodes.get(&format!("/entities/account/{key}"));
    for n in 1..10 {
        let state = account(&format!("user-{n}")).json();
        assert_eq!(state["total"], n);
        assert_eq!(state["notes"], json!([format!("note-{n}")]));
    }
    assert_eq!(account(UNICODE).json()["total"], 7);
    assert_eq!(account("closed").status, 404);
    assert_eq!(nodes.call("/entities/account/user-1/due", &json!("far")), 4_889_705_509_u64);
    nodes.wait_for("/entities/account/user-2", "/reminded", &json!(1));

    if nodes.has_idempotency_keys() {
        let retried = nodes.send("POST", "/entities/account/payer/add", Some("first"), r#"{"amount":100}"#);
        assert_eq!(retried.json(), 100);
    }
    assert_eq!(account("payer").json()["total"], 105);

    // The worker has no `Backup`.
    if !nodes.is_restored {
        for n in 0..10 {
            let words =
                nodes.call(&format!("/workers/tags/tag-{n}/words"), &json!({ "key": format!("tag-{n}") }));
            assert_eq!(words, json!([format!("word-{n}")]));
        }
    }
}

fn assert_item(nodes: &Nodes, account: &str, n: u32) {
    let item = nodes.call(&format!("/entities/account/{account}/item"), &json!({ "n": n }));
    assert_eq!(item, json!([format!("{n:05}").repeat(40), n]));
}

fn ledger(nodes: &Nodes) {
    let balance = |key: &str| nodes.call(&format!("/entities/account/{key}/balance"), &json!({}));
    for n in 1..10 {
        assert_eq!(balance(&format!("user-{n}")), n);
    }
    assert_eq!(balance(UNICODE), 7);
    (0..20).for_each(|n| assert_item(nodes, "large", n));
    assert_eq!(nodes.call("/entities/account/large/next_job", &json!({})), 1);

    if nodes.has_idempotency_keys() {
        let retried =
            nodes.send("POST", "/entities/account/payer/deposit", Some("first"), r#"{"amount":1000}"#);
        assert_eq!(retried.json(), 1000);
    }
    assert_eq!(balance("payer"), 820);

    // Two deposits were waiting for `held`, one for `soon` is overdue, and one for `later` is due in a century.
    nodes.wait_for("/entities/account/held", "/balance", &json!(30));
    nodes.wait_for("/entities/account/soon", "/balance", &json!(50));
    nodes.wait_for("/cluster/messages", "/delayed", &json!(1));
    assert_eq!(balance("later"), 0);
}

/// These items didn't fit into the node's memory budget.
fn table_file(nodes: &Nodes) {
    [0, 499, 500, 999].into_iter().for_each(|n| assert_item(nodes, "filler", n));
}

/// The charges were in flight, and must complete under their ids.
fn invoices(nodes: &Nodes) {
    for (key, id) in
        [("inv-0", "d6dd07e842c837043d1743152b56c05f"), ("inv-39", "a3383dbbb022eb363e19117e7743afe7")]
    {
        nodes.wait_for(&format!("/entities/invoice/{key}"), "/results", &json!([id]));
    }
    for n in 0..40 {
        nodes.wait_for(&format!("/entities/invoice/inv-{n}"), "/status", &json!("Paid"));
    }
}

fn pods(nodes: &Nodes) {
    for n in 1..20 {
        assert_eq!(saved(nodes, &format!("job/j{n}/add")), n + 1);
    }
    nodes.wait_for_note("start job false");
    assert!(saved(nodes, "billing/billing/add").as_u64() >= Some(4));
    assert!(nodes.get("/singletons/billing").json()["fence"].as_u64() > Some(1_798_661_678_521_003));
}

/// The set is declared with 3 shards. It was resized to 5, and then to 4.
fn queues(nodes: &Nodes) {
    nodes.wait_for("/cluster/shards/orders", "/count", &json!(4));
    nodes.wait_for("/cluster/shards/orders", "/removed_with_state", &json!([4]));
    for index in 1..4 {
        assert_eq!(saved(nodes, &format!("consumer/orders/add?shard_index={index}")), index + 1);
    }
    for (key, index) in [("key-0", 2), ("key-2", 1), ("key-5", 3)] {
        assert_eq!(saved(nodes, &format!("consumer/orders/add?shard_key={key}")), index + 1);
    }
    nodes.wait_for_note("start consumer orders");
    assert_eq!(saved(nodes, "job/render/add"), 7);
    assert_eq!(nodes.get("/children/render").json()["requires"], json!(["gpu"]));
}

fn tills(nodes: &Nodes) {
    for (n, total) in [3, 3, 36, 8, 16, 36].into_iter().enumerate() {
        assert_eq!(saved(nodes, &format!("till/tills/add?shard_key=key-{n}")), total);
    }
    assert_eq!(saved(nodes, "till/clerk/add"), 7);
    assert_eq!(nodes.get("/children/limited").json()["restarts_max"], 5);

    // The effects were in their first attempt.
    nodes.wait_for_note("pack o0 6724f5aa4678a9a5d1655f6af2a022fc");
    nodes.wait_for_note("pack o2 cc1cccaa89c1412a56a70e9317d83a0c");
    for n in 0..3 {
        nodes.wait_for(&format!("/entities/order/o{n}"), "/packed_at_attempt", &json!(2));
    }
}

fn games(nodes: &Nodes) {
    for n in 1..5 {
        assert_eq!(nodes.get(&format!("/entities/wallet/w{n}")).json(), 3 * n);
    }
    nodes.wait_for("/children/g0", "/kind", &json!("game"));

    // The stored reply is a rejection that followed a change.
    if nodes.has_idempotency_keys() {
        let retried =
            nodes.send("POST", "/entities/wallet/ann/tip_and_refuse", Some("tip"), r#"{"to":"tipped"}"#);
        assert_eq!(retried.json()["error"]["message"], "rejected: too late");
        assert_eq!(retried.json()["error"]["changed"], Json::Null);
    }
    assert_eq!(nodes.get("/entities/wallet/tipped").json(), 1);
}

fn sales(nodes: &Nodes) {
    assert_eq!(nodes.get("/entities/cart/c0").status, 404);
    assert_eq!(nodes.get("/entities/cart/c1").json()["receipt"], "paid");
    for n in 1..4 {
        assert_eq!(nodes.get(&format!("/entities/cart/c{n}")).json()["cents"], 100 + n);
        // The projection had read nothing.
        nodes.wait_for_note(&format!("event c{n} {n}"));
        nodes.wait_for_note(&format!("event c{n} 100"));
    }

    // A backup has no limits.
    if !nodes.is_restored {
        nodes.wait_for("/cluster/limits", "/limits/0/concurrent", &json!(33));
        nodes.wait_for("/cluster/limits", "/limits/0/per_tenant", &json!(11));
    }
}

/// The run of `report` that was due at `due_ms` is unfinished.
fn jobs(nodes: &Nodes, due_ms: u64) {
    nodes.wait_for_note("importer Some(7)");
    (0..4).for_each(|index| nodes.wait_for_note(&format!("orders-{index} Some({})", 10 + index)));
    nodes.wait_for_note(&format!("report {due_ms}"));
    assert!(!nodes.notes().contains("None"), "{}", nodes.notes());
}

/// Each room is a child on demand that has stopped.
fn rooms(nodes: &Nodes) {
    for n in 1..4 {
        assert_eq!(
            nodes.call("/children/desk/desk/book", &json!({ "room": format!("room-{n}"), "n": 0 })),
            10 * n
        );
    }
}

fn clinic(nodes: &Nodes) {
    // The node was killed after the payment's nested call, and before the payment was stored. The backup is older.
    let retried =
        nodes.send("POST", "/entities/patient/payer/pay", Some("first"), r#"{"to":"doctor","amount":100}"#);
    assert_eq!(retried.json(), 100);
    assert_eq!(nodes.get("/entities/patient/doctor").json()["balance"], 100);
    assert_eq!(nodes.get("/entities/patient/payer").json()["balance"], 900);

    // A reminder without its cron expression would fire only once.
    wait_until("the schedule repeats", PATIENCE, || {
        check(nodes.notes().matches("pulse ann").count() > 1, || nodes.notes())
    });
}

/// The fillers made the cluster write a part of its copy, and `last` is only in the head.
fn copy(nodes: &Nodes) {
    assert_eq!(nodes.get("/config/filler-149").json().as_str().map(str::len), Some(128));
    assert_eq!(nodes.get("/config/last").json(), 1);
}
