//! Streamed replies. An ordinary call opens a stream, and its reply is a [`Ticket`] with which one reader claims the items.
//!
//! ```text
//!  Sender ─▶ Pipe ─────────────────────────────────────────────▶ Reader on the same node
//!             └─▶ link ── Chunk, one for each credit ──▶ Pipe ─▶ Reader on another node
//!                     ◀── Read: claim, credit and heartbeat ─┘
//! ```
//!
//! So the reply's own checks decide whether a stream opens, and no item passes a mailbox. The lock order is tasks, pipe, node.

mod ends;
mod link;
mod pipe;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tumen_core::partitions::request::CallError;
use tumen_core::sorting::SharedSort;
use tumen_core::{NodeBoot, SortedMap};

pub use self::ends::{Opening, Reader, Sender};
use self::pipe::{Peer, Pipe};
use crate::cluster::LeaseGuard;
use crate::transport::Transport;
use crate::{maintenance_timer, task};

/// Length of an encoded item, in bytes.
pub const ITEM_LEN_MAX: usize = 1 << 20;
/// Number of streams that a node sends or reads.
const STREAMS_MAX: usize = 16_384;
/// Once a node's buffers hold this many bytes, it aborts streams.
const BYTES_MAX: usize = 256 << 20;
/// Bytes that the windows of a node's streams share.
const SHARED_BYTES: usize = 64 << 20;
const WINDOW_MIN: usize = 1 << 10;
const WINDOW_MAX: usize = 64 << 10;

/// Interval of heartbeats. Silence is counted in ticks, so a node that was frozen doesn't blame its peers.
const TICK: Duration = Duration::from_secs(1);
/// A stream is aborted after this many ticks without a sign of its other end, or without a lease.
const SILENT_TICKS_MAX: u32 = 5;
/// The same limit while the other node still has a session. Sessions have their own threads, so that node is merely
/// busy.
const BUSY_TICKS_MAX: u32 = 30;

/// The reply to the call that opened a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    node: NodeBoot,
    /// Number of a pipe on that node.
    pipe: u64,
}

/// What follows the last item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// The sender has finished.
    Complete,
    /// The sender has terminated the stream with its own error.
    Failed(CallError),
    /// Items may be missing, for this reason.
    #[serde(rename = "Cut")]
    Aborted(String),
}

/// Why the runtime aborts a stream.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum StreamAborted {
    #[error("its actor has moved, restarted or stopped")]
    ActorEnded,
    #[error(
        "its sender was dropped without `finish()` or `fail()`, as when its task fails or is replaced, or a failed handler of its entity is rolled back"
    )]
    Dropped,
    #[error("its task has failed")]
    TaskFailed,
    #[error("its sender's node has no lease")]
    NoLease,
    #[error("the node at its other end does not answer")]
    Silent,
    #[error("its sender's node has closed it, or it had a reader already")]
    Unknown,
    #[error("its reader's node is stopping")]
    Stopping,
    #[error("4 MiB were unread, and only `send` in a task can wait for the reader")]
    Behind,
    #[error("a node's streams held 256 MiB, and its reader was among the slowest")]
    NoRoom,
    #[error("its reader's node has reached its limit of streams")]
    TooMany,
}

/// The metrics of a node's streams.
#[derive(Clone, Copy, Debug)]
pub struct Counts {
    /// Streams that the node sends or reads.
    pub open: u64,
    /// Size of their buffers.
    pub bytes: u64,
    /// Streams that the node has aborted since its start.
    pub aborted: u64,
    /// Streams that the node has rejected for lack of capacity.
    pub rejected: u64,
}

/// The streams of one node. Without any, it has no task.
pub struct Streams {
    transport: Transport,
    lease_guard: LeaseGuard,
    /// A stream's sender and reader may be used and dropped on any thread.
    runtime: Handle,
    state: Mutex<State>,
    /// The number of pipes, for use without the lock.
    open: AtomicUsize,
    bytes: AtomicUsize,
    aborted: AtomicU64,
    rejected: AtomicU64,
}

#[derive(Default)]
struct State {
    pipes: BTreeMap<u64, Arc<Pipe>>,
    last_id: u64,
    /// An entry exists while the task of its link runs.
    links: SortedMap<NodeBoot, link::Queue>,
    is_ticking: bool,
    is_stopping: bool,
}

