//! A kind of child that replies with its node, its number, and how many calls it has received.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tumen_actors::names::children::child::{ChildHost, ChildKinds, ChildStartInfo, FactoryError};
use tumen_actors::supervision::Failure;
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::ids::{GroupId, Kind};
use tumen_core::names::{self, Specification};
use tumen_core::partitions::request::{MessageId, Reply};
use tumen_core::supervision::Restart;

use super::{kinds, settings, show_logs};
use tumen_actors::node::{Runtime, Settings};
use tumen_lab::network::SimulatedNetwork;

/// Number of running instances, of all nodes.
pub static RUNNING: AtomicUsize = AtomicUsize::new(0);

struct CountingChild {
    info: ChildStartInfo,
    count: u64,
    exit: Option<Result<(), Failure>>,
}

impl Drop for CountingChild {
    fn drop(&mut self) {
        RUNNING.fetch_sub(1, Ordering::SeqCst);
    }
}

impl ChildHost for CountingChild {
    fn handle(&mut self, _: MessageId, body: Bytes) -> BoxFuture<'_, Reply> {
        Box::pin(async move {
            match body.as_ref() {
                b"panic" => panic!("as requested"),
                b"stop" => self.exit = Some(Ok(())),
                b"fail" => self.exit = Some(Err(Failure::of("as requested"))),
                b"wait" => tokio::time::sleep(Duration::from_secs(1)).await,
                _ => {}
            }
            self.count += 1;
            Ok(format!("{} {} {}", self.info.node.node, self.info.number, self.count).into())
        })
    }

    fn exit_request(&mut self) -> Option<Result<(), Failure>> {
        self.exit.take()
    }

    fn hand_over(&mut self) -> BoxFuture<'_, Option<Bytes>> {
        let handed = Some(Bytes::from(self.count.to_string()));
        Box::pin(async move { handed })
    }
}

/// The arguments of a `counting_child` say how it starts: immediately, late, never, or with an error.
pub fn children() -> ChildKinds {
    let start = |info: ChildStartInfo| -> BoxFuture<'static, Result<Box<dyn ChildHost>, FactoryError>> {
        Box::pin(async move {
            match info.args.as_ref() {
                b"ignore" => return Err(FactoryError::Ignored),
                b"fail" => return Err(FactoryError::Failed("as requested".into())),
                b"panic" => panic!("as requested"),
                b"slow" => tokio::time::sleep(Duration::from_secs(5)).await,
                b"never" => std::future::pending().await,
                _ => {}
            }
            RUNNING.fetch_add(1, Ordering::SeqCst);
            let count = std::str::from_utf8(&info.handover_state)
                .ok()
                .and_then(|text| text.parse().ok())
                .unwrap_or(0);
            Ok(Box::new(CountingChild { info, count, exit: None }) as Box<dyn ChildHost>)
        })
    };
    ChildKinds::new(vec![(kind(), Arc::new(start))]).expect("one")
}

pub fn kind() -> Kind {
    Kind::new("counting").expect("valid")
}

pub fn spec(args: &str, restart: Restart) -> Specification {
    Specification::new(kind(), Bytes::copy_from_slice(args.as_bytes()), restart)
}

/// Settings of a node with names and children.
pub fn named(world: &SimulatedNetwork, n: usize, seeds: &[usize], min_nodes: usize) -> Settings {
    let mut settings = settings(world, n, seeds, min_nodes);
    settings.groups.push((GroupId::Names, names::group_spec(Mode::Sync)));
    settings.child_kinds = children();
    settings
}

pub async fn start_named(world: &SimulatedNetwork, n: usize, seeds: &[usize], min_nodes: usize) -> Runtime {
    Runtime::start(named(world, n, seeds, min_nodes), kinds()).await.expect("valid")
}

pub async fn named_cluster(world: &SimulatedNetwork, n: usize) -> Vec<Runtime> {
    show_logs();
    let mut nodes = vec![start_named(world, 1, &[], n).await];
    for at in 2..=n {
        nodes.push(start_named(world, at, &[1], 1).await);
    }
    super::all_ready(&nodes).await;
    nodes
}
