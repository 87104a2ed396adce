//! Chooses the faults of one seed that hit a single piece of work, and the moments of those that hit a node.
//!
//! Each seed gives each *site*, such as the second step of one method, odds of its own, and spares some sites. So seeds
//! differ more than they would with one rate for all. A fault that has hit an actor's work hits it again a quarter as
//! often. So rare work is hit too, busy work is hit early and late, and all work eventually completes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tumen_actors::supervision::{Choice, CodeMoment, Explorer, FinalFailure, Loss};
use tumen_actors::task;
use tumen_core::UnixMillis;
use tumen_core::entities::effects::EffectPolicy;
use tumen_core::supervision::{ActorName, Role};
use tumen_core::wire::stable_hash;

use super::journal::Journal;
use super::trail::{Trail, Trails};
use super::{CLIENT, Exploration, Resource};
use crate::builder::Builder;
use crate::builder::simulation::Simulation;
use crate::error::Result;
use crate::node::Node;

/// A site is hit once in so many times, at first. Zero spares it.
const ODDS: [u64; 6] = [0, 0, 2, 3, 8, 32];
/// The later steps of a piece of code count as one site.
const STEPS_APART: u32 = 4;
/// Delays of a step, in milliseconds. The last one outlasts the default deadline of a call.
const DELAYS_MS: [u64; 8] = [1, 2, 5, 10, 30, 100, 400, 5500];
/// Delays after which the request of an abandoned attempt arrives, in milliseconds. It does the most harm after all
/// later requests, so most arrive when the faults stop.
const LATENESS_MS: [u64; 6] = [20, 3000, 60_000, 60_000, 60_000, 60_000];
/// A timed-out attempt still owns its locks until its late step runs, whereas a real one is dropped. So the late step runs early
/// if other code waits this long, because that code may need one of the locks.
const BLOCKED_AFTER: Duration = Duration::from_millis(500);
/// Number of a node's unfinished handlers and tasks that the report lists for a fault of that node.
const HIT_LISTED_MAX: usize = 3;
/// An aim at the code of an instance takes one step in so many.
const INSTANCE_ODDS: u64 = 4;
/// Greatest lead of a node's wall clock, in milliseconds.
pub(super) const CLOCK_LEAD_MAX_MS: u64 = 2000;

pub(in crate::testing::cluster) struct Saboteur {
    pub(in crate::testing::cluster) journal: Arc<Journal>,
    seed: u64,
    resources: Vec<Resource>,
    /// See [`Exploration::exhaust_effects`].
    exhausts_effects: Option<bool>,
    trails: Trails,
    /// The steps of abandoned attempts.
    late_steps: TaskTracker,
    late_steps_due: Notify,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Set during the faults. It is cancelled when they stop, which lifts the delays of steps.
    faults: Option<CancellationToken>,
    draws: u64,
    /// How often each sort of fault has hit each work of each actor.
    hits: BTreeMap<String, u32>,
    aim: Option<Aim>,
    /// A node whose process stands still, until the token is cancelled.
    frozen: Option<(usize, CancellationToken)>,
    /// The node that has run the application's code last.
    last_active: Option<usize>,
    /// True once the code of a child or a worker has run.
    has_instances: bool,
    /// True while effects may fail permanently. That outlasts the other faults, so that the last step of a saga fails too.
    may_exhaust: bool,
    /// Number of effects that have begun since the end of the faults, by entity and kind of effect.
    calm_effects: BTreeMap<(String, String), u32>,
    /// The children whose last save was lost, with their nodes. Each loses its memory before a later save can repair the damage.
    unsaved: BTreeMap<String, usize>,
    /// The children that lose their memory at their next moment.
    to_interrupt: BTreeSet<String>,
}

/// The moments that a fault of a node waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Moments {
    /// Those of some sites.
    Any,
    /// The steps of children and workers, each with the same odds.
    OfInstances,
}

