//! Calls, queries and sent messages meet at one entity, on real processes of two releases.

use std::time::Duration;

use serde_json::json;
use tumen::config::LogFormat;
use tumen::prelude::*;
use tumen_harness::{PATIENCE, check, wait_until};

use crate::supervised_children::start_application;

macro_rules! release {
    ($name:ident, $($balance:tt)*) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name {
            balance: u64,
        }

        #[tumen::entity("account")]
        impl $name {
            #[http]
            fn deposit(&mut self) {
                self.balance += 100;
            }

            #[http]
            fn close(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
                cx.delete();
                cx.remind("reopen", Duration::ZERO)
            }

            #[http]
            fn flood(&mut self, cx: &mut EntityContext<Self>, blocks: bool) -> Result<()> {
                (0..400).try_for_each(|_| cx.send_to_same_key::<Self>().work(blocks))
            }

            async fn work(&mut self, blocks: bool) {
                self.balance += 1;
                let time = Duration::from_millis(100);
                if blocks { std::thread::sleep(time) } else { tokio::time::sleep(time).await }
            }

            #[http]
            $($balance)*
        }
    };
}
release!(
    Reading,
    fn balance(&self) -> u64 {
        self.balance
    }
);
release!(
    Changing,
    fn balance(&mut self) -> u64 {
        self.balance
    }
);

fn run_node(_: &str) {
    tumen::logs::init(LogFormat::Text, "info").unwrap();
    std::thread::spawn(|| {
        // The end of stdin means that the test is over.
        drop(std::io::stdin().read_line(&mut String::new()));
        std::process::exit(0);
    });
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let name = std::env::var("NODE_ID").unwrap();
        let node = Node::builder("bank", "nameless")
            .set("lease", tumen_harness::LEASE)
            .partitions(6)
            .bootstrap_expect(3)
            .env()
            .data_dir(format!("data-{name}"));
        let node = if name.ends_with('1') { node.register::<Changing>() } else { node.register::<Reading>() };
        node.start().await.unwrap().run_until_signal().await.unwrap();
    });
}

#[test]
fn a_key_counts_once_and_calls_succeed_in_a_deploy_and_behind_slow_messages() {
    let cluster = start_application(run_node);
    assert!((0..3).any(|number| cluster.node(number).name.ends_with('1')));
    let address = |number: usize| &cluster.node(number % 3).http;
    let post = |number, path: &str, body| {
        let answer = cluster.http.post(address(number), &format!("/entities/account/{path}"), &body).unwrap();
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
        answer.json()
    };
    for key in 0..30 {
        for (method, status) in [("close", 422), ("deposit", 200), ("deposit?send=true", 422)] {
            let path = format!("/entities/account/{key}/{method}");
            let answer =
                cluster.http.ask_with("POST", address(key), &path, ("idempotency-key", "k"), "{}").unwrap();
            assert_eq!(answer.status, status, "{path}: {}", answer.text());
        }
        (0..3).for_each(|number| assert_eq!(post(number, &format!("{key}/balance"), json!({})), 100));
    }
    for blocks in [false, true] {
        let call = |method: &str| post(0, &format!("{blocks}/{method}"), json!({}));
        post(0, &format!("{blocks}/flood"), json!({ "blocks": blocks }));
        wait_until("messages run", PATIENCE, || check(call("balance") != 0, || "none".to_owned()));
        std::thread::scope(|scope| (0..20).for_each(|_| drop(scope.spawn(|| call("deposit")))));
        let balance = call("balance").as_u64().unwrap();
        assert!((2001..2100).contains(&balance), "the calls passed most messages: {balance}");
    }
}
