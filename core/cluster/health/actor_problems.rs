//! The problems of actors, which nodes report and the health check lists.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What is wrong with an actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Trouble {
    /// A handler or hook has occupied its thread for seconds without an `await`.
    Blocking,
    /// A handler or hook has not returned within its kind's `stuck_after`.
    Stuck,
    /// Actors of this kind crash repeatedly.
    KeepsFailing,
    /// The actor's mailbox is full, or calls expire in the mailbox.
    Overloaded,
    /// The actor fails to start, and the start is being retried.
    FailsToStart,
    /// The actor has exceeded its restart limit, and is no longer running.
    GivenUp,
    /// A node that should run the actor has not registered the actor's kind.
    LacksKind,
    /// The actor's code was running during several process crashes.
    CrashesNode,
    /// The actor is a singleton that was declared on a builder, and no member declares it any more.
    Undeclared,
    /// The actor requires labels, and no node that could run the actor has them.
    WaitsForNode,
    /// The actor's saved state or schedules were deleted, because a crash was escalated or the actor was replaced.
    StateDropped,
    /// The actor is a singleton that a member declares, but it was terminated.
    Stopped,
    /// The actor has used most of a limit, such as that of its tasks.
    NearLimit,
    /// A rebalance waits for the actor's work. That is no fault, so the health check doesn't report it.
    DelaysMove,
}

impl Trouble {
    /// The machine-readable name of the problem.
    pub fn as_str(self) -> &'static str {
        self.code().trim_start_matches("actor_")
    }

    /// Returns whether the problem is a notice about an actor that works.
    pub const fn is_notice(self) -> bool {
        matches!(self, Self::NearLimit | Self::DelaysMove)
    }

    /// The code of the corresponding health reason.
    pub const fn code(self) -> &'static str {
        match self {
            Self::Blocking => "actor_blocking",
            Self::Stuck => "actor_stuck",
            Self::KeepsFailing => "actor_keeps_failing",
            Self::Overloaded => "actor_overloaded",
            Self::FailsToStart => "actor_fails_to_start",
            Self::GivenUp => "actor_given_up",
            Self::LacksKind => "actor_lacks_kind",
            Self::CrashesNode => "actor_crashes_node",
            Self::Undeclared => "actor_undeclared",
            Self::WaitsForNode => "actor_waits_for_node",
            Self::StateDropped => "actor_state_dropped",
            Self::Stopped => "actor_stopped",
            Self::NearLimit => "actor_near_limit",
            Self::DelaysMove => "actor_delays_move",
        }
    }
}

impl fmt::Display for Trouble {
    /// The words that follow the actor in a sentence.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Blocking => "blocks its thread",
            Self::Stuck => "is stuck",
            Self::KeepsFailing => "keeps failing",
            Self::Overloaded => "is overloaded",
            Self::FailsToStart => "fails to start",
            Self::GivenUp => "is given up",
            Self::LacksKind => "is not registered",
            Self::CrashesNode => "crashes its node",
            Self::Undeclared => "is declared by no member",
            Self::WaitsForNode => "waits for a node",
            Self::StateDropped => "has lost its saved state",
            Self::Stopped => "is declared, but was stopped",
            Self::NearLimit => "is near a limit",
            Self::DelaysMove => "delays a rebalance",
        })
    }
}
