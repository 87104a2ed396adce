//! Encodes the facts of a name directory for which released versions have no variant and no key.
//!
//! A [`Blameless`] exit is sent and stored as a crash with a fixed text.

use std::fmt;

use crate::names::children::running_children::{ChildStartError, NodeReport};
use crate::names::registry::claim::{Blameless, Reason};
use crate::reserved::MetaKey;
use crate::supervision::Exit;

/// Prefix of the key that marks an unfinished restore. It starts like the key of the era, which older versions also
/// leave out of lists and backups.
pub const RESTORE_MARK_PREFIX: &str = MetaKey::Restoring.name();

impl Blameless {
    /// Escapes an application's text, so that no node mistakes it for a blameless exit.
    pub fn escape(text: String) -> String {
        if Self::read(&text).is_some() { format!("{text:?}") } else { text }
    }

    fn read(text: &str) -> Option<Self> {
        let all = [Self::Restarted, Self::LeaseLost, Self::SiblingFailed, Self::NoHolder];
        all.into_iter().find(|end| end.text() == text)
    }

    const fn text(self) -> &'static str {
        match self {
            Self::Restarted => "an operator restarted it",
            Self::LeaseLost => "it was dropped, because its node had no lease",
            Self::SiblingFailed => "a sibling failed",
            Self::NoHolder => "the name has no holder",
        }
    }
}

impl fmt::Display for Blameless {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

impl From<Blameless> for Reason {
    fn from(end: Blameless) -> Self {
        Self::Crashed(end.to_string())
    }
}

impl Reason {
    pub(crate) fn blameless(&self) -> Option<Blameless> {
        let Self::Crashed(reason) = self else { return None };
        Blameless::read(reason)
    }
}

impl Exit {
    pub(crate) fn blameless(&self) -> Option<Blameless> {
        let Self::Failed(reason) = self else { return None };
        Blameless::read(reason)
    }
}

impl ChildStartError {
    pub(crate) fn blameless(&self) -> Option<Blameless> {
        let Self::Failed(reason) = self else { return None };
        Blameless::read(reason)
    }
}

impl NodeReport {
    /// Returns the report for a primary without `Feature::RefusedEnds`, which counts an exit after tumen's rejection as
    /// a failure.
    pub fn without_refused_end(self) -> Self {
        let Self::Refused { name, claim_number, reason, handover_state } = self else { return self };
        Self::Ended {
            name,
            claim_number,
            exit: Some(Exit::Failed(reason)),
            handover_state: Some(handover_state),
        }
    }

    /// Returns the report for a primary without `Feature::TaggedFields`, which counts a rejected start as a failure.
    pub fn without_rejection(self) -> Self {
        match self {
            Self::NotStarted { name, claim_number, reason: ChildStartError::Refused(reason) } => {
                Self::NotStarted { name, claim_number, reason: ChildStartError::Failed(reason) }
            }
            other => other,
        }
    }

    /// Returns the report for a primary without `Feature::Supervision`, if it needs one.
    pub fn for_older_primary(self) -> Option<Self> {
        match self {
            Self::Restarted { name, claim_number, handover_state } => {
                let exit = Some(Exit::Failed(Blameless::Restarted.to_string()));
                Some(Self::Ended { name, claim_number, exit, handover_state: Some(handover_state) })
            }
            Self::Pauses { .. } => None,
            other => Some(other),
        }
    }
}
