//! A node that has to discover others and runs in a supervision tree of the application.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ractor::{Actor, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::sync::mpsc;
use tumen::prelude::*;
use tumen_harness::own_process;
use tumen_harness::{Cluster, Options, PATIENCE, ports, up, wait_until};

/// The root of the application's tree. It records the supervision events of its children.
struct RootSupervisor;

impl Actor for RootSupervisor {
    type Msg = ();
    type State = mpsc::UnboundedSender<&'static str>;
    type Arguments = Self::State;

    async fn pre_start(
        &self,
        _: ActorRef<()>,
        events: Self::State,
    ) -> Result<Self::State, ActorProcessingErr> {
        Ok(events)
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<()>,
        event: SupervisionEvent,
        events: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        events.send(match event {
            SupervisionEvent::ActorStarted(_) => "started",
            SupervisionEvent::ActorTerminated(..) | SupervisionEvent::ActorFailed(..) => "ended",
            _ => "something else",
        })?;
        Ok(())
    }
}

async fn within<T>(what: &str, waiting: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, waiting).await.unwrap_or_else(|_| panic!("still waiting: {what}"))
}

fn members(cluster: &Cluster) -> Vec<String> {
    up(&cluster.get(0, "/cluster")).into_iter().map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_discovers_others_and_runs_in_another_supervision_tree() {
    if own_process::has_passed() {
        return;
    }
    let cluster = Cluster::start(1, Options::default().alone());
    let name = cluster.get(0, "/cluster")["name"].as_str().unwrap().to_owned();
    let address = cluster.node(0).listen.clone();
    let guest = |called: &str| Node::builder(&name, called).memory_only(true).listen("127.0.0.1:0").kv();

    // The first discovery results are empty. The node waits and does not found a cluster.
    let asked = Arc::new(AtomicU32::new(0));
    let asking = Arc::clone(&asked);
    let found = address.clone();
    let finder = guest("finder").discover(move || {
        let found = (asking.fetch_add(1, Ordering::SeqCst) > 1).then(|| found.clone());
        async move { found.into_iter().collect() }
    });
    let finder = finder.start().await.unwrap();
    within("the finder is ready", finder.ready()).await.unwrap();
    assert!(asked.load(Ordering::SeqCst) > 1);
    wait_until("both know each other", PATIENCE, || {
        let members = members(&cluster);
        tumen_harness::check(members == ["finder", "node-1"], || format!("{members:?}"))
    });
    finder.stop().await;

    // No node listens at the configured seed. After the seeds are corrected, the node joins.
    let nobody = ports::listen().local_addr().unwrap().to_string();
    let lost = guest("lost").join([&nobody]).start().await.unwrap();
    assert!(tokio::time::timeout(Duration::from_millis(300), lost.ready()).await.is_err());
    let refused = lost.admin().set_seeds(["no address"]).unwrap_err();
    assert!(refused.to_string().contains("is not an address"), "{refused}");
    lost.admin().set_seeds([&address]).unwrap();
    within("the lost one is ready", lost.ready()).await.unwrap();
    lost.stop().await;

    // The node runs under an actor of the application, which receives an event at the node's end and starts it again.
    let (events, mut received) = mpsc::unbounded_channel();
    let (root, root_ended) = Actor::spawn(None, RootSupervisor, events).await.unwrap();
    for round in ["killed", "stopped"] {
        let node = guest(round).join([&address]).under(root.get_cell()).start().await.unwrap();
        within("it is ready", node.ready()).await.unwrap();
        assert_eq!(within("the top hears", received.recv()).await, Some("started"));
        let children = root.get_children();
        assert_eq!(children.len(), 1, "the node's supervisor is its only child");
        if round == "killed" {
            children[0].kill();
            assert!(within("it ends", node.ended()).await.is_err());
        }
        node.stop().await;
        assert_eq!(within("the top hears", received.recv()).await, Some("ended"), "{round}");
    }
    // The node stops with its supervision tree.
    let node = guest("third").join([&address]).under(root.get_cell()).start().await.unwrap();
    within("it is ready", node.ready()).await.unwrap();
    root.stop(None);
    root_ended.await.unwrap();
    within("it ends with the top", node.ended()).await.unwrap_err();
    node.stop().await;
}
