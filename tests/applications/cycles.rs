//! Handlers that call each other: entities, workers and children, on several nodes.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::assert_fails;

/// Passes a call on, as an entity, a replicated worker or a child.
#[derive(Default, Serialize, Deserialize)]
struct Relay;

#[derive(Clone, Serialize, Deserialize)]
enum Hop {
    Entity(String),
    Worker(String),
    Child(String),
    Pause,
}

messages! {
    Visit(Vec<Hop>) -> ();
}

const PAUSE: Duration = Duration::from_millis(40);
const DETECTED_WITHIN: Duration = Duration::from_millis(50);

fn visit<'a>(node: &'a Node, hops: &'a [Hop]) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let Some((next, rest)) = hops.split_first() else { return Ok(()) };
        match next {
            Hop::Entity(key) => node.entity::<Relay>(key).call(Visit(rest.into())).await,
            Hop::Worker(key) => node.call(key, Visit(rest.into())).await,
            Hop::Child(name) => node.call_name(name, Visit(rest.into())).await,
            Hop::Pause => {
                sleep(PAUSE).await;
                visit(node, rest).await
            }
        }
    })
}

impl Entity for Relay {
    const KIND: &'static str = "relay";
}

impl EntityHandler<Visit> for Relay {
    async fn handle(&mut self, Visit(hops): Visit, cx: &mut EntityContext<Self>) -> Result<()> {
        visit(cx.node_handle(), &hops).await
    }
}

impl Worker for Relay {
    const KIND: &'static str = "relay";
}

impl Replicated for Relay {
    type Change = ();

    fn apply(&mut self, (): ()) {}
}

impl Handle<Visit> for Relay {
    async fn handle(&mut self, Visit(hops): Visit, cx: &mut Context<Self>) -> Result<()> {
        visit(cx.node_handle(), &hops).await
    }
}

impl Child for Relay {
    const KIND: &'static str = "relay";
    type Args = ();

    async fn start((): (), _: &mut ChildContext<Self>) -> Result<Self> {
        Ok(Self)
    }
}

impl Receive<Visit> for Relay {
    async fn receive(&mut self, Visit(hops): Visit, cx: &mut ChildContext<Self>) -> Result<()> {
        visit(cx.node_handle(), &hops).await
    }
}

/// Starts three nodes, and returns a key on each.
async fn start() -> (TestCluster, [String; 3]) {
    let setup = |node: tumen::Builder| {
        let node = node.partitions(3).entity::<Relay>(|e| e.handles::<Visit>());
        node.replicated::<Relay>(|w| w.handles::<Visit>()).child::<Relay>(|c| c.receives::<Visit>())
    };
    let cluster = TestCluster::new(3).seed(2).start(setup).await;
    let keys = [0, 1, 2]
        .map(|node| (0..100).map(|n| format!("k{n}")).find(|key| cluster.primary_of(key) == node).unwrap());
    (cluster, keys)
}

#[tokio::test]
async fn calls_between_24_pairs_of_keys_succeed_also_within_a_partition() {
    let (cluster, [_, remote, _]) = start().await;
    let node = cluster.node(0);
    // The worker's node has no session with its own partition yet.
    visit(&node, &[Hop::Worker(remote.clone()), Hop::Entity(remote)]).await.unwrap();
    let pairs: Vec<_> = (0..24).map(|n| (format!("a{n}"), format!("b{n}"))).collect();
    assert!(pairs.iter().any(|(a, b)| cluster.primary_of(a) == cluster.primary_of(b)));
    // Many callers wait for "shared" long enough for a search, which must find nothing.
    let path = |(a, b)| [Hop::Entity(a), Hop::Entity(b), Hop::Entity("shared".into()), Hop::Pause];
    let paths: Vec<_> = pairs.into_iter().map(path).collect();
    join_all(paths.iter().map(|hops| visit(&node, hops))).await.into_iter().for_each(Result::unwrap);
}

#[tokio::test]
async fn a_cycle_fails_at_once_and_is_named() {
    let (cluster, keys) = start().await;
    let node = cluster.node(1);
    node.start_child::<Relay>("c", ()).await.unwrap();
    node.await_visible("c").await.unwrap();
    let entity = |n: usize| Hop::Entity(keys[n].clone());
    let worker = |n: usize| Hop::Worker(keys[n].clone());
    let child = || Hop::Child("c".into());
    let [a, b, c] = &keys;
    for (hops, named) in [
        (vec![worker(0), worker(0)], r#"cycle "worker relay of partition-"#),
        (vec![worker(0), worker(2), worker(0)], r#"-> "worker relay of partition-"#),
        (
            vec![entity(0), entity(1), entity(2), entity(0)],
            &format!(r#"cycle "relay/{a}" -> "relay/{b}" -> "relay/{c}" -> "relay/{a}""#),
        ),
        (vec![child(), entity(0), worker(1), child()], r#"cycle "child c" -> "relay/"#),
        (vec![entity(0), child(), entity(0)], r#"-> "child c" ->"#),
        (vec![entity(1), child(), entity(1)], r#"-> "child c" ->"#),
    ] {
        let begun = Instant::now();
        assert_fails(visit(&node, &hops).await, named);
        assert!(begun.elapsed() < DETECTED_WITHIN, "{named}: {:?}", begun.elapsed());
    }
}

#[tokio::test]
async fn entities_that_call_each_other_for_different_clients_do_not_wait_for_the_deadline() {
    let (cluster, keys) = start().await;
    // The first call to a partition opens a session, which is no part of the detection.
    for key in &keys {
        visit(&cluster.node(0), &[Hop::Entity(key.clone())]).await.unwrap();
    }

    for len in [2, 3] {
        let path =
            |n: usize| [Hop::Entity(keys[n].clone()), Hop::Pause, Hop::Entity(keys[(n + 1) % len].clone())];
        let node = cluster.node(0);
        let begun = Instant::now();
        let results = join_all((0..len).map(async |n| visit(&node, &path(n)).await)).await;
        assert!(begun.elapsed() < PAUSE + DETECTED_WITHIN, "{:?}", begun.elapsed());
        assert!(results.iter().any(Result::is_ok), "{results:?}");
        assert_fails(results.into_iter().collect::<Result<()>>(), "call cycle");
    }
}
