//! A key-value store. Each key has one primary in the cluster, which accepts its writes, and replicas that can take over
//! with all data.
//!
//! ```sh
//! cargo run --example kv_store -- node-1 127.0.0.1:7101
//! cargo run --example kv_store -- node-2 127.0.0.1:7102 127.0.0.1:7101
//! cargo run --example kv_store -- node-3 127.0.0.1:7103 127.0.0.1:7101
//! ```
//!
//! After all three nodes have reported that they are ready, type a command at any of them: `put apple green`, `get apple` or
//! `where apple`. Then kill the node that `where apple` has shown, even with `kill -9`, and read the key at another node.
#![expect(clippy::print_stdout, reason = "an example speaks to whoever runs it")]

use std::collections::BTreeMap;

use tokio::sync::mpsc;
use tumen::prelude::*;

/// The keys of one partition, on each of its replicas.
#[derive(Default, Serialize, Deserialize)]
struct Store(BTreeMap<String, String>);

#[derive(Serialize, Deserialize)]
struct Put {
    key: String,
    value: String,
}

#[tumen::worker("store", replicated)]
impl Store {
    fn apply(&mut self, Put { key, value }: Put) {
        self.0.insert(key, value); // on every replica, in the same order
    }

    /// Returns the previous value.
    fn put(&mut self, cx: &mut Context<Self>, key: String, value: String) -> Result<Option<String>> {
        let before = self.0.get(&key).cloned();
        cx.commit(self, Put { key, value })?; // the reply is sent after a majority of the replicas has stored the change
        Ok(before)
    }

    fn get(&self, key: String) -> Option<String> {
        self.0.get(&key).cloned()
    }
}

fn application(node: tumen::Builder) -> tumen::Builder {
    node.partitions(16).replication(3).min_nodes(3).register::<Store>()
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut args = std::env::args().skip(1);
    let name = args.next().unwrap_or_else(|| "node-1".into());
    let listen = args.next().unwrap_or_else(|| "127.0.0.1:7101".into());

    let node = application(Node::builder("kv-store", name))
        .listen(listen)
        .join(args)
        .env() // TUMEN_DATA_DIR, and every other setting
        .start()
        .await?;

    tokio::select! {
        biased;
        stopped = node.run_until_signal() => return stopped,
        told = serve(&node) => told?,
    }

    node.stop().await; // the input has ended: hand over the partitions in an orderly way
    Ok(())
}

/// Runs the typed commands line by line until the input is closed.
async fn serve(node: &Node) -> Result<()> {
    node.ready().await?;
    println!("{} is ready", node.name());

    let mut lines = typed();
    while let Some(line) = lines.recv().await {
        match answer(node, &line).await {
            Ok(answer) => println!("{answer}"),
            Err(error) => println!("error: {error}"),
        }
    }
    Ok(())
}

/// Runs one command. The call finds the key's primary from any node, and the next primary after a failover.
async fn answer(node: &Node, line: &str) -> Result<String> {
    let words: Vec<&str> = line.splitn(3, ' ').collect();
    Ok(match words[..] {
        ["put", key, value] => {
            let before = node.worker::<Store>(key).put(key.into(), value.into()).await?;
            format!("stored {key}, which was {}", before.as_deref().unwrap_or("nothing"))
        }
        ["get", key] => {
            let value = node.worker::<Store>(key).get(key.into()).await?;
            format!("{key} is {}", value.as_deref().unwrap_or("nothing"))
        }
        ["where", key] => {
            let partition = node.partition_for_key(key)?;
            let primary = partition.primary_node.map_or_else(|| "nobody".into(), |node| node.to_string());
            format!("{key} is in {} at {primary}", partition.name)
        }
        _ => "put KEY VALUE, get KEY or where KEY".into(),
    })
}

/// The lines of the standard input. Reading them blocks, so it happens on a separate thread.
fn typed() -> mpsc::Receiver<String> {
    let (to, lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        for line in std::io::stdin().lines().map_while(|line| line.ok()) {
            if to.blocking_send(line).is_err() {
                break;
            }
        }
    });
    lines
}

#[cfg(test)]
#[path = "tests/kv_store.rs"]
mod tests;