/// A fault of a node that waits for its moment.
struct Aim {
    /// Tells it from the seed's other aims, which take other sites.
    number: u64,
    moments: Moments,
    /// Runs at that very moment, with the node's number.
    strike: Box<dyn FnOnce(usize) + Send>,
    target: oneshot::Sender<usize>,
}

/// The saboteur as one boot sees it.
struct OnNode {
    saboteur: Arc<Saboteur>,
    /// `None` for the client.
    number: Option<usize>,
    name: Arc<str>,
}

impl Saboteur {
    pub(super) fn new(exploration: &Exploration, seed: u64, journal: Arc<Journal>) -> Self {
        let late_steps = TaskTracker::new();
        // It still takes tasks, and `wait` returns whenever it has none.
        late_steps.close();
        Self {
            journal,
            seed,
            resources: exploration.resources.iter().map(|create| create()).collect(),
            exhausts_effects: exploration.exhausts_effects,
            trails: Trails::default(),
            late_steps,
            late_steps_due: Notify::new(),
            state: Mutex::default(),
        }
    }

    /// Starts the node with this number, or else the client.
    pub(in crate::testing::cluster) async fn start(
        self: &Arc<Self>,
        number: Option<usize>,
        builder: Builder,
        mut simulation: Simulation,
    ) -> Result<Node> {
        let name: Arc<str> = number.map_or(CLIENT.into(), |number| format!("node-{number}").into());
        // No crash is proven, so each failover waits for the lease.
        simulation.has_own_host = true;
        if self.do_clocks_differ() && number.is_some() {
            let lead = self.fixed(&format!("clock of {name}"), CLOCK_LEAD_MAX_MS);
            simulation.clock.set_unix(UnixMillis(simulation.clock.unix().0 + lead));
        }

        let builder = self.resources.iter().cloned().fold(builder, Builder::sharing);
        let node = task::for_node(Some(Arc::clone(&name)), builder.simulated(simulation).start()).await?;
        let explorer = OnNode { saboteur: Arc::clone(self), number, name };
        node.runtime().lease_guard().actor_tracker().set_explorer(Arc::new(explorer));
        Ok(node)
    }

    pub(super) fn do_clocks_differ(&self) -> bool {
        self.fixed("clocks", 3) == 0
    }

    /// Turns the faults of single pieces of work on or off.
    pub(super) fn set_on(&self, is_on: bool) {
        let previous = std::mem::replace(&mut self.state.lock().faults, is_on.then(CancellationToken::new));
        previous.inspect(|previous| previous.cancel());

        let mut state = self.state.lock();
        state.may_exhaust |= is_on;
        state.calm_effects.clear();
        state.to_interrupt.clear();
    }

    /// From now on no effect fails permanently, until the faults begin again.
    pub(super) fn end_final_failures(&self) {
        self.state.lock().may_exhaust = false;
    }

    /// Returns how many effects of this kind the entity has begun since the end of the faults.
    #[cfg(feature = "entities")]
    pub(super) fn calm_effects(&self, entity: &str, effect: &str) -> u32 {
        self.state.lock().calm_effects.get(&(entity.to_owned(), effect.to_owned())).copied().unwrap_or(0)
    }

    /// Returns the nodes on which a child still has what it failed to save.
    pub(super) fn take_nodes_with_unsaved(&self) -> BTreeSet<usize> {
        std::mem::take(&mut self.state.lock().unsaved).into_values().collect()
    }

    /// Adds the code that a fault of this node hits to the report.
    pub(super) fn note_hit_code(&self, number: usize) {
        for trail in self.trails.on_node(number).iter().take(HIT_LISTED_MAX) {
            let hit = format_args!("{}: the next fault hits it {}", trail.title, trail.describe_wait());
            self.journal.add_node_fault(&format!("node-{number}"), hit);
        }
    }

