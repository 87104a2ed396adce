//! The actors and steps that the quick and the slow tests of trees share.

#![allow(dead_code, reason = "each of the two programs uses a part")]

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};
use tumen::names::Restart;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, ChildSpec};

use crate::SECOND;

/// What the instances of all nodes have done.
#[derive(Default)]
pub(crate) struct World {
    /// Name and fence of each object that exists.
    pub(crate) alive: Vec<(String, u64)>,
    /// Starts and exits, as `+name` and `-name`.
    pub(crate) log: Vec<String>,
    pub(crate) newest_fences: BTreeMap<String, u64>,
    /// Instances that have acted after a successor.
    pub(crate) doubles: BTreeSet<String>,
}

thread_local! {
    pub(crate) static WORLD: RefCell<World> = RefCell::default();
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Rule {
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
    pub(crate) fn spec(self) -> ChildSpec {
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
pub(crate) type Levels = Vec<Vec<Rule>>;

messages! {
    pub(crate) Own(String, Levels) -> ();
    pub(crate) Owner -> Option<String>;
    pub(crate) Crash -> ();
    pub(crate) Stop -> ();
    pub(crate) Tick -> ();
    pub(crate) Join(bool) -> bool;
}

pub(crate) struct Branch {
    pub(crate) name: String,
    pub(crate) fence: u64,
    pub(crate) owner: Option<String>,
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
    pub(crate) fn act(&self) {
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

pub(crate) fn setup(node: Builder) -> Builder {
    node.partitions(2).child::<Branch>(|c| {
        c.receives::<Own>().receives::<Owner>().receives::<Crash>().receives::<Stop>().receives::<Join>()
    })
}

pub(crate) async fn plant(node: &Node, name: &str, levels: &[&[Rule]], spec: ChildSpec) {
    let levels = levels.iter().map(|rules| rules.to_vec()).collect();
    node.start_child_with::<Branch>(name, levels, spec).await.unwrap();
    take_log();
}

pub(crate) async fn own(node: &Node, owner: &str, name: &str) -> Result<()> {
    node.call_name(owner, Own(name.to_owned(), Vec::new())).await
}

pub(crate) fn alive() -> Vec<String> {
    let mut names: Vec<String> =
        WORLD.with_borrow(|world| world.alive.iter().map(|it| it.0.clone()).collect());
    names.sort();
    names
}

pub(crate) fn take_log() -> Vec<String> {
    WORLD.with_borrow_mut(|world| std::mem::take(&mut world.log))
}

pub(crate) fn host_of(cluster: &TestCluster, name: &str) -> usize {
    cluster.number_of(&cluster.any_node().lookup(name).unwrap().unwrap().node.node)
}

/// Waits until exactly these children have existed and run for a second, each once.
pub(crate) async fn expect(node: &Node, names: &str) {
    let deadline = Instant::now() + 60 * SECOND;
    let mut since = Instant::now();
    while since.elapsed() < SECOND {
        let children = node.which_children("", usize::MAX).unwrap_or_default();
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
pub(crate) fn started() -> String {
    let mut names: Vec<String> =
        take_log().iter().filter_map(|it| Some(it.strip_prefix('+')?.to_owned())).collect();
    names.sort();
    names.join(" ")
}
