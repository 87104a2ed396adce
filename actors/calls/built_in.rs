//! The requests that are the same in all programs. A node can route them even if its own program has no entities.

use tumen_core::cluster::backup::restore::Clear;
use tumen_core::entities::WORKER_KIND;
use tumen_core::entities::backup::one_entity::RESTORE_ONE;
use tumen_core::entities::effects::REPORT;
use tumen_core::entities::indexes::requests::{CHECK, FIND};
use tumen_core::entities::messages::requests::{
    BACKLOG, CONSISTENT_SNAPSHOT, COUNT_RECEIVED, COUNT_SENT, DELIVER, DROP_ALL, DROP_DELAYED, LIST,
    LIST_DELAYED, LIST_EFFECTS, LIST_OWNERS, ORDER, SEND,
};
use tumen_core::entities::projections::LAGS;
use tumen_core::entities::requests::{CALL, COUNT, EXPORT, GET, QUERY, RESTORE, SCAN, WAITERS};
use tumen_core::entities::watches::events::{QUERY_FOR_WATCH, WATCH};
use tumen_core::entities::watches::waits::{COLLECT, WAIT};
use tumen_core::partitions::request::MessageId;
use tumen_core::partitions::session::control::SessionControl;

use super::worker::DuplicateHandling;

/// The requests to a partition's entities that need no client session, because they only read or are safe to retry.
pub const ENTITY_QUERIES: [MessageId; 23] = [
    QUERY,
    GET,
    SCAN,
    COUNT,
    WAITERS,
    EXPORT,
    LIST_DELAYED,
    LIST_EFFECTS,
    LIST_OWNERS,
    FIND,
    DELIVER,
    BACKLOG,
    COUNT_RECEIVED,
    COUNT_SENT,
    LIST,
    CONSISTENT_SNAPSHOT,
    WATCH,
    QUERY_FOR_WATCH,
    CHECK,
    REPORT,
    WAIT,
    COLLECT,
    LAGS,
];

/// Returns the requests to a partition's entities that a client session applies once.
pub fn entity_changes() -> [MessageId; 8] {
    [CALL, RESTORE, RESTORE_ONE, SEND, ORDER, DROP_ALL, DROP_DELAYED, Clear::id(WORKER_KIND)]
}

/// The built-in requests to entities and about client sessions.
pub(crate) struct BuiltInRequests {
    /// Only searched and never iterated, so its order doesn't matter.
    handlings: foldhash::HashMap<MessageId, DuplicateHandling>,
}

impl BuiltInRequests {
    pub(crate) fn new() -> Self {
        let queries = ENTITY_QUERIES.into_iter().chain([SessionControl::message()]);
        let queries = queries.map(|id| (id, DuplicateHandling::ReadOnly));
        let changes = entity_changes().map(|id| (id, DuplicateHandling::AppliedOnce));
        Self { handlings: queries.chain(changes).collect() }
    }

    /// Effect of handling the message twice, if it is a built-in request.
    pub(crate) fn known_handling(&self, message: MessageId) -> Option<DuplicateHandling> {
        self.handlings.get(&message).copied()
    }
}