    /// Waits for a moment of the application's code, calls `strike` there, and returns the number of its node.
    pub(super) fn aim(
        &self,
        moments: Moments,
        strike: impl FnOnce(usize) + Send + 'static,
    ) -> oneshot::Receiver<usize> {
        let (target, found) = oneshot::channel();
        let aim = Aim { number: self.draw(u64::MAX), moments, strike: Box::new(strike), target };
        self.state.lock().aim = Some(aim);
        found
    }

    pub(super) fn last_active(&self) -> Option<usize> {
        self.state.lock().last_active
    }

    pub(super) fn has_instances(&self) -> bool {
        self.state.lock().has_instances
    }

    /// Stops all code of a node at its next step, after the check of the lease.
    pub(super) fn freeze(&self, number: usize) {
        self.state.lock().frozen.get_or_insert_with(|| (number, CancellationToken::new()));
    }

    /// Lifts a freeze. The steps that it has stopped run if the token is cancelled, and otherwise never.
    pub(super) fn end_freeze(&self) -> Option<CancellationToken> {
        self.state.lock().frozen.take().map(|(_, thaw)| thaw)
    }

    /// Lets the late requests arrive now. Returns whether there were any.
    pub(super) async fn finish_late_steps(&self) -> bool {
        let has_any = !self.late_steps.is_empty();
        self.late_steps_due.notify_waiters();
        self.late_steps.wait().await;
        has_any
    }

    /// Returns a number below `bound` that is the same for one purpose during the whole seed.
    pub(super) fn fixed(&self, purpose: &str, bound: u64) -> u64 {
        stable_hash(format!("{} {purpose}", self.seed).as_bytes()) % bound
    }

    /// Returns the seed's next number below `bound`.
    pub(super) fn draw(&self, bound: u64) -> u64 {
        let mut state = self.state.lock();
        state.draws += 1;
        self.fixed(&state.draws.to_string(), bound)
    }

    pub(super) fn pick<T: Copy>(&self, among: &[T]) -> T {
        among[self.draw(among.len() as u64) as usize]
    }

    fn odds_of(&self, site: &str) -> u64 {
        ODDS[self.fixed(site, ODDS.len() as u64) as usize]
    }

    /// Returns whether a fault hits now. `victim` names the fault, the actor and its work.
    fn hits(&self, site: &str, victim: String) -> bool {
        self.is_on() && self.draw_hit(site, victim)
    }

    fn is_on(&self) -> bool {
        self.state.lock().faults.is_some()
    }

    fn draw_hit(&self, site: &str, victim: String) -> bool {
        let odds = self.odds_of(site);
        if odds == 0 {
            return false;
        }

        let previous_hits = self.state.lock().hits.get(&victim).copied().unwrap_or(0);
        let is_hit = self.draw(odds.saturating_mul(4_u64.saturating_pow(previous_hits))) == 0;
        if is_hit {
            self.state.lock().hits.insert(victim, previous_hits + 1);
        }
        is_hit
    }

    /// Returns the aim, if it takes this moment.
    fn take_aim(&self, site: &str, is_step_of_instance: bool) -> Option<Aim> {
        let open = |aim: &Aim| (!aim.target.is_closed()).then_some((aim.number, aim.moments));
        let (number, moments) = self.state.lock().aim.as_ref().and_then(open)?;
        let odds = match moments {
            Moments::Any => 2 * self.odds_of(&format!("aim {number} at {site}")),
            Moments::OfInstances if is_step_of_instance => INSTANCE_ODDS,
            Moments::OfInstances => 0,
        };
        if odds == 0 || self.draw(odds) != 0 {
            return None;
        }
        self.state.lock().aim.take()
    }

    fn thaw_of(&self, number: usize) -> Option<CancellationToken> {
        let state = self.state.lock();
        state.frozen.as_ref().filter(|(frozen, _)| *frozen == number).map(|(_, thaw)| thaw.clone())
    }
}

