//! Saved state and schedules stay until a user removes them.

use std::cell::Cell;

use tokio::time::sleep;
use tumen::ChildSpec;
use tumen::names::{ChildState, Name, Restart};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen_core::names::children::ending::Register;
use tumen_core::names::children::schedules;

use crate::clients::reason;
use crate::http_client::http;
use crate::singletons::{Backup, request, request_json};
use crate::{SECOND, assert_fails};

thread_local! {
    /// True while a release runs whose steps fail in `start`.
    static IS_BROKEN: Cell<bool> = const { Cell::new(false) };
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Form {
    Plain,
    Clean,
    Keeping,
    /// The steps belong to a child without a state.
    Nested,
}

impl Form {
    const fn spec(self) -> ChildSpec {
        match self {
            Self::Plain | Self::Nested => ChildSpec::new(),
            Self::Clean => ChildSpec::new().all_for_one().restarts_max(3).escalate(),
            Self::Keeping => ChildSpec::new().all_for_one().restarts_max(3).escalate_keeping_state(),
        }
    }
}

struct Import;

#[tumen::child("import")]
impl Import {
    async fn start(form: Form, cx: &mut ChildContext<Self>) -> Result<Self> {
        let name = cx.shard().map_or_else(|| cx.name().to_string(), |shard| shard.index().to_string());
        if matches!(form, Form::Nested) {
            cx.start_child::<Self>(format!("{name}/inner"), Form::Plain).await?;
            return Ok(Self);
        }
        for step in ["read", "write"] {
            cx.start_child_with::<Step>(format!("{name}/{step}"), (), form.spec()).await?;
        }
        Ok(Self)
    }

    async fn own_step(&mut self, name: String, form: Form, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.start_child_with::<Step>(name, (), form.spec()).await.map(drop)
    }

    async fn own_import(&mut self, name: String, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.start_child::<Self>(name, Form::Plain).await.map(drop)
    }

    fn quit(&mut self, cx: &mut ChildContext<Self>) {
        cx.stop();
    }
}

struct Step;

#[tumen::child("step")]
impl Step {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        if IS_BROKEN.get() {
            return Err(Error::failed("a broken release"));
        }
        cx.schedule_message("daily", 86_400 * SECOND, Self::MESSAGES.add())?;
        Ok(Self)
    }

    async fn add(&mut self, cx: &mut ChildContext<Self>) -> Result<u64> {
        let count = cx.saved::<u64>()?.unwrap_or(0) + 1;
        cx.save(&count).await?;
        Ok(count)
    }

    fn quit(&mut self, cx: &mut ChildContext<Self>) {
        cx.stop();
    }
}

fn setup(node: tumen::Builder) -> tumen::Builder {
    node.partitions(1).health_interval(SECOND).register::<Import>().register::<Step>()
}

fn with_set(node: tumen::Builder) -> tumen::Builder {
    setup(node).shards::<Import>("orders", 2, Form::Nested)
}

/// Counts up in both steps of an owner.
async fn add(cluster: &TestCluster, owner: &str) -> [u64; 2] {
    let step = |step| cluster.any_node().child::<Step>(format!("{owner}/{step}"));
    [step("read").add().await.unwrap(), step("write").add().await.unwrap()]
}

fn names(states: Vec<ChildState>) -> Vec<String> {
    states.into_iter().map(|state| state.name).collect()
}

fn schedule_of(node: &Node, child: &str) -> Option<Vec<u8>> {
    Some(node.runtime().names().meta(&schedules::key_of(&Name::new(child).unwrap()))?.value.to_vec())
}

async fn until(what: &str, is_so: impl Fn() -> bool) {
    for _ in 0..600 {
        if is_so() {
            return;
        }
        sleep(SECOND / 10).await;
    }
    panic!("not within a minute: {what}");
}

async fn assert_nothing_is_left(node: &Node) {
    sleep(SECOND / 2).await;
    let table = node.runtime().names().table();
    assert_eq!(table.select_meta(b"tumen:", 10), []);
    assert_eq!(table.notes(Register::Ended), []);
    assert!(table.forest(|forest| forest.is_settled()));
}

