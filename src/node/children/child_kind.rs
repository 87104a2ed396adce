//! A registered kind of child, without its type.

use std::fmt;

use tumen_actors::names::children::child::ChildFactory;
use tumen_core::Kind;
use tumen_core::supervision::Supervision;

use crate::json::ReadArgs;

/// A kind of child in the form that the runtime hosts.
pub(crate) struct ChildKind {
    pub(crate) kind: Kind,
    pub(crate) start: ChildFactory,
    pub(crate) read_args: ReadArgs,
    /// Returns whether the kind can start with these stored arguments.
    pub(crate) accepts_args: fn(&[u8]) -> bool,
    pub(crate) supervision: Supervision,
}

impl fmt::Debug for ChildKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HostedChild({})", self.kind)
    }
}
