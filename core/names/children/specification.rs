//! How a child is started, restarted and placed.
//!
//! All logic reads a [`Specification`], which has one field for each fact. The public [`Spec`] is made
//! from it for the API, and is also its stored form.

mod stored;

use std::time::Duration;

use bytes::Bytes;

pub use self::stored::Spec;
use crate::ids::Kind;
use crate::names::Arguments;
use crate::names::children::needs::{InvalidNeeds, Needs};
use crate::names::children::placement::PlacementStrategy;
use crate::supervision::Restart;

/// Specification of a child that is to run under a name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Specification {
    /// Kind by which a node finds the registered factory.
    pub kind: Kind,
    /// [`Arguments`] for the factory.
    pub args: Bytes,
    /// Restart policy after the child has exited.
    pub restart: Restart,
    /// The limit that the user has set. [`Self::restart_limit`] returns the one in force.
    pub limit: Option<RestartLimit>,
    /// True if the child keeps its saved state and schedules through an escalation. Such a child has a limit.
    pub keeps_state: bool,
    pub(crate) strategy: PlacementStrategy,
    /// Boxed, because most children have none, and each node stores all specifications.
    pub(crate) needs: Option<Box<Needs>>,
}

/// A child that needs more than `restarts_max` restarts within `window` fails permanently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RestartLimit {
    /// Maximum number of restarts, on all nodes together.
    pub restarts_max: u32,
    /// Time in which they are counted.
    pub window: Duration,
}

impl Specification {
    /// Specifies a child without a limit, whose name selects its node.
    pub const fn new(kind: Kind, args: Bytes, restart: Restart) -> Self {
        Self {
            kind,
            args,
            restart,
            limit: None,
            keeps_state: false,
            strategy: PlacementStrategy::Uniform,
            needs: None,
        }
    }

    /// Sets how the child's node is selected. The order of the labels has no effect.
    ///
    /// # Errors
    /// A label or the zone is invalid, or all are too long together.
    pub fn placed(mut self, needs: Needs, strategy: PlacementStrategy) -> Result<Self, InvalidNeeds> {
        self.needs = if needs.is_empty() { None } else { Some(Box::new(needs.checked()?)) };
        self.strategy = strategy;
        self.as_stored()
    }

    /// The labels and the zone that the child requires or prefers on its node.
    pub fn needs(&self) -> &Needs {
        static NONE: Needs = Needs::NONE;
        self.needs.as_deref().unwrap_or(&NONE)
    }

    /// The placement that selects among the nodes that fit the child's needs.
    pub const fn strategy(&self) -> &PlacementStrategy {
        &self.strategy
    }

    /// The limit in force. `None` if the child is restarted without limit.
    pub fn restart_limit(&self) -> Option<RestartLimit> {
        self.limit.filter(|limit| limit.restarts_max < u32::MAX)
    }
}

impl RestartLimit {
    /// The values that complete a limit of which a user sets only one part.
    pub const DEFAULT: Self = Self { restarts_max: 5, window: Duration::from_secs(30) };

    /// Returns the limit for a user's settings, if there are any.
    pub fn of(restarts_max: Option<u32>, window: Option<Duration>) -> Option<Self> {
        let limit = Self {
            restarts_max: restarts_max.unwrap_or(Self::DEFAULT.restarts_max),
            window: window.unwrap_or(Self::DEFAULT.window),
        };
        (restarts_max.is_some() || window.is_some()).then_some(limit)
    }
}

/// Returns whether two specifications describe the same child, whichever versions wrote them.
pub fn is_same_child(one: &Specification, other: &Specification) -> bool {
    (one.restart_limit() == other.restart_limit() || one.former_limit() == other.former_limit())
        && one.keeps_state == other.keeps_state
        && one.kind == other.kind
        && one.restart == other.restart
        && one.strategy == other.strategy
        && one.needs == other.needs
        && Arguments::read(&one.args).matches(&Arguments::read(&other.args))
}
