//! Built-in strategies, by name.

use std::sync::Arc;

use crate::assignment::{Balanced, ConsistentHash, Rendezvous, Rotation, Strategy};

/// Names of all built-in strategies. The first one is the default.
pub const NAMES: [&str; 4] = ["balanced", "rotation", "consistent-hash", "rendezvous"];

/// No built-in strategy has this name. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown strategy {0:?}: expected one of balanced, rotation, consistent-hash, rendezvous")]
pub struct UnknownStrategy(pub String);

/// Returns the built-in strategy with this name.
///
/// # Errors
/// No built-in strategy has this name. The error lists all names.
pub fn by_name(name: &str) -> Result<Arc<dyn Strategy>, UnknownStrategy> {
    Ok(match name {
        "balanced" => Arc::new(Balanced),
        "rotation" => Arc::new(Rotation),
        "consistent-hash" => Arc::new(ConsistentHash::default()),
        "rendezvous" => Arc::new(Rendezvous),
        other => return Err(UnknownStrategy(other.to_owned())),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_strategy_is_found_by_its_own_name() {
        for name in NAMES {
            assert_eq!(by_name(name).unwrap().name(), name);
        }
        let rejected = by_name("magic").err().unwrap().to_string();
        assert!(NAMES.iter().all(|name| rejected.contains(name)), "{rejected}");
    }
}
