//! Benchmarks for the figures that the documentation promises.
//!
//! ```text
//! route    lookup of a key's partition, primary and epoch: time and allocations
//! assign   placement strategies: run time, moved replicas compared with the lower bound, balance
//! calls    from key and message to reply, between two processes, compared with a bare RPC and plain ractor_cluster
//! entities queries and writes compared with `calls`, activations, memory per idle entity
//! failover from a node's death to the first reply for its keys; start-up time, memory, unnecessary elections
//! handover write pauses while partitions move, and throughput of state transfers
//! indexes  a page of an index, writes with and without it, time and memory of its build
//! config   write of a cluster-wide value, compared with the disk's fsync; read of a value
//! names    registrations, lookups, time until other nodes see a name, memory per name
//! children starts, and from a node's death to the first reply of its children
//! deploy   failed calls, pauses, moves and spread of children while all nodes are replaced
//! presence a join among 1,000 and 10,000 entries, in one room and in many
//! projections  events a second and their lag, for one entity and for 100,000
//! skew     answers and balance under a skewed load, with and without placement by load
//! pubsub   messages to eight subscribers in other processes, compared with the groups of ractor_cluster
//! streams  items of one streamed reply and of 1,000, compared with casts
//! tables   a list at two lengths, a million idempotency keys, writes beyond the caches, a failover at two numbers of entities
//! tls      calls and writes with and without TLS
//! waits    CPU and memory with 10,000 and 100,000 queries that wait, and the time from a change to the end of one
//! write    kv puts by mode and replicas, compared with a bare RPC over as many hops and with fsync; memory over millions
//! ```
//!
//! Figures from a shared machine fluctuate. Compare only figures from the same run.

pub(crate) mod assign;
pub(crate) mod calls;
pub(crate) mod child;
pub(crate) mod children;
pub(crate) mod config;
pub(crate) mod deploy;
pub(crate) mod entities;
pub(crate) mod failover;
pub(crate) mod handover;
pub(crate) mod indexes;
mod load;
pub(crate) mod measuring;
pub(crate) mod names;
mod order_error;
pub(crate) mod presence;
mod processes;
pub(crate) mod projections;
pub(crate) mod protocol;
pub(crate) mod pubsub;
pub(crate) mod route;
pub(crate) mod skew;
pub(crate) mod streams;
pub(crate) mod tables;
pub(crate) mod tls;
pub(crate) mod waits;
pub(crate) mod write;
