//! Children that own children.

mod monitors;
mod otp;
mod storm;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tumen::names::{ChildSpec, DEPTH_MAX, Restart};
use tumen::prelude::*;
use tumen::supervision::ActorId;
use tumen::testing::{Hook, Injection, TestCluster};
use tumen::{Builder, SplitPolicy};

use crate::http_client::http;
use crate::{SECOND, assert_fails};

/// What the instances of all nodes have done.
#[derive(Default)]
struct World {
    /// Name and fence of each object that exists.
    alive: Vec<(String, u64)>,
    /// Starts and ends, as `+name` and `-name`.
    log: Vec<String>,
    newest_fences: BTreeMap<String, u64>,
    /// Instances that have acted after a successor.
    doubles: BTreeSet<String>,
}

thread_local! {
    static WORLD: RefCell<World> = RefCell::default();
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Rule {
    Alone,
    Together,
    Escalates,
    EscalatesSecond,
    Temporary,
    Fragile,
    TemporaryTogether,
    EscalatesTogether,
}

impl Rule {
    fn spec(self) -> ChildSpec {
        let spec = ChildSpec::new();
        match self {
            Self::Alone => spec,
            Self::Together => spec.all_for_one(),
            Self::Escalates => spec.escalate(),
            Self::EscalatesSecond => spec.escalate().restarts_max(1),
            Self::Temporary => spec.escalate().restart(Restart::Temporary),
            Self::Fragile => spec.restarts_max(0),
            Self::TemporaryTogether => spec.all_for_one().restart(Restart::Temporary),
            Self::EscalatesTogether => spec.all_for_one().escalate().restarts_max(2),
        }
    }
}

/// The rules of the children on each level below a branch. The children of `a` are `a/0`, `a/1` and so on.
type Levels = Vec<Vec<Rule>>;

messages! {
    Own(String, Levels) -> ();
    Owner -> Option<String>;
    Crash -> ();
    Stop -> ();
    Tick -> ();
    Join(bool) -> bool;
}

struct Branch {
    name: String,
    fence: u64,
    owner: Option<String>,
}

impl Child for Branch {
    const KIND: &'static str = "branch";
    type Args = Levels;

    async fn start(levels: Levels, cx: &mut ChildContext<Self>) -> Result<Self> {
        let owner = cx.owner().await?.map(|name| name.to_string());
        let this = Self { name: cx.name().to_string(), fence: cx.fence().0, owner };
        WORLD.with_borrow_mut(|world| {
            world.alive.push((this.name.clone(), this.fence));
            world.log.push(format!("+{}", this.name));
        });
        let mut starts = Vec::new();
        for (nth, rule) in levels.first().into_iter().flatten().enumerate() {
            starts.push(cx.start_child_with::<Self>(
                format!("{}/{nth}", this.name),
                levels[1..].to_vec(),
                rule.spec(),
            ));
        }
        try_join_all(starts).await?;
        cx.join("branches")?;
        cx.every("tick", SECOND / 5, Tick)?;
        this.act();
        Ok(this)
    }

    async fn on_stop(&mut self, _: &mut ChildContext<Self>) {
        sleep(SECOND / 4).await;
    }
}

impl Branch {
    fn act(&self) {
        WORLD.with_borrow_mut(|world| {
            let newest = world.newest_fences.entry(self.name.clone()).or_default();
            if self.fence < *newest {
                world.doubles.insert(format!("{} with fence {} after {newest}", self.name, self.fence));
            }
            *newest = self.fence.max(*newest);
        });
    }
}

impl Drop for Branch {
    fn drop(&mut self) {
        WORLD.with_borrow_mut(|world| {
            let at = world.alive.iter().position(|(name, fence)| *name == self.name && *fence == self.fence);
            at.map(|at| world.alive.remove(at));
            world.log.push(format!("-{}", self.name));
        });
    }
}

impl Receive<Own> for Branch {
    async fn receive(&mut self, Own(name, levels): Own, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.start_child::<Self>(name, levels).await.map(drop)
    }
}

impl Receive<Owner> for Branch {
    async fn receive(&mut self, _: Owner, _: &mut ChildContext<Self>) -> Result<Option<String>> {
        Ok(self.owner.clone())
    }
}

impl Receive<Crash> for Branch {
    async fn receive(&mut self, _: Crash, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.fail("it broke");
        Ok(())
    }
}

impl Receive<Stop> for Branch {
    async fn receive(&mut self, _: Stop, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.stop();
        Ok(())
    }
}

impl Receive<Tick> for Branch {
    async fn receive(&mut self, _: Tick, _: &mut ChildContext<Self>) -> Result<()> {
        self.act();
        Ok(())
    }
}

impl Receive<Join> for Branch {
    async fn receive(&mut self, Join(joins): Join, cx: &mut ChildContext<Self>) -> Result<bool> {
        if joins { cx.join("branches") } else { Ok(cx.leave("branches")) }
    }
}

fn setup(node: Builder) -> Builder {
    node.partitions(2).child::<Branch>(|c| {
        c.receives::<Own>().receives::<Owner>().receives::<Crash>().receives::<Stop>().receives::<Join>()
    })
}

async fn plant(node: &Node, name: &str, levels: &[&[Rule]], spec: ChildSpec) {
    let levels = levels.iter().map(|rules| rules.to_vec()).collect();
    node.start_child_with::<Branch>(name, levels, spec).await.unwrap();
    take_log();
}

async fn own(node: &Node, owner: &str, name: &str) -> Result<()> {
    node.call_name(owner, Own(name.to_owned(), Vec::new())).await
}

fn alive() -> Vec<String> {
    let mut names: Vec<String> =
        WORLD.with_borrow(|world| world.alive.iter().map(|it| it.0.clone()).collect());
    names.sort();
    names
}

fn take_log() -> Vec<String> {
    WORLD.with_borrow_mut(|world| std::mem::take(&mut world.log))
}

fn host_of(cluster: &TestCluster, name: &str) -> usize {
    cluster.number_of(&cluster.any_node().lookup(name).unwrap().node.node)
}

/// Waits until exactly these children have existed and run for a second, each once.
async fn expect(node: &Node, names: &str) {
    let deadline = Instant::now() + 60 * SECOND;
    let mut since = Instant::now();
    while since.elapsed() < SECOND {
        let children = node.which_children("", usize::MAX);
        let listed = children.iter().map(|it| it.name.to_string()).eq(names.split_whitespace());
        if !listed || alive().join(" ") != names || children.iter().any(|it| it.stage.holder().is_none()) {
            since = Instant::now();
        }
        let stages = || children.iter().map(|it| format!("{} {:?}", it.name, it.stage)).collect::<Vec<_>>();
        assert!(Instant::now() < deadline, "expected {names}\nalive {:?}\n{:#?}", alive(), stages());
        sleep(SECOND / 20).await;
    }
}

/// The children that have started since the last call, sorted.
fn started() -> String {
    let mut names: Vec<String> =
        take_log().iter().filter_map(|it| Some(it.strip_prefix('+')?.to_owned())).collect();
    names.sort();
    names.join(" ")
}

#[tokio::test]
async fn children_outlast_restarts_and_moves_of_their_owner_and_end_with_it() {
    const ALL: &str = "a a/0 a/0/0 extra";
    let cluster = TestCluster::new(3).start(setup).await;
    let node = cluster.node(0);
    for end in ["terminated", "stops", "given up"] {
        let spec = ChildSpec::new().restart(Restart::Transient).restarts_max(1);
        plant(&node, "a", &[&[Rule::Alone], &[Rule::Alone]], spec).await;
        own(&node, "a", "extra").await.unwrap();
        node.admin().move_child("a").await.unwrap();
        node.call_name("a", Crash).await.unwrap();
        expect(&node, ALL).await;
        assert_eq!(started(), "a a extra");
        assert_eq!(
            node.children_of("a").iter().map(ToString::to_string).collect::<Vec<_>>(),
            ["a/0", "extra"]
        );
        assert_eq!(node.call_name("a/0/0", Owner).await.unwrap().unwrap(), "a/0");
        match end {
            "stops" => node.call_name("a", Stop).await.unwrap(),
            "given up" => node.call_name("a", Crash).await.unwrap(),
            _ => {
                node.terminate_child("a").await.unwrap();
                assert_eq!(node.count_children().children, 0);
            }
        }
        expect(&node, "").await;
    }
}

#[tokio::test]
async fn a_new_owner_of_the_same_name_has_new_children_and_other_arguments_replace_one() {
    let cluster = TestCluster::new(3).start(setup).await;
    let node = cluster.node(0);
    let spec = ChildSpec::new().restart(Restart::Transient);
    plant(&node, "a", &[&[Rule::Alone]], spec).await;
    own(&node, "a", "extra").await.unwrap();
    let mut monitor = node.monitor("a").unwrap();
    node.call_name("a", Stop).await.unwrap();
    monitor.next().await.unwrap();
    node.start_child::<Branch>("a", vec![vec![Rule::Alone]]).await.unwrap();
    expect(&node, "a a/0").await;
    assert_eq!(started(), "a a/0 extra");
    node.call_name("a", Own("a/0".into(), vec![vec![Rule::Alone]])).await.unwrap();
    expect(&node, "a a/0 a/0/0").await;
}

#[tokio::test]
async fn an_owner_that_is_still_starting_ends_with_its_node() {
    let cluster = TestCluster::new(1).start(setup).await;
    cluster.inject(Injection::hang().name("a/0").hook(Hook::Start));
    let node = cluster.node(0);
    let start = node.start_child::<Branch>("a", vec![vec![Rule::Alone]]);
    assert!(tokio::time::timeout(SECOND, start).await.is_err());
    assert_eq!(alive(), ["a"]);
    cluster.crash(0).await;
    sleep(SECOND).await;
    assert!(alive().is_empty());
}

#[tokio::test]
async fn cycles_foreign_children_and_too_deep_trees_are_refused() {
    let cluster = TestCluster::new(1).start(setup).await;
    let node = cluster.node(0);
    plant(&node, "0", &[], ChildSpec::new()).await;
    for depth in 0..DEPTH_MAX {
        own(&node, &depth.to_string(), &(depth + 1).to_string()).await.unwrap();
    }
    assert_fails(own(&node, &DEPTH_MAX.to_string(), "deeper").await, "at most 16 owners");
    for taken in ["0", "1", "2", "4"] {
        assert_fails(own(&node, "2", taken).await, "is held by");
    }
    assert_fails(
        node.start_child_with::<Branch>("b", Vec::new(), Rule::Together.spec()).await,
        "need an owner",
    );
    node.terminate_child("1").await.unwrap();
    expect(&node, "0").await;
}

#[tokio::test]
async fn siblings_restart_alone_or_all_end_before_any_starts() {
    const ALL: &str = "a a/0 a/1 a/2 a/3";
    let cluster = TestCluster::new(4).start(setup).await;
    let node = cluster.node(0);
    plant(&node, "a", &[&[Rule::Together, Rule::Together, Rule::Together, Rule::Alone]], ChildSpec::new())
        .await;
    node.call_name("a/3", Crash).await.unwrap();
    node.admin().move_child("a/0").await.unwrap();
    expect(&node, ALL).await;
    assert_eq!(started(), "a/0 a/3");
    for crashed in [&["a/1"][..], &["a/0", "a/2"]] {
        crashed.iter().for_each(|name| node.cast_name(name, Crash).unwrap());
        expect(&node, ALL).await;
        let log = take_log();
        assert_eq!(log.iter().map(|it| &it[..1]).collect::<String>(), "---+++", "{log:?}");
    }
    cluster.crash(host_of(&cluster, "a/1")).await;
    cluster.settle().await;
    expect(&cluster.any_node(), ALL).await;
    let started = started();
    assert!(started.contains("a/0 a/1 a/2"), "{started}");
}

#[tokio::test]
async fn a_failure_is_passed_up_once_and_counts_against_each_owner() {
    const ALL: &str = "a a/0 a/0/0 a/0/1 a/0/2";
    let cluster = TestCluster::new(3).start(setup).await;
    let node = cluster.node(0);
    let leaves = [Rule::Escalates, Rule::Alone, Rule::Temporary];
    plant(&node, "a", &[&[Rule::EscalatesSecond], &leaves], ChildSpec::new()).await;
    let mut monitor = node.monitor("a").unwrap();
    node.call_name("a/0/2", Crash).await.unwrap();
    expect(&node, ALL).await;
    assert_eq!(started(), "a/0 a/0/0 a/0/1 a/0/2");
    node.call_name("a/0/0", Crash).await.unwrap();
    expect(&node, ALL).await;
    assert_eq!(started(), ALL);
    let why = monitor.next().await.unwrap().reason.to_string();
    assert!(why.contains("its child a/0 failed") && why.contains("it broke"), "{why}");
    node.terminate_child("a/0/0").await.unwrap();
    expect(&node, "a a/0 a/0/1 a/0/2").await;
    assert!(node.admin().troubled_actors().is_empty(), "{:?}", node.admin().troubled_actors());
}

#[tokio::test]
async fn a_given_up_child_keeps_its_owner_and_its_report_ends_with_it() {
    let cluster = TestCluster::new(1).start(setup).await;
    let node = cluster.node(0);
    plant(&node, "a", &[&[Rule::Fragile, Rule::Fragile]], ChildSpec::new()).await;
    for name in ["a/0", "a/1"] {
        node.call_name(name, Crash).await.unwrap();
    }
    expect(&node, "a").await;
    assert_eq!(node.admin().troubled_actors().len(), 2);
    node.admin().restart_actor(ActorId::child("a/0")).await.unwrap();
    expect(&node, "a a/0").await;
    node.terminate_child("a").await.unwrap();
    expect(&node, "").await;
    assert!(node.admin().troubled_actors().is_empty());
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn a_tree_survives_a_power_cut_and_a_restore() {
    const ALL: &str = "a b z z/0 z/1";
    let cluster = TestCluster::new(3).disks().start(|node| setup(node).mode(Mode::Strong)).await;
    let levels: &[&[Rule]] = &[&[Rule::Together, Rule::Together]];
    plant(&cluster.node(0), "z", levels, ChildSpec::new()).await;
    own(&cluster.node(0), "z", "b").await.unwrap();
    expect(&cluster.node(0), "b z z/0 z/1").await;
    own(&cluster.node(0), "b", "a").await.unwrap();
    cluster.crash_all().await;
    cluster.restart_all().await;
    let node = cluster.node(0);
    expect(&node, ALL).await;
    let request = async |request: String, body: &str| {
        let (status, text) = http(&cluster, 0, &request, &[], body).await;
        assert!(status < 300, "{request}: {text}");
        text
    };
    let id_in = |json: String| serde_json::from_str::<Value>(&json).unwrap()["id"].clone();
    assert!(!request("GET /backup/meta".into(), "").await.contains("tumen:"));
    let backup = request("GET /backup/children".into(), "").await;
    for case in ["all exist", "none exists", "the root is new", "the root is not restored"] {
        if case == "the root is new" {
            plant(&node, "z", levels, ChildSpec::new()).await;
        }
        let has_root = case != "the root is not restored";
        let id = id_in(request("POST /restore".into(), r#"{"backup": "monday"}"#).await);
        let id = id_in(request(format!("POST /restore/children?restore={id}"), "").await);
        for line in backup.lines().filter(|it| it.contains(if has_root { "branch" } else { "owner" })) {
            request(format!("POST /backup/children?restore={id}"), line).await;
            sleep(SECOND / 4).await;
        }
        request(format!("DELETE /restore?restore={id}"), "").await;
        if has_root {
            expect(&node, ALL).await;
            take_log();
            node.call_name("z/0", Crash).await.unwrap();
            expect(&node, ALL).await;
            assert_eq!(started(), "z/0 z/1", "{case}");
            node.terminate_child("z").await.unwrap();
        }
        expect(&node, "").await;
    }
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn trees_stay_whole_when_the_sides_of_a_split_merge() {
    let available = |node| setup(node).mode(Mode::Async).consistency(SplitPolicy::Available);
    let cluster = TestCluster::new(3).start(available).await;
    let levels: &[&[Rule]] = &[&[Rule::Alone], &[Rule::Alone]];
    plant(&cluster.node(0), "a", levels, ChildSpec::new()).await;
    own(&cluster.node(0), "a", "before").await.unwrap();
    cluster.split(&[2]);
    sleep(15 * SECOND).await;
    own(&cluster.node(2), "a", "meanwhile").await.unwrap();
    for (number, name) in [(2, "b"), (0, "b"), (0, "c"), (2, "c")] {
        plant(&cluster.node(number), name, levels, ChildSpec::new()).await;
        sleep(SECOND / 2).await;
    }
    cluster.heal();
    cluster.settle().await;
    let node = cluster.node(0);
    expect(&node, "a a/0 a/0/0 b b/0 b/0/0 before c c/0 c/0/0 meanwhile").await;
    for root in ["a", "b", "c"] {
        own(&node, root, &format!("{root}/after")).await.unwrap();
        node.terminate_child(root).await.unwrap();
    }
    expect(&node, "").await;
}
