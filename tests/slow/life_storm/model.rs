//! What a system outside the cluster knows. It records each surprise, and `promises` judges them after each step.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use tumen::EffectId;

use super::application::PERIOD;
use super::projections::Table;
use super::rollout::Absences;

/// A number that is larger than all before it. Each message and each stored value is one. Zero: nothing is stored.
pub(super) type Stamp = u64;

/// The stored value of each actor, by its id.
pub(super) type Values = BTreeMap<String, Stamp>;

/// Time in which a new child stores the beginning of its schedule.
const SET_WITHIN_MS: u128 = 100;

thread_local! {
    static MODEL: RefCell<Model> = RefCell::default();
}

pub(super) fn model<T>(act: impl FnOnce(&mut Model) -> T) -> T {
    MODEL.with_borrow_mut(act)
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) events: Events,
    pub(super) table: Table,
    last_stamp: Stamp,
    actors: BTreeMap<String, Actor>,
    /// The highest fencing token for each duty.
    fences: BTreeMap<String, u64>,
    handled: BTreeSet<Stamp>,
    effects: BTreeMap<Stamp, EffectId>,
}

/// What has happened during one step.
#[derive(Default)]
pub(super) struct Events {
    /// Instances that ran together, and messages that were handled twice.
    pub(super) doubles: Vec<String>,
    /// Work that was done again as if for the first time, which only a loss of data explains.
    pub(super) repeats: Vec<String>,
    pub(super) jumps: Vec<Jump>,
    /// The children whose schedules began again.
    pub(super) new_schedules: Vec<String>,
    pub(super) absences: Absences,
    /// The names of the nodes that were frozen.
    pub(super) frozen: Vec<String>,
    /// True if stop hooks send casts in this step.
    pub(super) hooks_send: bool,
    pub(super) failed_calls: Vec<String>,
    /// The receivers of the accepted casts that have not arrived.
    pub(super) open_casts: BTreeMap<Stamp, String>,
}

/// An actor has found a value that it should not have.
#[derive(Debug)]
pub(super) struct Jump {
    pub(super) id: String,
    pub(super) stored: Stamp,
    pub(super) found: Stamp,
    /// The last value whose write was acknowledged.
    pub(super) acknowledged: Stamp,
}

#[derive(Clone, Default)]
pub(super) struct Actor {
    /// The last value that was acknowledged or found.
    stored: Stamp,
    /// The last value that was acknowledged, and not lost since.
    acknowledged: Stamp,
    /// Later values, whose writes may have succeeded.
    offered: BTreeSet<Stamp>,
    /// When it has set its schedule as a new child.
    pub(super) origins: Vec<SystemTime>,
    /// When the last run of its schedule was due.
    pub(super) due: Option<SystemTime>,
}

impl Model {
    pub(super) const fn next_stamp(&mut self) -> Stamp {
        self.last_stamp += 1;
        self.last_stamp
    }

    /// Returns the value for a write that begins.
    pub(super) fn offer(&mut self, id: &str) -> Stamp {
        let stamp = self.next_stamp();
        self.actor(id).offered.insert(stamp);
        stamp
    }

    pub(super) fn handle_stored(&mut self, id: &str, stamp: Stamp) {
        let actor = self.actor(id);
        actor.stored = actor.stored.max(stamp);
        actor.acknowledged = actor.acknowledged.max(stamp);
        actor.offered.retain(|offered| *offered > stamp);
    }

    pub(super) fn handle_found(&mut self, id: &str, found: Stamp) {
        tracing::info!(id, found, "state found");
        let actor = self.actor(id);
        let stored = std::mem::replace(&mut actor.stored, found);
        let is_expected = found == stored || actor.offered.contains(&found);
        actor.offered.retain(|offered| *offered > found);
        let acknowledged = actor.acknowledged;
        actor.acknowledged = acknowledged.min(found);
        if !is_expected {
            self.events.jumps.push(Jump { id: id.to_owned(), stored, found, acknowledged });
        }
    }

    pub(super) fn handle_work(&mut self, duties: &[String], fence: u64) {
        for duty in duties {
            let highest = self.fences.entry(duty.clone()).or_default();
            if fence < *highest {
                self.events
                    .doubles
                    .push(format!("{duty} is worked on with the fence {fence} after {highest}"));
            }
            *highest = fence.max(*highest);
        }
    }

    pub(super) fn handle_message(&mut self, message: Stamp) {
        self.events.open_casts.remove(&message);
        if !self.handled.insert(message) {
            self.events.doubles.push(format!("the message {message} is handled twice"));
        }
    }

    pub(super) fn handle_effect(&mut self, write: Stamp, id: EffectId) {
        if self.effects.insert(write, id).is_some_and(|previous| previous != id) {
            self.events.repeats.push(format!("the effect of the write {write} has two ids"));
        }
    }

    /// A schedule that has lost its progress counts its period from another time.
    pub(super) fn handle_run(&mut self, id: &str, due: SystemTime, attempt: u32) {
        tracing::info!(id, ?due, attempt, "scheduled run");
        let actor = self.actor(id);
        let previous = actor.due.replace(due);
        if !actor.origins.iter().any(|origin| is_on_period(*origin, due)) {
            self.events.new_schedules.push(id.to_owned());
        } else if Some(due) < previous || (Some(due) == previous && attempt == 1) {
            self.events.repeats.push(format!("{id} repeats a run as its first attempt"));
        }
    }

    /// The team has deleted a child, and so all below it.
    pub(super) fn delete_tree(&mut self, root: &str) {
        self.actors.retain(|id, _| !id.starts_with(root));
    }

    pub(super) fn actor(&mut self, id: &str) -> &mut Actor {
        self.actors.entry(id.to_owned()).or_default()
    }

    pub(super) fn values(&self) -> Values {
        self.actors.iter().map(|(id, actor)| (id.clone(), actor.stored)).collect()
    }

    /// Returns the actors that have stored something, as a backup has them. Their runs since then count as missed.
    pub(super) fn back_up(&self) -> BTreeMap<String, Actor> {
        let mut actors = self.actors.clone();
        actors.retain(|_, actor| actor.stored > 0);
        actors
    }
}

fn is_on_period(origin: SystemTime, due: SystemTime) -> bool {
    due.duration_since(origin).is_ok_and(|time| time.as_millis() % PERIOD.as_millis() <= SET_WITHIN_MS)
}