/// Starts the import `a`, whose steps have each saved 1.
async fn start_import(nodes: usize, form: Form) -> TestCluster {
    let cluster = TestCluster::new(nodes).seed(1).start(setup).await;
    cluster.node(0).start_child::<Import>("a", form).await.unwrap();
    assert_eq!(add(&cluster, "a").await, [1, 1]);
    cluster
}

async fn break_release(node: &Node) {
    IS_BROKEN.set(true);
    node.child::<Step>("a/read").quit().await.unwrap();
    until("the import fails", || node.lookup("a").ok().flatten().is_none()).await;
    sleep(SECOND).await;
}

async fn roll_back(node: &Node) {
    IS_BROKEN.set(false);
    until("the import runs", || node.lookup("a").ok().flatten().is_some()).await;
}

#[tokio::test]
async fn an_escalation_keeps_the_state_for_the_rollback() {
    let cluster = start_import(3, Form::Keeping).await;
    let node = cluster.node(0);
    let schedule = schedule_of(&node, "a/read").unwrap();

    break_release(&node).await;
    until("both are listed", || names(node.admin().kept_states()) == ["a/read", "a/write"]).await;
    cluster.kill(2).await;
    cluster.settle().await;

    roll_back(&node).await;
    assert_eq!(add(&cluster, "a").await, [2, 2]);
    assert_eq!(schedule_of(&node, "a/read"), Some(schedule));
    assert_eq!(node.admin().kept_states(), []);
    assert_eq!(node.admin().dropped_states(), []);
}

#[tokio::test]
async fn kept_state_ends_with_its_owner() {
    let cluster = start_import(1, Form::Keeping).await;
    let node = cluster.node(0);
    break_release(&node).await;
    IS_BROKEN.set(false);

    node.terminate_child("a").await.unwrap();
    assert_eq!(node.admin().kept_states(), []);
    assert_nothing_is_left(&node).await;
}

