//! The application. Each child has saved state, a schedule and a task.
//!
//! ```text
//!  office                    a singleton, which some releases rename
//!  import ─▶ read, write     a singleton with the guide's tree
//!  job ─▶ draft              a child that the team starts and terminates; an escalation gives its draft a clean start
//!  orders/N ─▶ helper        a set, whose shards each own a child
//!  account, ledger, cache    an entity with an effect, a replicated worker, a plain worker
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tumen::prelude::*;
use tumen::shards::Shard;
use tumen::supervision::Supervision;
use tumen::{Builder, ChildSpec, EffectContext, Myself, StreamTo};

use super::Platform;
use super::changes::{Fault, Till, transfer};
use super::clients::{Target, expect_cast};
use super::long_effects::Speaker;
use super::model::{Stamp, model};
use super::optional_moves::Thinker;
use super::projections::{Meter, VERSION};
use super::waits::Gate;
use crate::SECOND;

pub(super) const SET: &str = "orders";
pub(super) const SHARDS_MAX: u32 = 3;
pub(super) const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
pub(super) const DRAFT: &str = "job/draft";
pub(super) const PARTITIONS: u32 = 2;
pub(super) const RESTARTS_MAX: u32 = 3;
/// A short window of the arbiter keeps the storm quick.
pub(super) const WINDOW: Duration = Duration::from_secs(3);
/// Period of all schedules.
pub(super) const PERIOD: Duration = Duration::from_secs(5);
const BEAT: Duration = Duration::from_millis(200);

/// A version of the program.
#[derive(Clone, Copy, Debug)]
pub(super) struct Release {
    /// The argument of the singletons and the set.
    pub(super) edition: u32,
    pub(super) shards: u32,
    /// The name of the first singleton.
    pub(super) office: &'static str,
    /// The children that fail in `start`.
    pub(super) broken: &'static [Role],
    /// True if it keeps the children even.
    pub(super) rebalances: bool,
    /// The version of its projection, if it has one.
    pub(super) projection: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Role {
    Office,
    Import,
    Step,
    Job,
    Shard,
    Helper,
}

impl Release {
    pub(super) const FIRST: Self =
        Self { edition: 1, shards: 2, office: "office", broken: &[], rebalances: false, projection: Some(1) };

    pub(super) fn setup(self, platform: Platform) -> impl Fn(Builder) -> Builder + Send + Sync + 'static {
        move |node| {
            VERSION.set(self.projection);
            // Most faults outlast this grace, and some don't.
            let mut node = node.partitions(PARTITIONS).health_interval(SECOND).silence_grace(SECOND);
            if platform == Platform::Pods {
                node = node.arbiter_window(WINDOW).arbiter_may_lose_data(true);
            }
            if self.rebalances {
                node = node.rebalance_children_after(2 * SECOND);
            }
            node = super::disaster::business::register(node)
                .provide(self)
                .register::<Part>()
                .register::<Account>()
                .register::<Ledger>()
                .register::<Cache>()
                .register::<Speaker>()
                .register::<Till>()
                .register::<Meter>()
                .register::<Thinker>()
                .register::<Gate>()
                .singleton::<Part>(self.office, (Role::Office, self.edition))
                .singleton::<Part>("import", (Role::Import, self.edition))
                .shards::<Part>(SET, self.shards, (Role::Shard, self.edition));
            if self.office != Self::FIRST.office {
                node = node.renamed_singleton(Self::FIRST.office, self.office);
            }
            node
        }
    }
}

impl Role {
    /// Returns the children that one with this role owns.
    fn owned(self) -> Vec<(&'static str, Self, ChildSpec)> {
        let limited = ChildSpec::new().restarts_max(RESTARTS_MAX);
        match self {
            Self::Import => {
                let spec = limited.all_for_one().escalate_keeping_state();
                vec![("read", Self::Step, spec.clone()), ("write", Self::Step, spec)]
            }
            Self::Job => vec![("draft", Self::Step, limited.escalate())],
            Self::Shard => vec![("helper", Self::Helper, ChildSpec::new())],
            Self::Office | Self::Step | Self::Helper => Vec::new(),
        }
    }
}

