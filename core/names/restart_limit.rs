//! The limit of a child's restarts, and its form in a [`Spec`].
//!
//! Every version stores 5 restarts in 30 s for a child whose user set nothing, and nodes compare whole specifications. So
//! exactly these values mean that there is no limit. If a user sets them, the stored window is one nanosecond longer.
//!
//! The window's last digits also say that a child keeps its state through an escalation. A specification can gain no field, and
//! in this form older versions carry the setting through their logs, backups and copies.

use std::time::Duration;

use crate::names::Arguments;
use crate::names::claim::Spec;

/// Nanoseconds beyond whole microseconds in the window of a child that keeps its state.
const KEEPS_STATE_NANOS: u32 = 2;

/// A child that needs more than `restarts_max` restarts within `window` is given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestartLimit {
    /// Maximum number of restarts, on all nodes together.
    pub restarts_max: u32,
    /// Time in which they are counted.
    pub window: Duration,
}

impl RestartLimit {
    /// The values of a limit that a user does not set.
    pub const UNSET: Self = Self { restarts_max: 5, window: Duration::from_secs(30) };
    const SET_ALIKE: Self = Self { window: Duration::new(30, 1), ..Self::UNSET };

    /// Returns the values that a specification stores for a user's settings.
    pub fn stored(restarts_max: Option<u32>, window: Option<Duration>) -> Self {
        let limit = Self {
            restarts_max: restarts_max.unwrap_or(Self::UNSET.restarts_max),
            window: window.unwrap_or(Self::UNSET.window),
        };
        let is_set = restarts_max.is_some() || window.is_some();
        if is_set && limit == Self::UNSET { Self::SET_ALIKE } else { limit }
    }

    /// Returns the limit of a child. `None`: it is never given up.
    pub fn of(spec: &Spec) -> Option<Self> {
        let is_unset = spec.restarts_max == Self::UNSET.restarts_max && spec.window == Self::UNSET.window;
        (!is_unset && spec.restarts_max < u32::MAX).then(|| Self::as_written(spec))
    }

    fn as_written(spec: &Spec) -> Self {
        let stored = Self { restarts_max: spec.restarts_max, window: stored_window(spec.window, false) };
        if stored == Self::SET_ALIKE { Self::UNSET } else { stored }
    }
}

/// Returns whether a child keeps its saved state and schedules through an escalation.
pub const fn keeps_state(spec: &Spec) -> bool {
    spec.window.subsec_nanos() % 1000 == KEEPS_STATE_NANOS
}

/// Returns the window that a specification stores, so that [`keeps_state`] reads this setting.
pub const fn stored_window(window: Duration, keeps_state: bool) -> Duration {
    let rest = match window.subsec_nanos() % 1000 {
        _ if keeps_state => KEEPS_STATE_NANOS,
        KEEPS_STATE_NANOS => 0,
        rest => rest,
    };
    Duration::new(window.as_secs(), window.subsec_micros() * 1000 + rest)
}

/// Returns whether two specifications describe the same child, whichever versions wrote them.
pub fn is_same_child(one: &Spec, other: &Spec) -> bool {
    let has_same_limit = RestartLimit::as_written(one) == RestartLimit::as_written(other)
        || RestartLimit::of(one) == RestartLimit::of(other);
    has_same_limit
        && keeps_state(one) == keeps_state(other)
        && one.kind == other.kind
        && one.restart == other.restart
        && one.placing == other.placing
        && Arguments::read(&one.args).matches(&Arguments::read(&other.args))
}
