//! JSON types of `/cluster/actors`.

use serde::{Deserialize, Serialize};
use tumen_core::NodeName;

use crate::supervision::TroubledActor;

/// Response to `GET /cluster/actors`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TroubledActors {
    /// The actors, sorted by node, problem and kind.
    pub actors: Vec<TroubledActor>,
    /// The members whose actors may be missing from the list, because those members are unreachable or run a
    /// version that is too old to report them.
    pub unreported: Vec<NodeName>,
}

/// Response to `POST /cluster/actors/restart`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ActorRestarted {
    /// The nodes that accepted the restart request.
    pub nodes: Vec<NodeName>,
}
