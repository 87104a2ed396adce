//! A handler's call takes effect once, although its process is killed.

use tumen::prelude::*;

use crate::line_nodes::{LineNodes, serve};

#[derive(Default, Serialize, Deserialize)]
struct Account(i64);

#[tumen::entity("account")]
impl Account {
    async fn pay(&mut self, cx: &mut EntityContext<Self>, doomed: String) -> Result<()> {
        cx.entity::<Self>("payee").deposit(10).await?;
        if cx.node_handle().name().as_str() == doomed {
            rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL).unwrap();
        }
        self.0 -= 10;
        Ok(())
    }

    fn deposit(&mut self, amount: i64) {
        self.0 += amount;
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
            let ["pay", doomed] = words else { return payer.host().await };
            payer.pay((*doomed).to_owned()).await?;
            Ok(format!("{} {}", payer.balance().await?, payee.balance().await?))
        },
    );
}

#[test]
fn a_deposit_is_made_once_if_the_payer_is_killed_after_it() {
    let nodes = LineNodes::start("", run_node);
    let doomed = nodes.wait_until("the payer runs", 0, "host", |answer| answer.starts_with("node-"));
    let client = usize::from(doomed == "node-1");
    assert_eq!(nodes.ask(client, &format!("pay {doomed}")).unwrap(), "-10 10");
    let killed = nodes.places.iter().position(|place| place.name == doomed).unwrap();
    assert_eq!(nodes.ask(killed, "ready"), None);
}
