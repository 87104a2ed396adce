//! The troubles of actors, which nodes report and health lists.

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
    /// Actors of its kind fail again and again.
    KeepsFailing,
    /// Its mailbox is full, or calls expire in it.
    Overloaded,
    /// Its start fails, and is tried again.
    FailsToStart,
    /// It has exceeded its limit of restarts, and does not run.
    GivenUp,
    /// A node that should run it has not registered its kind.
    LacksKind,
    /// Its code was running at several crashes of a process.
    CrashesNode,
    /// It is the singleton of a builder, and no member declares it any more.
    Undeclared,
    /// It requires labels, and no node that could run it has them.
    WaitsForNode,
    /// An escalation or a replacement has deleted its saved state or schedules.
    StateDropped,
}

impl Trouble {
    /// Its name for programs.
    pub fn as_str(self) -> &'static str {
        self.code().trim_start_matches("actor_")
    }

    /// The code of its reason of health.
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
        })
    }
}