impl Streams {
    /// Serves the streams of a node for as long as the result exists.
    pub fn start(transport: Transport, lease_guard: LeaseGuard) -> Arc<Self> {
        let streams = Arc::new(Self {
            transport,
            lease_guard,
            runtime: Handle::current(),
            state: Mutex::default(),
            open: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            aborted: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
        });
        link::serve(&streams);
        streams
    }

    /// Aborts the streams that this node reads, and all later ones. The streams that it sends stop with their actors.
    pub fn stop_reading(&self) {
        self.state.lock().is_stopping = true;
        for pipe in self.pipes().iter().filter(|pipe| pipe.is_read_here()) {
            pipe.abort(StreamAborted::Stopping);
        }
    }

    /// Returns whether the node has capacity for another stream. If not, a rejection is counted.
    pub fn admits(&self) -> bool {
        let has_capacity = self.open.load(Ordering::Relaxed) < STREAMS_MAX;
        self.rejected.fetch_add(u64::from(!has_capacity), Ordering::Relaxed);
        has_capacity
    }

    /// Returns the counts for the metrics.
    pub fn counts(&self) -> Counts {
        Counts {
            open: self.open.load(Ordering::Relaxed) as u64,
            bytes: self.bytes.load(Ordering::Relaxed) as u64,
            aborted: self.aborted.load(Ordering::Relaxed),
            rejected: self.rejected.load(Ordering::Relaxed),
        }
    }

    fn add(self: &Arc<Self>, peer: Peer) -> Option<Arc<Pipe>> {
        let mut state = self.state.lock();
        if !self.admits() {
            return None;
        }

        state.last_id += 1;
        let pipe = Arc::new(Pipe::new(Arc::clone(self), state.last_id, peer));
        state.pipes.insert(pipe.id, Arc::clone(&pipe));
        self.open.store(state.pipes.len(), Ordering::Relaxed);

        if !std::mem::replace(&mut state.is_ticking, true) {
            task::spawn_on(&self.runtime, Arc::clone(self).run_ticks());
        }
        Some(pipe)
    }

    fn remove(&self, id: u64) {
        let mut state = self.state.lock();
        state.pipes.remove(&id);
        self.open.store(state.pipes.len(), Ordering::Relaxed);
    }

    fn find(&self, id: u64) -> Option<Arc<Pipe>> {
        self.state.lock().pipes.get(&id).cloned()
    }

    fn pipes(&self) -> Vec<Arc<Pipe>> {
        self.state.lock().pipes.values().cloned().collect()
    }

    /// Bytes that a buffer accepts before its sender waits: an even share of those that are free.
    fn window(&self) -> usize {
        let free = SHARED_BYTES.saturating_sub(self.bytes.load(Ordering::Relaxed));
        (free / self.open.load(Ordering::Relaxed).max(1)).clamp(WINDOW_MIN, WINDOW_MAX)
    }

    /// Enforces the node's limit. Large items, and senders that can't wait, exceed their windows. If all streams then
    /// waited for capacity, stalled readers would block the others. So the stalled streams are aborted until a quarter
    /// of the limit is free.
    fn keep_limit(&self) {
        if self.bytes.load(Ordering::Relaxed) <= BYTES_MAX {
            return;
        }

        let mut pipes: Vec<_> = self.pipes().into_iter().filter_map(|it| Some((it.backlog()?, it))).collect();
        pipes.shared_sort_by_key(|(backlog, _)| Reverse(*backlog));
        for (_, pipe) in pipes {
            if self.bytes.load(Ordering::Relaxed) <= BYTES_MAX / 4 * 3 {
                return;
            }
            pipe.discard(StreamAborted::NoRoom);
        }
    }

    async fn run_ticks(self: Arc<Self>) {
        let mut without_lease = 0;
        loop {
            maintenance_timer::pause(TICK).await;
            without_lease = if self.lease_guard.is_open() { 0 } else { without_lease + 1 };
            let sessions = self.transport.sessions();
            for pipe in self.pipes() {
                pipe.handle_tick(without_lease >= SILENT_TICKS_MAX, &sessions);
            }

            let mut state = self.state.lock();
            if state.pipes.is_empty() {
                state.is_ticking = false;
                return;
            }
        }
    }
}
