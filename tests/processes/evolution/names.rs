//! A release that has renamed a field or a job doesn't start. An old node neither ignores a new parameter, nor gives a new
//! field to another owner.

use std::collections::BTreeMap;

use tumen::Builder;
use tumen::prelude::*;
use tumen::tasks::TaskContext;

use crate::line_nodes::{LineNodes, PATIENCE, serve};

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
}

#[tumen::entity("account")]
impl Account {
    fn deposit(&mut self, amount: u64) -> u64 {
        self.balance += amount;
        self.balance
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Renamed {
    #[serde(default)]
    cents: u64,
}

#[tumen::entity("account")]
impl Renamed {
    fn deposit(&mut self, amount: u64, #[default(1)] times: u64) -> u64 {
        self.cents += amount * times;
        self.cents
    }
}

macro_rules! carts {
    ($module:ident $(, $field:ident)?) => {
        mod $module {
            use super::*;

            #[derive(Default, Serialize, Deserialize)]
            #[serde(default)]
            struct Cart { items: u32, $($field: String)? }

            #[derive(Serialize, Deserialize)]
            pub(super) struct Put { by: String, owner: String, cart: Cart }

            #[derive(Default, Serialize, Deserialize)]
            pub(super) struct Carts(BTreeMap<String, Cart>);

            #[tumen::worker("carts", replicated)]
            impl Carts {
                fn apply(&mut self, put: Put) {
                    self.0.insert(put.owner, put.cart);
                }

                pub(super) fn put(&mut self, cx: &mut Context<Self>, owner: String, cart: String) -> Result<String> {
                    cx.commit(self, Put { by: "ann".into(), owner, cart: serde_json::from_str(&cart).unwrap() })?;
                    Ok(serde_json::to_string(&self.0).unwrap())
                }
            }
        }
    };
}

carts!(plain);
carts!(with_coupons, coupon);

async fn issue_tickets(cx: TaskContext) -> Result<()> {
    cx.save(&99_u64).await?;
    cx.stopping().await;
    Ok(())
}

async fn respond(node: &Node, words: &[&str]) -> Result<String> {
    if let ["put", owner, cart] = words {
        return node.worker::<plain::Carts>("all").put((*owner).into(), (*cart).into()).await;
    }
    if let ["deposit", amount, times] = words {
        let account = node.entity::<Renamed>("ann");
        return Ok(account.deposit(amount.parse().unwrap(), times.parse().unwrap()).await?.to_string());
    }
    Ok(node.runtime().names().select_meta(b"tumen:saved/", 9).len().to_string())
}

fn run_node(version: &str) {
    let application: fn(Builder) -> Builder = match version {
        "plain carts" => Builder::register::<plain::Carts>,
        "coupons" => Builder::register::<with_coupons::Carts>,
        "renamed field" => |node| node.register::<Renamed>().singleton_task("tickets", issue_tickets),
        "renamed job" => |node| node.register::<Account>().singleton_task("issues", issue_tickets),
        _ => |node| node.register::<Account>().singleton_task("tickets", issue_tickets),
    };
    serve(application, respond);
}

fn wait_for_error(nodes: &LineNodes, text: &str) {
    tumen_harness::wait_until("a node rejects its program", PATIENCE, || {
        let log_of =
            |name: &str| std::fs::read_to_string(nodes.dir.path().join(format!("{name}.log"))).unwrap();
        let logs: String = nodes.places.iter().map(|place| log_of(&place.name)).collect();
        if logs.contains(text) { Ok(()) } else { Err(logs) }
    });
}

#[test]
fn a_mistaken_release_changes_nothing() {
    let mut nodes = LineNodes::prepare(run_node);
    nodes.logs_to_files = true;
    let start_all = |version: &str| {
        // This kills the previous processes, which may still hold their ports.
        nodes.places.iter().for_each(|place| drop(place.process.lock().take()));
        (0..3).for_each(|at| nodes.launch(at, version));
    };
    start_all("first");
    (0..3).for_each(|at| nodes.wait_until_ready(at));
    assert_eq!(nodes.ask(0, "deposit 100 1").unwrap(), "100");
    assert!(nodes.ask(1, "deposit 100 2").unwrap().contains("doesn't know `times`"));
    nodes.wait_until("the job has saved its progress", 1, "saved", |count| count == "1");

    nodes.stop(0);
    nodes.launch(0, "renamed field");
    wait_for_error(&nodes, "`account.balance` is missing");

    // No running peer can reject this one.
    nodes.stop(1);
    nodes.stop(2);
    start_all("renamed job");
    wait_for_error(&nodes, "`issues` would start from nothing");

    start_all("first");
    (0..3).for_each(|at| nodes.wait_until_ready(at));
    assert_eq!(nodes.ask(2, "deposit 5 1").unwrap(), "105");
    assert_eq!(nodes.ask(2, "saved").unwrap(), "1");
}

#[test]
fn a_rolled_back_worker_gives_no_coupon_to_another_cart() {
    let nodes = LineNodes::prepare(run_node);
    let deploy = |version: &str| {
        nodes.places.iter().for_each(|place| drop(place.process.lock().take()));
        (0..3).for_each(|at| nodes.launch(at, version));
        (0..3).for_each(|at| nodes.wait_until_ready(at));
    };
    deploy("plain carts");
    nodes.ask(0, r#"put ann {"items":1}"#).unwrap();
    deploy("coupons");
    nodes.ask(0, r#"put ann {"items":1,"coupon":"X"}"#).unwrap();

    deploy("plain carts");
    let rejection = nodes.ask(1, r#"put bob {"items":1}"#).unwrap();
    assert!(rejection.contains("could overwrite a stored one with `coupon`"), "{rejection}");

    deploy("coupons");
    let carts = nodes.ask(2, r#"put bob {"items":2}"#).unwrap();
    assert_eq!(carts, r#"{"ann":{"items":1,"coupon":"X"},"bob":{"items":2,"coupon":""}}"#);
}
