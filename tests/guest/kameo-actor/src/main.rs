//! Runs an unchanged actor of kameo on one of several nodes. `failover.py` starts three of them.

mod actors;

use std::path::PathBuf;
use std::sync::Arc;

use kameo::actor::Spawn;
use tumen::tasks::TaskContext;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let path = Arc::new(PathBuf::from("lock"));

    let node = tumen::Node::builder("guest", "node-1").env();
    let node = node.singleton_task("importer", move |cx| run_actor(Arc::clone(&path), cx)).start().await?;
    Ok(node.run_until_signal().await?)
}

async fn run_actor(path: Arc<PathBuf>, cx: TaskContext) -> anyhow::Result<()> {
    let actor = scopeguard::guard(actors::Importer::spawn(path), |actor| actor.kill());
    tokio::select! {
        () = cx.stopping() => actor.stop_gracefully().await?,
        () = actor.wait_for_shutdown() => anyhow::bail!("the actor has exited"),
    }
    actor.wait_for_shutdown_with_result(|_| ()).await; // includes `on_stop`
    Ok(())
}
