//! Decides which tasks and streams an optional move, such as that of a rebalance, waits for.
//!
//! A move asks tasks to stop. It waits only for a caller's open stream, for a scheduled run, and for the tasks that the
//! handlers of a `never_rebalanced` kind have spawned.

use tumen_core::supervision::Trouble;

use super::members::Origin;
use super::{State, Tasks};
use crate::supervision::Reported;

/// Work that an optional move waits for, from the weakest reason to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MoveDelay {
    Stream,
    ScheduledRun,
    UnmovableTask,
}

impl Tasks {
    /// Called once the owner has started. The next instance would start the same tasks again, so no move waits for
    /// them.
    pub(crate) fn handle_owner_started(&self) {
        self.0.state.lock().members.values_mut().for_each(|member| member.origin = Origin::Start);
    }

    /// Returns whether a move would stop anything that the next instance doesn't start again.
    pub(crate) fn have_work(&self) -> bool {
        let state = self.0.state.lock();
        state.has_open_stream() || state.members.values().any(|member| member.origin != Origin::Start)
    }

    pub(crate) fn move_delay(&self) -> Option<MoveDelay> {
        self.0.state.lock().move_delay()
    }

    /// Lists [`Self::move_delay`] for operators.
    pub(crate) fn report_move_delay(&self) -> Option<Reported> {
        let state = self.0.state.lock();
        let detail = match state.move_delay()? {
            MoveDelay::Stream => "a caller reads its stream",
            MoveDelay::ScheduledRun => "a scheduled run is in progress",
            MoveDelay::UnmovableTask => "it has a task, and its kind is `never_rebalanced`",
        };
        let (actor_tracker, actor) = state.gauge_owner()?;
        drop(state);
        Some(actor_tracker.report(actor, Trouble::DelaysMove, detail))
    }
}

impl State {
    fn move_delay(&self) -> Option<MoveDelay> {
        let owner = self.owner.as_ref()?;
        let policy = owner.entity_policy.as_deref().unwrap_or_else(|| owner.supervised.policy());
        let has_task = |origin| self.members.values().any(|member| member.origin == origin);

        if !policy.is_rebalanced() && has_task(Origin::Handler) {
            Some(MoveDelay::UnmovableTask)
        } else if has_task(Origin::Schedule) {
            Some(MoveDelay::ScheduledRun)
        } else {
            self.has_open_stream().then_some(MoveDelay::Stream)
        }
    }

    fn has_open_stream(&self) -> bool {
        self.streams.iter().any(|stream| stream.is_open())
    }
}