#[tokio::test]
async fn health_names_what_a_clean_start_drops() {
    let cluster = start_import(1, Form::Clean).await;
    let node = cluster.node(0);
    node.child::<Import>("a").own_step("keeps".into(), Form::Keeping).await.unwrap();
    node.child::<Step>("keeps").add().await.unwrap();

    break_release(&node).await;
    roll_back(&node).await;
    assert_eq!(add(&cluster, "a").await, [1, 1]);
    assert_eq!(names(node.admin().dropped_states()), ["a/read", "a/write"]);
    assert_eq!(names(node.admin().kept_states()), ["keeps"]);
    until("health names it", || {
        reason(&cluster, 0, "actor_state_dropped").is_some_and(|it| it.contains("a/"))
    })
    .await;

    let (_, listed) = http(&cluster, 0, "GET /cluster/child-states?prefix=a&limit=1", &[], "").await;
    let first = r#"{"name":"a/read","kind":"step","owner":"a","reason":"escalated"}"#;
    assert_eq!(listed, format!(r#"{{"kept":[],"dropped":[{first}],"more":true}}"#));
    assert_eq!(http(&cluster, 0, "DELETE /cluster/child-states/dropped", &[], "").await.0, 204);
    until("the report ends", || reason(&cluster, 0, "actor_state_dropped").is_none()).await;
}

#[tokio::test]
async fn other_rules_keep_the_state_and_another_kind_drops_it() {
    let cluster = start_import(1, Form::Clean).await;
    let node = cluster.node(0);
    for (form, count) in [(Form::Keeping, 2), (Form::Plain, 3), (Form::Clean, 4)] {
        node.child::<Import>("a").own_step("a/read".into(), form).await.unwrap();
        assert_eq!(add(&cluster, "a").await, [count; 2]);
    }

    node.child::<Import>("a").own_import("a/read".into()).await.unwrap();
    assert_eq!(names(node.admin().dropped_states()), ["a/read"]);
    assert_eq!(schedule_of(&node, "a/read"), None);
}

#[tokio::test]
async fn a_given_up_owner_keeps_all_below_it_until_it_is_dismissed() {
    let cluster = TestCluster::new(3).seed(2).start(setup).await;
    let node = cluster.node(0);
    for count in 1..=2 {
        node.start_child_with::<Import>("a", Form::Nested, ChildSpec::new().restarts_max(0)).await.unwrap();
        assert_eq!(add(&cluster, "a/inner").await, [count; 2]);
        node.child::<Import>("a").quit().await.unwrap();
        until("the tree ends", || node.count_children().is_ok_and(|it| it.children == 0)).await;
    }

    node.terminate_child("a/inner/read").await.unwrap();
    assert_fails(node.terminate_child("a/inner/read").await, "a/inner/read");
    assert_eq!(names(node.admin().kept_states()), ["a/inner/write"]);
    node.terminate_child("a").await.unwrap();
    assert_nothing_is_left(&node).await;
}

#[tokio::test]
async fn a_given_up_child_keeps_its_schedules() {
    let cluster = TestCluster::new(1).seed(3).start(setup).await;
    let node = cluster.node(0);
    node.start_child_with::<Step>("a", (), ChildSpec::new().restarts_max(0)).await.unwrap();
    until("it is stored", || schedule_of(&node, "a").is_some()).await;
    let schedule = schedule_of(&node, "a");

    node.child::<Step>("a").quit().await.unwrap();
    until("it is given up", || node.count_children().is_ok_and(|it| it.children == 0)).await;
    assert_eq!(node.admin().kept_states()[0].reason, "given_up");
    assert_eq!(schedule_of(&node, "a"), schedule);
}

#[tokio::test]
async fn the_successor_of_a_finished_owner_starts_clean() {
    let cluster = TestCluster::new(3).seed(4).start(setup).await;
    let node = cluster.node(0);
    for _ in 0..3 {
        let spec = ChildSpec::new().restart(Restart::Transient);
        node.start_child_with::<Import>("a", Form::Nested, spec).await.unwrap();
        assert_eq!(add(&cluster, "a/inner").await, [1, 1]);

        let mut ends = node.monitor("a").unwrap();
        node.child::<Import>("a").quit().await.unwrap();
        ends.next().await.unwrap();
    }
    assert_nothing_is_left(&node).await;
}

#[tokio::test]
async fn the_children_of_shards_keep_their_state_until_a_purge() {
    let cluster = TestCluster::new(3).seed(5).start(with_set).await;
    let node = cluster.node(0);
    let admin = node.admin();
    admin.resize("orders", 3).await.unwrap();
    assert_eq!(add(&cluster, "2/inner").await, [1, 1]);

    assert_eq!(http(&cluster, 0, "POST /cluster/shards/orders/pause", &[], "").await.0, 200);
    assert_eq!(admin.pause_shards("orders").await.unwrap().resumes_with, Some(3));
    until("all children end", || node.count_children().is_ok_and(|it| it.children == 0)).await;
    assert_eq!(http(&cluster, 0, "POST /cluster/shards/orders/resume", &[], "").await.0, 200);
    assert_eq!(admin.resume_shards("orders").await.unwrap().count, 3);
    assert_eq!(add(&cluster, "2/inner").await, [2, 2]);

    assert_eq!(admin.resize("orders", 2).await.unwrap().removed_with_state, [2]);
    admin.resize("orders", 3).await.unwrap();
    assert_eq!(add(&cluster, "2/inner").await, [3, 3]);

    admin.resize("orders", 2).await.unwrap();
    assert_eq!(admin.purge_shards("orders").await.unwrap(), [2]);
    admin.resize("orders", 3).await.unwrap();
    assert_eq!(add(&cluster, "2/inner").await, [1, 1]);
    assert_fails(admin.resume_shards("others").await, "no set of shards");
}

#[tokio::test]
async fn a_backup_has_kept_state_with_its_owners() {
    let cluster = TestCluster::new(1).seed(6).start(with_set).await;
    let node = cluster.node(0);
    let admin = node.admin();
    admin.resize("orders", 1).await.unwrap();
    add(&cluster, "0/inner").await;
    admin.pause_shards("orders").await.unwrap();
    let backup = Backup::take(&cluster).await;
    let kept = admin.kept_states();

    for _ in 0..2 {
        admin.purge_shards("orders").await.unwrap();
        assert_eq!(admin.kept_states(), []);
        backup.restore(&cluster).await;
        assert_eq!(admin.kept_states(), kept);
    }
    assert_eq!(admin.resume_shards("orders").await.unwrap().count, 1);
    assert_eq!(add(&cluster, "0/inner").await, [2, 2]);
}

/// Owns one such child less deep, and takes its time to stop.
struct Lingering;

#[tumen::child("lingering")]
impl Lingering {
    async fn start(depth: u8, cx: &mut ChildContext<Self>) -> Result<Self> {
        if depth > 0 {
            cx.start_child::<Self>(format!("level-{}", depth - 1), depth - 1).await?;
        }
        Ok(Self)
    }

    async fn add(&mut self, cx: &mut ChildContext<Self>) -> Result<u64> {
        let count = cx.saved::<u64>()?.unwrap_or(0) + 1;
        cx.save(&count).await?;
        Ok(count)
    }

    async fn on_stop(&mut self) {
        sleep(2 * SECOND).await;
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_tree_that_is_still_ending_deletes_no_restored_state() {
    // At each of these times another level is in its hook.
    for delay in [1, 3, 5] {
        let cluster = TestCluster::new(3).seed(6).start(|node| setup(node).register::<Lingering>()).await;
        let node = cluster.node(0);
        let add_to_all = async || {
            let mut counts = Vec::new();
            for depth in 0..3 {
                counts.push(node.child::<Lingering>(format!("level-{depth}")).add().await.unwrap());
            }
            counts
        };
        node.start_child::<Lingering>("level-2", 2).await.unwrap();
        assert_eq!(add_to_all().await, [1; 3]);
        let backup = Backup::take(&cluster).await;

        let restore = async {
            sleep(delay * SECOND).await;
            backup.restore(&cluster).await;
        };
        // The termination may time out, or find the restored tree.
        let _ = tokio::join!(node.terminate_child("level-2"), restore);
        sleep(10 * SECOND).await;
        assert_eq!(add_to_all().await, [2; 3], "after {delay} s");
    }
}

#[tokio::test]
async fn the_arbiters_copy_has_kept_state_but_none_below_a_temporary_owner() {
    let cluster = TestCluster::new(1).seed(7).arbiter().start(with_set).await;
    let node = cluster.node(0);
    node.admin().resize("orders", 3).await.unwrap();
    node.start_child_with::<Import>("a", Form::Plain, ChildSpec::new().restart(Restart::Temporary))
        .await
        .unwrap();
    add(&cluster, "a").await;
    add(&cluster, "2/inner").await;
    node.admin().pause_shards("orders").await.unwrap();

    cluster.stop(0).await;
    cluster.restart(0).await;
    cluster.settle().await;
    let node = cluster.node(0);
    until("all children end", || node.count_children().is_ok_and(|it| it.children == 0)).await;
    node.admin().resume_shards("orders").await.unwrap();
    assert_eq!(add(&cluster, "2/inner").await, [2, 2]);
    assert_eq!(node.admin().kept_states(), []);
}

#[tokio::test]
async fn a_rename_onto_a_running_singleton_deletes_no_state() {
    let new = |node| setup(node).singleton::<Step>("new", ());
    let cluster =
        TestCluster::new(1).seed(8).disks().start(move |node| new(node).singleton::<Step>("old", ())).await;
    until("both run", || cluster.node(0).count_children().is_ok_and(|it| it.running == 2)).await;
    cluster.node(0).child::<Step>("old").add().await.unwrap();

    cluster.deploy(move |node| new(node).renamed_singleton("old", "new"));
    cluster.rolling_restart().await;
    until("health names it", || reason(&cluster, 0, "actor_undeclared").is_some()).await;
    assert_eq!(cluster.node(0).child::<Step>("old").add().await.unwrap(), 2);
}

#[tokio::test]
async fn an_owner_starts_the_children_again_that_a_restore_has_removed() {
    let cluster = TestCluster::new(1).seed(1).start(with_set).await;
    assert_eq!(add(&cluster, "0/inner").await, [1, 1]);
    let later = Backup::take(&cluster).await.children;

    // As `tumen restore --replace` does with a backup that has none of them.
    let begun = request_json(&cluster, "POST /restore", r#"{"backup": "b", "overwrite": true}"#).await;
    let id = &begun["id"];
    request(&cluster, &format!("POST /backup/children?restore={id}&existing=remove"), &later).await;
    let next = request_json(&cluster, &format!("POST /restore/children?restore={id}"), "").await;
    request(&cluster, &format!("DELETE /restore?restore={}", next["id"]), "").await;

    until("the steps run", || cluster.node(0).lookup("0/inner/write").ok().flatten().is_some()).await;
    assert_eq!(add(&cluster, "0/inner").await, [1, 1]);
}
