//! Names that two sides of a split cluster gave to different actors: decides which actor keeps them.
//!
//! ```text
//!  directory's primary ─ Conflict ─▶ Resolver ─▶ Resolution  it panics: the name is free, a child stays where it is
//!  lost ─┬─ on the side that joins: refused     ─▶ Reclaimer ─▶ NameLost, to the actor's owner; a child ends
//!        └─ on the side that stays: an event    ─▶ the same
//! ```

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use tumen_core::names::registry::conflict::{Conflict, ConflictPolicy, Resolution};
use tumen_core::names::{ActorAddress, Name};

/// Decides which of two actors keeps a name. It runs in the name's directory, which waits for it, so it must be fast.
/// All nodes should decide the same.
#[derive(Clone)]
pub struct Resolver(Arc<dyn Fn(&Conflict) -> Resolution + Send + Sync>);

impl Resolver {
    /// Creates a resolver from this function.
    pub fn new(decide: impl Fn(&Conflict) -> Resolution + Send + Sync + 'static) -> Self {
        Self(Arc::new(decide))
    }

    /// Returns which actor keeps the name. `None`: the function panicked.
    pub(crate) fn decide(&self, conflict: &Conflict) -> Option<Resolution> {
        let decided = std::panic::catch_unwind(AssertUnwindSafe(|| (self.0)(conflict)));
        match decided {
            Ok(winner) => Some(winner),
            Err(panic) => {
                let reason = crate::supervision::panic_text(&*panic);
                tracing::error!(name = %conflict.name, error = reason, "conflict resolver panicked, name released");
                None
            }
        }
    }
}

impl Default for Resolver {
    fn default() -> Self {
        ConflictPolicy::default().into()
    }
}

impl From<ConflictPolicy> for Resolver {
    fn from(policy: ConflictPolicy) -> Self {
        Self::new(move |conflict| policy.decide(conflict))
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

/// An actor has lost a name, because another actor registered the name while the first actor's node was
/// isolated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameLost {
    /// The name.
    pub name: Name,
    /// The new holder, or `None` if no actor currently holds the name.
    pub to: Option<ActorAddress>,
}
