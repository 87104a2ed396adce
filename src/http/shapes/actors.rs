//! JSON types of `/cluster/actors`.

use serde::{Deserialize, Serialize};
use tumen_core::NodeName;

use crate::supervision::TroubledActor;

/// Response to `GET /cluster/actors`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TroubledActors {
    /// The actors, by node, trouble and kind.
    pub actors: Vec<TroubledActor>,
    /// The members whose actors may be missing: they cannot be reached, or are too old to report them.
    pub unreported: Vec<NodeName>,
}

/// Response to `POST /cluster/actors/restart`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ActorRestarted {
    /// The nodes that accepted the order.
    pub nodes: Vec<NodeName>,
}
