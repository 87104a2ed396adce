//! Consults a test's [`Explorer`](crate::supervision::Explorer) before each step of the application's code, and after
//! its last step.

use std::any::Any;
use std::future::ready;
use std::sync::{Arc, OnceLock};

use tumen_core::partitions::request::MessageId;
use tumen_core::supervision::{HandlerKind, Role};

use super::{Guard, Interrupted, Run};
use crate::supervision::SupervisedInstance;
use crate::supervision::explorer::{Choice, CodeMoment};
use crate::supervision::part::Part;
use crate::task;

/// The state of a run under an explorer.
#[derive(Default)]
pub(super) struct Explored {
    steps: u32,
    /// True if the injected wait is a freeze.
    freezes: bool,
    is_attempt: bool,
    /// True if the explorer has dropped the code. The explorer reports that itself.
    pub(super) is_dropped: bool,
    notes: OnceLock<Arc<dyn Any + Send + Sync>>,
}

/// The first step of a handler that could run as a function. The explorer chooses before the way is known.
pub(in crate::supervision) struct FirstStep {
    method: MessageId,
    notes: OnceLock<Arc<dyn Any + Send + Sync>>,
    choice: Option<Choice>,
}

impl SupervisedInstance {
    /// Returns whether the explorer leaves the handler alone, so that it runs as in production. Otherwise its [`Run`]
    /// carries out the choice.
    pub(super) fn explore_function(&self, method: MessageId) -> bool {
        let mut run = Run::new(self, HandlerKind::Message(method), ready(()));
        let choice = run.guard.ask_explorer(Some(1));
        let is_spared = choice.is_none();
        let notes = std::mem::take(&mut run.guard.explored.notes);
        *self.instance().first_step.lock() = Some(Box::new(FirstStep { method, notes, choice }));
        is_spared
    }

    /// Lets the explorer drop the result of a function. Of several casts that run together, it sees only the first.
    pub(super) fn explore_function_end(&self) -> Result<(), Interrupted> {
        let Some(step) = self.instance().first_step.lock().take() else { return Ok(()) };
        let mut run = Run::new(self, HandlerKind::Message(step.method), ready(()));
        run.guard.explored.notes = step.notes;
        run.guard.explore_end()
    }
}

impl<F> Run<'_, F> {
    /// Makes it the attempt of an effect. Attempts are counted, so `effects/explored.rs` decides which of them fail.
    pub const fn of_attempt(mut self) -> Self {
        self.guard.explored.is_attempt = true;
        self
    }
}

impl Guard<'_> {
    /// Returns whether the next step has passed its checks already.
    pub(super) const fn is_frozen(&self) -> bool {
        self.explored.freezes && self.injected_wait.is_some()
    }

    pub(super) fn explore_step(&mut self) -> Result<(), Interrupted> {
        if self.injected_wait.is_some() {
            return Ok(());
        }

        self.explored.steps = self.explored.steps.saturating_add(1);
        let is_own = |step: &mut Box<FirstStep>| self.activity == HandlerKind::Message(step.method);
        let first_step = self.supervised.instance().first_step.lock().take_if(is_own);
        let choice = match first_step {
            Some(step) => {
                self.explored.notes = step.notes;
                step.choice
            }
            None => self.ask_explorer(Some(self.explored.steps)),
        };
        self.explored.freezes = matches!(choice, Some(Choice::Freeze(_)));
        match choice {
            Some(Choice::Drop) => return self.drop_explored(),
            Some(Choice::Wait(wait) | Choice::Freeze(wait)) => self.injected_wait = Some(wait),
            None => {}
        }
        Ok(())
    }

    pub(super) fn explore_end(&mut self) -> Result<(), Interrupted> {
        match self.ask_explorer(None) {
            Some(Choice::Drop) => self.drop_explored(),
            Some(Choice::Wait(_) | Choice::Freeze(_)) | None => Ok(()),
        }
    }

    const fn drop_explored(&mut self) -> Result<(), Interrupted> {
        self.explored.is_dropped = true;
        Err(Interrupted::LeaseLost)
    }

    fn ask_explorer(&self, step: Option<u32>) -> Option<Choice> {
        let actor_tracker = self.supervised.actor_tracker();
        let explorer = actor_tracker.explorer()?;
        let instance = self.supervised.instance();
        let actor = instance.name_of(self.entity);
        // The run of a hosted actor only waits for code that runs elsewhere.
        if matches!(actor.role, Role::Hosted | Role::Callback) {
            return None;
        }

        task::set_node(Some(explorer.node()));
        if actor.is_built_in() {
            return None;
        }

        let work = match instance.link.as_ref().map(|link| &link.part) {
            Some(Part::Task { name, .. }) if self.activity == HandlerKind::Other => format!("task {name}"),
            _ if self.explored.is_attempt => {
                actor_tracker.describe(self.activity).replacen("message", "effect", 1)
            }
            _ => actor_tracker.describe(self.activity),
        };
        let may_fail = self.needs_lease && !self.explored.is_attempt;
        explorer.choose(&CodeMoment {
            actor: &actor,
            work: &work,
            step,
            may_fail,
            notes: &self.explored.notes,
        })
    }
}
