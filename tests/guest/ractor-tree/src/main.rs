//! Runs an unchanged tree of ractor 0.15 on one of several nodes. `failover.py` starts three of them.

mod actors;

use std::path::PathBuf;
use std::sync::Arc;

use ractor::Actor;
use tumen::tasks::TaskContext;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let path = Arc::new(PathBuf::from("lock"));

    let node = tumen::Node::builder("guest", "node-1").env();
    let node = node.singleton_task("tree", move |cx| run_tree(Arc::clone(&path), cx)).start().await?;
    Ok(node.run_until_signal().await?)
}

async fn run_tree(path: Arc<PathBuf>, cx: TaskContext) -> anyhow::Result<()> {
    let (root, exited) = Actor::spawn(Some("root".into()), actors::Supervisor, path).await?;
    let root = scopeguard::guard(root, |root| root.kill());
    tokio::select! {
        () = cx.stopping() => Ok(root.stop_and_wait(None, None).await?),
        _ = exited => anyhow::bail!("the root actor has exited"),
    }
}
