//! Reports a directory's children that are not running to the watchdog on the directory's primary.

use ractor::ActorRef;
use tumen_core::SortedMap;
use tumen_core::names::children::commands::{ChildProblem, StartCommands};
use tumen_core::names::registry::directory::Change;
use tumen_core::names::{Directory, Name, Reason};

use super::child::actor_name;
use super::supervision_link::DirectoryAgentMsg;
use crate::supervision::{ActorTracker, Count, Reported};

/// Dropping this value withdraws its reports. The directory's next primary makes its own.
pub(crate) struct ChildProblems {
    actor_tracker: ActorTracker,
    agent: ActorRef<DirectoryAgentMsg>,
    reported: SortedMap<Name, Reported>,
}

impl ChildProblems {
    pub(crate) const fn new(actor_tracker: ActorTracker, agent: ActorRef<DirectoryAgentMsg>) -> Self {
        Self { actor_tracker, agent, reported: SortedMap::new() }
    }

    /// Makes the reports match the state machine.
    pub(crate) fn update(&mut self, commands: &mut StartCommands, directory: &Directory) {
        for name in commands.take_changed_problems() {
            let Some(ChildProblem { spec, trouble: problem, detail, can_restart }) =
                commands.problem_of(directory, &name)
            else {
                self.reported.remove(&name);
                continue;
            };
            let mut reported = self.actor_tracker.report(actor_name(&name, &spec), problem, detail);
            if can_restart {
                let agent = self.agent.clone();
                let name = name.clone();
                reported =
                    reported.on_restart(move || drop(agent.cast(DirectoryAgentMsg::Restart(name.clone()))));
            }
            self.reported.insert(name, reported);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.reported.clear();
    }

    /// Counts a committed change. `directory` does not contain it yet.
    pub(crate) fn count(&self, directory: &Directory, change: &Change) {
        let (name, claim_number, count) = match change {
            Change::Unassigned {
                name, claim_number, reason: Reason::Crashed(_) | Reason::Normal, ..
            } => (name, claim_number, Count::Restart),
            Change::Released { name, claim_number, reason: Reason::GivenUp(reason) } => {
                tracing::error!(%name, error = reason, "child permanently failed, it does not run until it is started again");
                (name, claim_number, Count::PermanentFailure)
            }
            _ => return,
        };
        if let Some(child) =
            directory.get(name).filter(|it| it.number == *claim_number).and_then(|it| it.child())
        {
            self.actor_tracker.count(&actor_name(name, &child.spec), count);
        }
    }
}