impl OnNode {
    fn note(&self, actor: impl std::fmt::Display, work: &str, fault: std::fmt::Arguments<'_>) {
        self.saboteur.journal.add_fault(&self.name, format_args!("{actor}, {work}: {fault}"));
    }

    fn choose_fault(&self, moment: &CodeMoment<'_>, number: usize, trail: &Trail) -> Option<Choice> {
        let &CodeMoment { actor, work, step, may_fail, .. } = moment;
        let saboteur = &self.saboteur;
        let is_instance = actor.role != Role::Entity;
        saboteur.state.lock().last_active = Some(number);
        saboteur.state.lock().has_instances |= is_instance;

        let site = format!("{} {work} {:?}", actor.kind, step.map(|step| step.min(STEPS_APART)));
        let place = || if step.is_some() { trail.describe_wait() } else { "at its end".to_owned() };
        if let Some(Aim { strike, target, .. }) = saboteur.take_aim(&site, is_instance && step.is_some()) {
            let aimed = format_args!("{}: the next fault of a node aims {}", trail.title, place());
            saboteur.journal.add_node_fault(&self.name, aimed);
            strike(number);
            // The aim was open a moment ago.
            let _ = target.send(number);
        }

        if let Some(thaw) = saboteur.thaw_of(number) {
            step?;
            let frozen = format_args!("{}: stands still {}", trail.title, place());
            saboteur.journal.add_node_fault(&self.name, frozen);
            return Some(Choice::Freeze(Box::pin(thaw.cancelled_owned())));
        }

        let is_unsaved = may_fail && is_instance && saboteur.state.lock().to_interrupt.remove(&actor.name);
        if is_unsaved || may_fail && saboteur.hits(&format!("drop {site}"), format!("drop {actor} {work}")) {
            self.note(actor, work, format_args!("interrupted as by the loss of its node, {}", place()));
            return Some(Choice::Drop);
        }

        if step.is_some() && saboteur.hits(&format!("delay {site}"), format!("delay {actor} {work}")) {
            let delays = if may_fail { &DELAYS_MS[..] } else { &DELAYS_MS[..DELAYS_MS.len() - 1] };
            let delay = Duration::from_millis(saboteur.pick(delays));
            self.note(actor, work, format_args!("delayed by {delay:?} {}", place()));
            let faults = saboteur.state.lock().faults.clone()?;
            return Some(Choice::Wait(Box::pin(timeout(delay, faults.cancelled_owned()).map(drop))));
        }
        None
    }

    /// Returns whether the child's previous save was lost, and the child is to lose its memory now.
    fn take_unsaved(&self, child: &str) -> bool {
        let mut state = self.saboteur.state.lock();
        let is_due = state.unsaved.remove(child).is_some() && state.faults.is_some();
        if is_due {
            state.to_interrupt.insert(child.to_owned());
        }
        is_due
    }

    /// Returns whether the test lets effects with this policy fail permanently.
    fn may_exhaust(&self, policy: &EffectPolicy) -> bool {
        let has_attempt_limit = policy.attempts != u32::MAX;
        match self.saboteur.exhausts_effects {
            None => has_attempt_limit && !policy.finishes_in_place,
            Some(true) => has_attempt_limit || policy.retry_for != Duration::MAX,
            Some(false) => false,
        }
    }
}

impl Explorer for OnNode {
    fn node(&self) -> Arc<str> {
        Arc::clone(&self.name)
    }

    fn choose(&self, moment: &CodeMoment<'_>) -> Option<Choice> {
        let number = self.number?;
        self.saboteur.journal.note_time();
        let trail = self.saboteur.trails.of(moment, number);
        let choice = self.choose_fault(moment, number, &trail);
        let Some(step) = moment.step else { return choice };

        trail.delay();
        let saboteur = Arc::clone(&self.saboteur);
        let begin_step = move |()| saboteur.trails.begin_step(&trail, step);
        match choice {
            Some(Choice::Wait(wait)) => Some(Choice::Wait(wait.map(begin_step).boxed())),
            Some(Choice::Freeze(wait)) => Some(Choice::Freeze(wait.map(begin_step).boxed())),
            Some(Choice::Drop) => choice,
            None => {
                begin_step(());
                None
            }
        }
    }

