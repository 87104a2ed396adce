//! Cases that OTP tests for its supervisor, and the differences that the reference of supervision lists.

use tokio::time::{Instant, sleep};
use tumen::ChildSpec;
use tumen::names::{Reason, Restart};
use tumen::prelude::*;
use tumen::supervision::{ActorId, Supervision, TreeQuery};
use tumen::testing::{Hook, Injection, TestCluster};

use super::{Branch, Crash, Rule, Stop, alive, expect, plant, setup, started, take_log};
use crate::{SECOND, assert_fails};

/// Doesn't run while the name `retired` has a holder. Its stop has no time at all.
struct Optional;

#[tumen::child("optional")]
impl Optional {
    const SUPERVISION: Supervision = Supervision::new().stop_within(std::time::Duration::ZERO);

    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        if cx.node_handle().lookup("retired").ok().flatten().is_some() {
            Err(Error::ignore())
        } else {
            Ok(Self)
        }
    }

    fn crash(&mut self, cx: &mut ChildContext<Self>) {
        cx.fail("it broke");
    }

    async fn on_stop(&mut self) {
        sleep(60 * SECOND).await;
    }
}

async fn start() -> (TestCluster, Node) {
    let cluster = TestCluster::new(1).seed(1).start(|node| setup(node).register::<Optional>()).await;
    let node = cluster.node(0);
    (cluster, node)
}

#[tokio::test]
async fn each_restart_type_follows_each_end_and_monitors_name_its_cause() {
    let (_cluster, node) = start().await;
    for restart in [Restart::Permanent, Restart::Transient, Restart::Temporary] {
        for crashes in [false, true] {
            plant(&node, "a", &[], ChildSpec::new().restart(restart)).await;
            let mut monitor = node.monitor("a").unwrap();
            if crashes { node.cast_name("a", Crash) } else { node.cast_name("a", Stop) }.unwrap();

            let down = monitor.next().await.unwrap();
            let restarts = restart == Restart::Permanent || (restart == Restart::Transient && crashes);
            assert_eq!(
                (down.reason == Reason::Normal, down.will_restart),
                (!crashes, restarts),
                "{restart:?} {down:?}"
            );
            expect(&node, if restarts { "a" } else { "" }).await;

            if restarts {
                let tree = node.admin().tree(TreeQuery::default()).await.unwrap();
                let entry = tree.find("a").unwrap();
                assert_eq!((entry.restarts, entry.last_error.is_some()), (1, crashes), "{entry:?}");
                node.admin().restart_actor(ActorId::child("a")).await.unwrap();
                assert_eq!(monitor.next().await.unwrap().reason.to_string(), "an operator restarted it");
                node.terminate_child("a").await.unwrap();
            }
        }
    }
}

#[tokio::test]
async fn failures_outside_the_window_do_not_count_and_a_call_names_the_one_that_did() {
    let (_cluster, node) = start().await;
    plant(&node, "a", &[], ChildSpec::new().restarts_max(1).window(2 * SECOND)).await;
    for _ in 0..3 {
        sleep(2 * SECOND).await;
        node.call_name("a", Crash).await.unwrap();
        expect(&node, "a").await;
    }

    node.call_name("a", Crash).await.unwrap();
    expect(&node, "").await;
    assert_fails(node.call_name("a", Stop).await, "is given up: after 1 restarts");
}

#[tokio::test]
async fn a_child_that_cannot_restart_is_counted_explained_and_terminated() {
    let (cluster, node) = start().await;
    for (fault, state) in [
        (Injection::error(), "fails to start: on node-0"),
        (Injection::hang(), "is still starting on node-0"),
    ] {
        plant(&node, "a", &[], ChildSpec::new()).await;
        let injected = cluster.inject(fault.name("a").hook(Hook::Start));
        node.call_name("a", Crash).await.unwrap();
        sleep(SECOND).await;

        let error = node.call_name("a", Stop).await.unwrap_err();
        assert!(matches!(&error, Error::NotRunning(reason) if reason.contains(state)), "{error:?}");
        let counts = node.count_children().unwrap();
        assert_eq!((counts.children, counts.running), (1, 0));

        // A start that hangs has its stop time, which outlasts this call.
        drop(node.terminate_child("a").await);
        expect(&node, "").await;
        injected.end();
    }
}

#[tokio::test]
async fn a_temporary_sibling_stays_ended_and_a_failed_restart_leaves_the_others_running() {
    let (cluster, node) = start().await;
    plant(&node, "a", &[&[Rule::Together, Rule::Together, Rule::TemporaryTogether]], ChildSpec::new()).await;
    let injected = cluster.inject(Injection::error().name("a/1").hook(Hook::Start).times(2));
    node.call_name("a/0", Stop).await.unwrap();
    expect(&node, "a a/0 a/1").await;
    assert_eq!((started().as_str(), injected.hits()), ("a/0 a/1", 2));
}

#[tokio::test]
async fn failed_restarts_escalate_and_end_the_siblings() {
    let (cluster, node) = start().await;
    for rules in [[Rule::EscalatesSecond, Rule::Alone], [Rule::EscalatesTogether, Rule::Together]] {
        plant(&node, "a", &[&rules], ChildSpec::new().restart(Restart::Temporary)).await;
        let injected = cluster.inject(Injection::error().name("a/0").hook(Hook::Start));
        node.call_name("a/0", Crash).await.unwrap();
        expect(&node, "").await;
        injected.end();
    }
}

#[tokio::test]
async fn an_owner_whose_child_does_not_start_returns_its_error_and_leaves_nothing() {
    let (cluster, node) = start().await;
    cluster.inject(Injection::error().name("a/1").hook(Hook::Start));
    assert_fails(node.start_child::<Branch>("a", vec![vec![Rule::Alone; 2]]).await, "inject");
    expect(&node, "").await;
}

#[tokio::test]
async fn children_stop_at_once_after_their_owner_whether_their_hooks_hang_or_panic() {
    let (cluster, node) = start().await;
    plant(&node, "a", &[&[Rule::Alone; 40]], ChildSpec::new()).await;
    cluster.inject(Injection::hang().name("a/0").hook(Hook::Stop));
    cluster.inject(Injection::panic().name("a/1").hook(Hook::Stop));

    // The call's deadline expires before the hanging hook is killed.
    drop(node.terminate_child("a").await);
    assert_eq!(alive(), ["a/0"]);
    expect(&node, "").await;
    let log = take_log();
    assert_eq!((log.len(), log[0].as_str()), (41, "-a"), "{log:?}");
}

#[tokio::test]
async fn a_child_that_fails_while_it_is_terminated_does_not_return() {
    let (_cluster, node) = start().await;
    plant(&node, "a", &[], ChildSpec::new()).await;
    node.cast_name("a", Crash).unwrap();
    node.terminate_child("a").await.unwrap();
    expect(&node, "").await;
}

#[tokio::test]
async fn a_stop_without_time_kills_and_a_restart_that_is_ignored_frees_the_name() {
    let (_cluster, node) = start().await;
    node.start_child::<Optional>("a", ()).await.unwrap();
    let begun = Instant::now();
    node.terminate_child("a").await.unwrap();
    assert!(begun.elapsed() < SECOND);

    node.start_child::<Optional>("a", ()).await.unwrap();
    plant(&node, "retired", &[], ChildSpec::new()).await;
    node.child::<Optional>("a").crash().await.unwrap();
    expect(&node, "retired").await;
}