/// Any child.
pub(super) struct Part {
    /// Its name in the model, which no rename changes.
    id: String,
    edition: u32,
    /// What no other instance may work on: its id, and a shard's keys.
    duties: Vec<String>,
}

#[tumen::child("part")]
impl Part {
    const SUPERVISION: Supervision = Supervision::new().pauses(Duration::from_millis(20), SECOND);

    async fn start(role: Role, edition: u32, cx: &mut ChildContext<Self>) -> Result<Self> {
        if cx.get::<Release>()?.broken.contains(&role) {
            return Err(Error::failed("this release is broken"));
        }

        let id = match cx.shard() {
            Some(shard) => format!("{SET}/{}", shard.index()),
            None if role == Role::Office => Release::FIRST.office.to_owned(),
            None => cx.name().to_string(),
        };
        let duties = duties_of(&id, cx.shard());
        let fence = cx.fence().0;
        let saved = cx.saved()?.unwrap_or_default();
        model(|model| model.handle_work(&duties, fence));
        model(|model| model.handle_found(&id, saved));
        model(|model| model.events.absences.handle_start(&id));

        for (name, role, spec) in role.owned() {
            cx.spawn_child_with::<Self>(format!("{id}/{name}"), (role, 0), spec).await?;
        }
        cx.schedule("report", PERIOD).report()?;
        if saved == 0 {
            model(|model| model.actor(&id).origins.push(cx.node_handle().now()));
        }
        cx.spawn("beat", beat(duties.clone(), fence, cx.myself()))?;
        Ok(Self { id, edition, duties })
    }

    /// Handles a message for one of its duties.
    pub(super) fn note(&mut self, duty: String, message: Stamp, cx: &mut ChildContext<Self>) {
        model(|model| {
            if !self.duties.contains(&duty) {
                model.events.doubles.push(format!("{} has received a message for {duty}", self.id));
            }
            model.handle_work(&self.duties, cx.fence().0);
            model.handle_message(message);
        });
    }

    /// Also saves.
    pub(super) async fn write(
        &mut self,
        duty: String,
        message: Stamp,
        cx: &mut ChildContext<Self>,
    ) -> Result<()> {
        self.note(duty, message, cx);
        save(&self.id, cx).await
    }

    pub(super) fn edition(&self) -> u32 {
        self.edition
    }

    pub(super) fn crash(&mut self, cx: &mut ChildContext<Self>) {
        cx.fail("as ordered");
    }

    fn report(&mut self, cx: &mut ChildContext<Self>) {
        let run = cx.scheduled_run().unwrap();
        model(|model| model.handle_run(&self.id, run.due(), run.attempt()));
    }

    /// The children of a node end in no particular order.
    async fn on_stop(&mut self, cx: &mut ChildContext<Self>) {
        sleep(Duration::from_millis(cx.fence().0 * 37 % 50)).await;
        // The model counts only a save that succeeds.
        drop(save(&self.id, cx).await);

        if model(|model| model.events.hooks_send) {
            // A cast that is rejected counts as missing.
            let node = cx.node_handle();
            drop(
                node.child::<Self>("import")
                    .cast()
                    .note("import".to_owned(), expect_cast(node, Target::Tree)),
            );
            drop(node.worker::<Cache>("cache").cast().note(expect_cast(node, Target::Cache)));
        }
        model(|model| model.events.absences.handle_stop(&self.id));
    }

    pub(super) async fn transfer(
        &mut self,
        cx: &mut ChildContext<Self>,
        stamp: Stamp,
        fault: Fault,
    ) -> Result<()> {
        transfer(cx.node_handle(), stamp, fault).await
    }

    pub(super) fn count(
        &mut self,
        cx: &mut ChildContext<Self>,
        pause: Duration,
        out: StreamTo<u32>,
    ) -> Result<()> {
        cx.spawn(&out.name(), super::streams::count(pause, out))
    }
}

fn duties_of(id: &str, shard: Option<Shard>) -> Vec<String> {
    let mut duties = vec![id.to_owned()];
    if let Some(shard) = shard {
        duties.extend(KEYS.into_iter().filter(|key| shard.owns(key)).map(str::to_owned));
    }
    duties
}