    fn loses(&self, loss: Loss, actor: &str, work: &str) -> bool {
        let saboteur = &self.saboteur;
        let sender = match loss {
            Loss::Save => saboteur.trails.note_request(work.to_owned()),
            Loss::Request | Loss::Overload => saboteur.trails.note_request(format!("{work} to {actor}")),
            Loss::Reply | Loss::Success | Loss::Attempt => None,
        };

        // Only one step of an attempt makes its request, so this loss gets further tries.
        let series = if loss == Loss::Attempt { saboteur.draw(STEPS_APART.into()) } else { 0 };
        let victim = format!("{loss:?} {actor} {work} {series}");
        let is_repeated = loss == Loss::Save && self.take_unsaved(actor);
        if !is_repeated && !saboteur.hits(&format!("{loss:?} {work}"), victim) {
            return false;
        }

        let keeps_damage = loss == Loss::Save && !is_repeated && saboteur.fixed("unsaved", 3) != 0;
        if keeps_damage && let Some(number) = self.number {
            saboteur.state.lock().unsaved.insert(actor.to_owned(), number);
        }

        let fault = match loss {
            Loss::Request | Loss::Save => "times out, and has not arrived",
            Loss::Overload => "fails with `Overloaded`",
            Loss::Reply => "times out, although it has succeeded",
            Loss::Success => "counts as failed, although it has succeeded",
            Loss::Attempt => "times out, while its next step is under way",
        };
        let sender = sender.map(|trail| format!(" (from {})", trail.title)).unwrap_or_default();
        self.note(actor, work, format_args!("{fault}{sender}"));
        true
    }

    fn begin_effect(&self, entity: &str, effect: &str, policy: &EffectPolicy) -> Option<FinalFailure> {
        let saboteur = &self.saboteur;
        if !saboteur.is_on() {
            *saboteur.state.lock().calm_effects.entry((entity.to_owned(), effect.to_owned())).or_default() +=
                1;
        }

        let may_fail = saboteur.state.lock().may_exhaust && self.may_exhaust(policy);
        if !may_fail || !saboteur.draw_hit(&format!("exhaust {effect}"), format!("exhaust {entity} {effect}"))
        {
            return None;
        }

        // The outcome that the application can't know is the one that most mistakes need.
        let (failure, fault) = saboteur.pick(&[
            (FinalFailure::Rejected, "is rejected by the other system"),
            (FinalFailure::NotArrived, "fails permanently, and no attempt has arrived"),
            (FinalFailure::Unanswered, "fails permanently, although the other system has acted"),
            (FinalFailure::Unanswered, "fails permanently, although the other system has acted"),
        ]);
        self.note(ActorName::entity(entity), &format!("effect {effect}"), format_args!("{fault}"));
        Some(failure)
    }

    fn run_late(&self, actor: &str, work: &str, step: BoxFuture<'static, ()>) {
        let saboteur = Arc::clone(&self.saboteur);
        let lateness = Duration::from_millis(saboteur.pick(&LATENESS_MS));
        let node = self.node();
        let text = format!("{actor}, {work}: the step that has timed out runs now");
        let timed_out_at = Instant::now();

        task::spawn(self.saboteur.late_steps.track_future(async move {
            let blocks_others = async {
                while !saboteur.trails.has_long_wait(timed_out_at, BLOCKED_AFTER) {
                    tokio::time::sleep(BLOCKED_AFTER / 5).await;
                }
            };
            tokio::select! {
                biased;
                _ = timeout(lateness, saboteur.late_steps_due.notified()) => {}
                () = blocks_others => {}
            }

            saboteur.journal.add_fault(&node, format_args!("{text}"));
            step.await;
        }));
    }
}
