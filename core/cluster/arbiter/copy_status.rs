//! The status of the [copy](crate::names::arbiter::cluster_copy) of the cluster, as stored in the arbiter's record.

use std::time::Duration;

use crate::time::UnixMillis;

/// The status of the copy, according to the record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct CopyStatus {
    /// True if a takeover may restore the copy: one was stored, and only nodes that keep it current have written the record since.
    pub is_valid: bool,
    /// The problem with the last attempt to store a copy.
    pub problem: Option<CopyProblem>,
    /// The time of the copy that the last takeover has found.
    pub copy_time: Option<UnixMillis>,
    /// The time of that takeover, if it has adopted the copy.
    pub adopted_at: Option<UnixMillis>,
}

/// Why the copy needs an operator's attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CopyProblem {
    /// The copy has reached three quarters of the store's size limit.
    Large,
    /// The copy would exceed the store's size limit. The store keeps an earlier copy, if it has one.
    Outgrown,
    /// The copy has not been stored for half a window.
    Failing,
}

impl CopyProblem {
    /// The name in the record. It never changes.
    const fn name(self) -> &'static str {
        match self {
            Self::Large => "large",
            Self::Outgrown => "outgrown",
            Self::Failing => "failing",
        }
    }
}

impl CopyStatus {
    /// Reads the record's keys that begin with `copy`.
    pub(super) fn parse<'a>(field: impl Fn(&str) -> Option<&'a str>) -> Self {
        let problems = [CopyProblem::Large, CopyProblem::Outgrown, CopyProblem::Failing];
        let time = |key: &str| field(key)?.parse().ok().map(UnixMillis);
        Self {
            is_valid: field("copy") == Some("true"),
            problem: problems.into_iter().find(|it| field("copy_trouble") == Some(it.name())),
            copy_time: time("copy_found"),
            adopted_at: time("copy_adopted"),
        }
    }

    /// Returns these keys, each after a space.
    pub(super) fn text(self) -> String {
        let mut text = format!(" copy={}", self.is_valid);
        text.extend(self.problem.map(|it| format!(" copy_trouble={}", it.name())));
        text.extend(self.copy_time.map(|time| format!(" copy_found={time}")));
        text.extend(self.adopted_at.map(|time| format!(" copy_adopted={time}")));
        text
    }

    /// Returns how long ago a takeover has adopted the copy, in a record with this time.
    pub fn since_adoption(self, time: UnixMillis) -> Option<Duration> {
        Some(Duration::from_millis(time.0.saturating_sub(self.adopted_at?.0)))
    }

    /// Returns whether the copy may be missing more than the last few seconds of changes.
    pub const fn is_behind(self) -> bool {
        matches!(self.problem, Some(CopyProblem::Outgrown | CopyProblem::Failing))
    }
}