async fn save(id: &str, cx: &mut ChildContext<Part>) -> Result<()> {
    let stamp = model(|model| model.offer(id));
    cx.save(&stamp).await?;
    model(|model| model.handle_stored(id, stamp));
    Ok(())
}

/// Of two instances that run together, the older one soon beats after the newer one.
async fn beat(duties: Vec<String>, fence: u64, myself: Myself<Part>) -> Result<()> {
    while timeout(BEAT, myself.stopping()).await.is_err() {
        model(|model| model.handle_work(&duties, fence));
    }
    Ok(())
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Account {
    last: Stamp,
    /// The writes whose effects have no result yet.
    pub(super) open: BTreeSet<Stamp>,
    /// Number of results that were errors or repetitions.
    pub(super) wrong_results: u32,
}

#[tumen::entity("account")]
impl Account {
    /// Returns the previous value.
    pub(super) fn write(&mut self, cx: &mut EntityContext<Self>, stamp: Stamp) -> Result<Stamp> {
        let former = self.last;
        self.last = former.max(stamp);
        self.open.insert(stamp);
        cx.effect().charge(stamp)?;
        Ok(former)
    }

    #[effect(then = charged)]
    async fn charge(cx: &EffectContext, stamp: Stamp) -> Result<Stamp> {
        model(|model| model.handle_effect(stamp, cx.id()));
        sleep(SECOND / 20).await;
        Ok(stamp)
    }

    fn charged(&mut self, result: Result<Stamp>) {
        if !result.is_ok_and(|stamp| self.open.remove(&stamp)) {
            self.wrong_results += 1;
        }
    }

    pub(super) async fn transfer(
        &mut self,
        cx: &mut EntityContext<Self>,
        stamp: Stamp,
        fault: Fault,
    ) -> Result<()> {
        transfer(cx.node_handle(), stamp, fault).await
    }

    pub(super) fn count(
        &mut self,
        cx: &mut EntityContext<Self>,
        pause: Duration,
        out: StreamTo<u32>,
    ) -> Result<()> {
        cx.spawn(&out.name(), super::streams::count(pause, out))
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    last: Stamp,
}

#[tumen::worker("ledger", replicated)]
impl Ledger {
    fn apply(&mut self, stamp: Stamp) {
        self.last = self.last.max(stamp);
    }

    /// Returns the previous value.
    pub(super) fn write(&mut self, cx: &mut Context<Self>, stamp: Stamp) -> Result<Stamp> {
        let former = self.last;
        cx.commit(self, stamp)?;
        Ok(former)
    }

    pub(super) async fn transfer(
        &mut self,
        cx: &mut Context<Self>,
        stamp: Stamp,
        fault: Fault,
    ) -> Result<()> {
        transfer(cx.node_handle(), stamp, fault).await
    }

    pub(super) fn count(
        &mut self,
        cx: &mut Context<Self>,
        pause: Duration,
        out: StreamTo<u32>,
    ) -> Result<()> {
        cx.spawn(&out.name(), super::streams::count(pause, out))
    }
}

#[derive(Default)]
pub(super) struct Cache;

#[tumen::worker("cache")]
impl Cache {
    /// With this hook, one partition goes first in a rebalance.
    fn on_start(&mut self) {}

    pub(super) fn note(&mut self, cx: &mut Context<Self>, message: Stamp) {
        model(|model| model.handle_work(&["cache".to_owned()], cx.fencing_token().0));
        model(|model| model.handle_message(message));
    }

    pub(super) async fn transfer(
        &mut self,
        cx: &mut Context<Self>,
        stamp: Stamp,
        fault: Fault,
    ) -> Result<()> {
        transfer(cx.node_handle(), stamp, fault).await
    }

    pub(super) fn count(
        &mut self,
        cx: &mut Context<Self>,
        pause: Duration,
        out: StreamTo<u32>,
    ) -> Result<()> {
        cx.spawn(&out.name(), super::streams::count(pause, out))
    }
}
