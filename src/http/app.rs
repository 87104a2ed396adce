//! State and limits that the handlers of all routes share.

use std::sync::Arc;

use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tumen_actors::calls::call_durations::CallDurations;
use tumen_core::NodeName;
use tumen_core::partitions::routing::RouteError;

use super::health::events::LISTENERS_MAX;
use super::requests::error_response::ErrorResponse;
use super::workers::watchers::watchers_max;
use crate::error::Error;
use crate::node::Node;

/// Maximum length, in bytes, of a request body with JSON.
pub(crate) const JSON_LEN_MAX: usize = 64 << 10;

/// Maximum total size, in KiB, of request bodies that are being read or processed: 64 MiB.
const BODIES_KIB_MAX: usize = 64 << 10;

/// State that all handlers share.
#[derive(Clone)]
pub(crate) struct AppState {
    pub(super) node: Node,
    pub(super) stopping: CancellationToken,
    pub(super) listeners: Arc<Semaphore>,
    /// Permits for streams of the events of entities.
    pub(super) watchers: Arc<Semaphore>,
    /// Permits for the memory of request bodies, in KiB.
    pub(super) bodies: Arc<Semaphore>,
    pub(super) durations: Arc<CallDurations>,
    pub(super) loads: Arc<Mutex<Option<Loads>>>,
}

impl AppState {
    pub(super) fn new(node: Node, stopping: CancellationToken) -> Self {
        Self {
            listeners: Arc::new(Semaphore::new(LISTENERS_MAX)),
            watchers: Arc::new(Semaphore::new(watchers_max(&node))),
            bodies: Arc::new(Semaphore::new(BODIES_KIB_MAX)),
            durations: Arc::default(),
            loads: Arc::default(),
            node,
            stopping,
        }
    }
}

/// The loads of the members as JSON, with the time at which they were requested.
type Loads = (Instant, Arc<str>);

pub(crate) fn node_name(name: &str) -> Result<NodeName, ErrorResponse> {
    NodeName::new(name).map_err(|_| no_member(name))
}

pub(crate) fn no_member(name: &str) -> ErrorResponse {
    Error::NotFound(format!("no member is named {name:?}")).into()
}

pub(crate) fn no_snapshot() -> ErrorResponse {
    Error::Route(RouteError::NoPlan).into()
}
