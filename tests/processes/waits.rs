//! A query that waits, over real sockets and through the death of its primary.

use std::net::SocketAddr;
use std::process::Child;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tumen::Builder;
use tumen::prelude::*;
use tumen_harness::own_process;
use tumen_harness::raw_http::{PATIENCE, ask};

/// Variable with the name of a further process, and the address that it joins.
const JOINS: &str = "WAITS_TEST_JOINS";

#[derive(Default, Serialize, Deserialize)]
struct Order {
    receipt: Option<String>,
}

#[tumen::entity("order")]
impl Order {
    fn pay(&mut self, receipt: String) {
        self.receipt = Some(receipt);
    }

    #[http]
    #[waits]
    #[deadline(PATIENCE)]
    fn outcome(&self) -> Option<String> {
        self.receipt.clone()
    }

    #[http]
    #[waits]
    #[deadline(Duration::from_secs(2))]
    fn brief_outcome(&self) -> Option<String> {
        self.receipt.clone()
    }
}

/// Kills its process when it is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn builder(name: &str) -> Builder {
    let node = Node::builder("waits", name)
        .memory_only(true)
        .listen("127.0.0.1:0")
        .partitions(3)
        .min_nodes(3)
        .mode(Mode::Sync);
    node.set("lease", "3s").register::<Order>()
}

fn run_peer(name_and_seed: &str) {
    let (name, seed) = name_and_seed.split_once(' ').unwrap();
    Runtime::new().unwrap().block_on(async {
        let _node = builder(name).join([seed]).start().await.unwrap();
        tokio::time::sleep(3 * PATIENCE).await;
    });
}

fn post(to: SocketAddr, key: &str, query: &str) -> (u16, String) {
    let answer = ask(to, "POST", &format!("/entities/order/{key}/{query}"), "", b"{}");
    (answer.status, answer.text())
}

#[test]
fn a_wait_outlives_its_primary() {
    own_process::play_role(JOINS, run_peer);
    if own_process::has_passed() {
        return;
    }
    let runtime = Runtime::new().unwrap();
    let node = runtime.block_on(builder("a").http("127.0.0.1:0").set("http_open", "true").start()).unwrap();
    let http = node.http_address().unwrap();
    let join = |name| {
        Process(own_process::command().env(JOINS, format!("{name} {}", node.address())).spawn().unwrap())
    };
    let primary = join("b");
    let _other = join("c");

    let begun = Instant::now();
    while ask(http, "GET", "/ready?replicas=all", "", b"").status != 200
        || ask(http, "GET", "/cluster/ok-to-stop?nodes=b", "", b"").json()["ok"] != true
    {
        assert!(begun.elapsed() < PATIENCE);
        std::thread::sleep(Duration::from_millis(50));
    }
    let is_on_b = |key: &String| {
        ask(http, "GET", &format!("/partitions/key?key={key}"), "", b"").json()["primary_node"] == "b"
    };
    let key = (0..100).map(|number: u32| number.to_string()).find(is_on_b).unwrap();

    std::thread::scope(|threads| {
        let waiting = threads.spawn(|| post(http, &key, "outcome"));
        assert_eq!(post(http, &key, "brief_outcome"), (202, "null".to_owned()));

        drop(primary);
        let order = node.entity::<Order>(&key).within(PATIENCE);
        runtime.block_on(async { order.pay("receipt-7".to_owned()).await }).unwrap();
        assert_eq!(waiting.join().unwrap(), (200, r#""receipt-7""#.to_owned()));
    });
}
