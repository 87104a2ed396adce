//! The queries that one node sends to another, for an operator or for a lookup in an index.
//!
//! A node fails a query for which it has no handler with `LaneError::NotServed`. A node of 0.2.0 responds with its load
//! instead, and compares only the start of a request. So a new keyword must not begin with one that 0.2.0 knows.

use tumen_actors::transport::Service;

/// The service that handles these queries.
pub(crate) const SERVICE: Service = Service::Load;

/// A query, as the keyword with which its request begins. Only a keyword that ends with a space has an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerQuery(&'static str);

impl PeerQuery {
    /// Its load.
    pub(crate) const LOAD: Self = Self("");
    /// Its wall clock, in milliseconds since 1970. The query also measures the round trip.
    pub(crate) const PING: Self = Self("ping");
    /// The work of its actors, for placement by load.
    pub(crate) const WORK: Self = Self("work");
    /// The margin, from the leader. The argument is the query as JSON.
    pub(crate) const MARGIN: Self = Self("margin ");
    /// Its declarations.
    pub(crate) const SINGLETONS: Self = Self("singletons");
    /// Its view of the cluster.
    pub(crate) const VIEW: Self = Self("view");
    /// The data that the node has quarantined.
    pub(crate) const LIST_SET_ASIDE: Self = Self("set-aside");
    /// Removes the entry that the argument names.
    pub(crate) const REMOVE_SET_ASIDE: Self = Self("set-aside remove ");
    /// The piece of an entry that the argument names, for a restore.
    pub(crate) const READ_SET_ASIDE: Self = Self("set-aside restore ");
    /// Begins a purge.
    pub(crate) const BEGIN_PURGE: Self = Self("purge begin");
    /// Begins a purge that covers all idempotency keys.
    pub(crate) const BEGIN_PURGE_WITH_ALL_KEYS: Self = Self("purge begin with all keys");
    /// The report of its last purge.
    pub(crate) const LAST_PURGE: Self = Self("purge");
    /// The rows of an index that the argument selects.
    #[cfg_attr(not(feature = "entities"), expect(dead_code, reason = "every build keeps every keyword"))]
    pub(crate) const FIND: Self = Self("find ");
    /// Its busiest actors, keys and methods. The argument is the query as JSON.
    pub(crate) const TOP: Self = Self("top ");
    /// Its supervision tree. The argument is the query as JSON.
    pub(crate) const TREE: Self = Self("tree ");
    /// Restarts an actor. The argument is its id as JSON.
    pub(crate) const RESTART: Self = Self("restart ");
    /// Deletes the data of a removed worker in the partitions that it serves. The argument is the worker's kind.
    pub(crate) const DELETE_WORKER: Self = Self("delete-worker ");

    /// Returns the request for this query with an argument.
    pub(crate) fn encode(self, argument: &[u8]) -> Vec<u8> {
        [self.0.as_bytes(), argument].concat()
    }

    /// Returns the argument of a request, if the request is for this query.
    pub(crate) fn argument_of(self, request: &[u8]) -> Option<&[u8]> {
        let argument = request.strip_prefix(self.0.as_bytes())?;
        (self.0.ends_with(' ') || argument.is_empty()).then_some(argument)
    }
}
