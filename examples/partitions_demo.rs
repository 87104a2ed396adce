//! A cluster in three terminals, which shows the nodes of each partition and the partitions of some keys.
//!
//! ```sh
//! NODE_ID=node-1 HTTP_ADDR=:8080 cargo run --example partitions_demo
//! NODE_ID=node-2 HTTP_ADDR=:8081 KNOWN_NODES=localhost:8080 cargo run --example partitions_demo
//! NODE_ID=node-3 HTTP_ADDR=:8082 KNOWN_NODES=localhost:8080 cargo run --example partitions_demo
//! ```
//!
//! `examples/partitions_demo.sh` runs all three nodes together. The partitions are created once three nodes are up. Then
//! kill one of them and watch its partitions move, restart it and watch it return, or query any node: `curl
//! --oauth2-bearer "$(tumen token)" localhost:8081/partitions/key?key=user:1001`.
#![expect(clippy::print_stdout, reason = "an example speaks to whoever runs it")]

use std::time::Duration;

use tumen::admin::CreateOutcome;
use tumen::cluster::{CreatePolicy, NodeName};
use tumen::partitions::Partition;
use tumen::prelude::*;

/// Pause before the next attempt to create the partitions.
const ASK_AGAIN: Duration = Duration::from_secs(1);

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_env_filter("warn,openraft=off,ractor_cluster=error")
        .init();

    let node = Node::builder("partitions-demo", "node-1")
        .partitions(16)
        .replication(3)
        .min_nodes(3)
        .create(CreatePolicy::Manual)
        .kv()
        .env() // NODE_ID, HTTP_ADDR and KNOWN_NODES override the values above
        .start()
        .await?;

    tokio::select! {
        biased;
        stopped = node.run_until_signal() => stopped,
        shown = show(&node) => shown,
    }
}

async fn show(node: &Node) -> Result<()> {
    create(node).await?;
    node.ready().await?;

    for key in ["user:1001", "user:1002", "order:5001", "product:abc123"] {
        let Partition { name, primary_node, replica_nodes, .. } = node.partition_for_key(key)?;
        println!(
            "{key:<16} {name:<13} primary {} replicas {}",
            or_nobody(primary_node),
            list(&replica_nodes)
        );
    }

    let held = node.admin().partitions_for_node(node.name().as_str())?;
    let primaries = held.iter().filter(|partition| partition.primary_node.as_ref() == Some(node.name()));
    println!("{} is primary of {} and replica of the rest of {}", node.name(), primaries.count(), held.len());

    let mut plans = node.subscribe::<AssignmentsUpdated>();
    while let Some(AssignmentsUpdated { snapshot, .. }) = plans.next().await {
        let stats = node.admin().partition_stats();
        let counts: Vec<_> =
            stats.partitions_per_node.iter().map(|(name, count)| format!("{name}: {count}")).collect();
        println!("version {} by {}, primaries {}", snapshot.version, snapshot.leader, counts.join(", "));
    }
    Ok(())
}

/// Creates the partitions once enough nodes are up. All three nodes request this, but it happens only once.
async fn create(node: &Node) -> Result<()> {
    loop {
        match node.admin().create_partitions().await {
            Ok(CreateOutcome { version, changed }) => {
                let by = if changed { "by this node" } else { "already" };
                println!("the partitions are there, created {by}: version {version}");
                return Ok(());
            }
            Err(error) if error.is_safe_to_retry() => println!("waiting: {error}"),
            Err(error) => return Err(error),
        }
        tokio::time::sleep(ASK_AGAIN).await;
    }
}

fn or_nobody(name: Option<NodeName>) -> String {
    name.map_or_else(|| "nobody".into(), |name| name.to_string())
}

fn list(names: &[NodeName]) -> String {
    names.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
