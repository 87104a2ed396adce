//! A [`Blameless`] exit is sent and stored as a crash with a fixed text.

use std::fmt;

use crate::names::children::running_children::ChildStartError;
use crate::names::registry::claim::{Blameless, Reason};
use crate::supervision::Exit;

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
