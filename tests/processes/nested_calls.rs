//! A handler's call takes effect once, although its process is killed, or the handler fails.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tumen::prelude::*;

use crate::line_nodes::{LineNodes, serve};

#[derive(Default, Serialize, Deserialize)]
struct Account(i64);

#[tumen::entity("account")]
impl Account {
    async fn pay(&mut self, cx: &mut EntityContext<Self>, doomed: String) -> Result<()> {
        cx.entity::<Self>("payee").deposit_all((0..10).map(|item| (item, 1)).collect()).await?;
        if cx.node_handle().name().as_str() == doomed {
            rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL).unwrap();
        }
        self.0 -= 10;
        Ok(())
    }

    fn deposit(&mut self, amount: i64) {
        self.0 += amount;
    }

    fn deposit_all(&mut self, amounts: HashMap<u32, i64>) {
        self.0 += amounts.values().sum::<i64>();
    }

    /// Takes its deposit back, and fails, the first time that it runs in a process.
    async fn pay_or_undo(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        static HAS_FAILED: AtomicBool = AtomicBool::new(false);
        cx.entity::<Self>("payee").deposit(10).await?;
        if !HAS_FAILED.swap(true, Ordering::Relaxed) {
            cx.entity::<Self>("payee").withdraw(10).await?;
            return Err(Error::failed("no database"));
        }
        self.0 -= 10;
        Ok(())
    }

    /// The payee takes longer than this handler waits.
    async fn pay_slowly(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.entity::<Self>("payee").within(Duration::from_secs(2)).deposit_slowly(10).await?;
        self.0 -= 10;
        Ok(())
    }

    async fn deposit_slowly(&mut self, amount: i64) {
        tokio::time::sleep(Duration::from_secs(3)).await;
        self.0 += amount;
    }

    fn withdraw(&mut self, amount: i64) {
        self.0 -= amount;
    }

    fn host(&mut self, cx: &mut EntityContext<Self>) -> String {
        cx.node_handle().name().to_string()
    }

    fn balance(&self) -> i64 {
        self.0
    }
}

fn run_node(_: &str) {
    serve(
        |node| node.partitions(6).set("call_deadline", "60s").register::<Account>(),
        async |node: &Node, words: &[&str]| {
            let [payer, payee] = ["payer", "payee"].map(|key| node.entity::<Account>(key));
            match words {
                ["host"] => return payer.host().await,
                ["dead"] => return Ok(format!("{:?}", node.admin().dead_letters("", 10).await?)),
                ["pay", doomed] => payer.pay((*doomed).to_owned()).await?,
                ["pay-or-undo"] => payer.sender().pay_or_undo().await?,
                ["pay-slowly"] => payer.once_for("slow")?.pay_slowly().await?,
                ["afresh"] => {
                    node.admin().retry_message_afresh(&node.admin().dead_letters("", 1).await?[0].id).await?;
                }
                _ => {}
            }
            Ok(format!("{} {}", payer.balance().await?, payee.balance().await?))
        },
    );
}

#[test]
fn a_deposit_of_a_map_is_made_once_if_the_payer_is_killed_after_it() {
    let nodes = LineNodes::start("", run_node);
    let doomed = nodes.wait_until("the payer runs", 0, "host", |answer| answer.starts_with("node-"));
    let client = usize::from(doomed == "node-1");
    assert_eq!(nodes.ask(client, &format!("pay {doomed}")).unwrap(), "-10 10");
    let killed = nodes.places.iter().position(|place| place.name == doomed).unwrap();
    assert_eq!(nodes.ask(killed, "ready"), None);
}

#[test]
fn a_retry_after_an_undo_stops_and_one_after_a_timeout_completes() {
    let nodes = LineNodes::start("", run_node);
    nodes.wait_until("the payer runs", 0, "host", |answer| answer.starts_with("node-"));
    nodes.ask(0, "pay-or-undo").unwrap();
    nodes.wait_until("the message is dead", 0, "dead", |answer| {
        answer.contains("has omitted account.withdraw")
    });
    nodes.wait_until("health names the calls", 1, "health", |answer| answer.contains("account.withdraw"));
    assert_eq!(nodes.ask(0, "balances").unwrap(), "0 0");
    nodes.ask(0, "afresh").unwrap();
    nodes.wait_until("the payment is made", 0, "balances", |answer| answer == "-10 10");

    let failure = nodes.ask(0, "pay-slowly").unwrap();
    assert!(failure.contains("no reply"), "{failure}");
    nodes.wait_until("the payee is credited", 0, "balances", |answer| answer == "-10 20");
    assert_eq!(nodes.ask(1, "pay-slowly").unwrap(), "-20 20");
}
