//! The changes that wait on this node for the arbiter's copy before they are acknowledged.
//!
//! ```text
//!  admit ─▶ the change is committed ─▶ wait ─▶ the node merges its table into the copy ─▶ acknowledged
//!                                      wait ─┘ one write serves all that wait
//! ```
//!
//! Other nodes wait on the leader, so that writes don't fail each other. Any node may write, though. A takeover relabels the copy,
//! which makes a late write fail. So a change is either in the copy that the successor adopts, or is never acknowledged.

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::names::arbiter::cluster_copy::CopyPoint;

/// A change that waits.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct Awaited {
    pub(crate) lineage: Lineage,
    pub(crate) point: CopyPoint,
    /// A deletion is stored even if the copy is too large, because nothing else can make room.
    pub(crate) is_deletion: bool,
}

#[derive(Default)]
pub(crate) struct CopyWaits {
    state: Mutex<State>,
    added: Notify,
    /// Notified when admitted bytes have been written, or have failed.
    released: Notify,
}

#[derive(Default)]
struct State {
    /// Each has a task that waits, so the limits for tasks and calls bound them.
    waiting: Vec<(Awaited, oneshot::Sender<Result<(), String>>)>,
    /// Why the last write has failed.
    failure: Option<String>,
    room: Room,
    /// Number of bytes that were admitted, and that `room` doesn't count yet.
    admitted_len: usize,
}

/// The number of bytes by which the copy may grow.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) enum Room {
    Exactly(usize),
    AtLeast(usize),
    /// The copy no longer fits into its store.
    Exceeded,
}

impl Default for Room {
    fn default() -> Self {
        Self::AtLeast(usize::MAX)
    }
}

/// Why a change was not admitted. Nothing changed.
pub(crate) enum NotAdmitted {
    Full,
    /// The changes before it were not written in time.
    Busy,
}

/// The room for one change, until it is dropped.
pub(crate) struct Admission<'a> {
    waits: &'a CopyWaits,
    len: usize,
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        self.waits.state.lock().admitted_len -= self.len;
        self.waits.released.notify_waiters();
    }
}

impl CopyWaits {
    /// Waits until the copy has a change. The error says why it doesn't.
    pub(crate) async fn wait(&self, awaited: Awaited, deadline: Instant) -> Result<(), String> {
        let (reply, outcome) = oneshot::channel();
        self.state.lock().waiting.push((awaited, reply));
        self.added.notify_one();
        if let Ok(Ok(outcome)) = timeout_at(deadline, outcome).await {
            return outcome;
        }
        Err(self.state.lock().failure.clone().unwrap_or_else(|| "it was not written in time".to_owned()))
    }

    /// Reserves room for this many bytes of data. How well they compress is known only after their write, so a change waits
    /// for the earlier ones if all together might not fit.
    pub(crate) async fn admit(
        &self,
        data_len: usize,
        deadline: Instant,
    ) -> Result<Admission<'_>, NotAdmitted> {
        // The copy is text, in which three bytes take four.
        let len = data_len * 4 / 3;
        loop {
            let released = self.released.notified();
            {
                let mut state = self.state.lock();
                let free_len = match state.room {
                    Room::Exactly(free_len) if len <= free_len => free_len,
                    Room::Exactly(_) | Room::Exceeded => return Err(NotAdmitted::Full),
                    Room::AtLeast(free_len) => free_len,
                };
                // Other nodes admit changes too.
                if state.admitted_len == 0 || state.admitted_len + len <= free_len / 4 {
                    state.admitted_len += len;
                    return Ok(Admission { waits: self, len });
                }
            }
            timeout_at(deadline, released).await.map_err(|_| NotAdmitted::Busy)?;
        }
    }

    pub(crate) fn room(&self) -> Room {
        self.state.lock().room
    }

    pub(crate) fn set_room(&self, room: Room) {
        self.state.lock().room = room;
    }

    /// Returns as soon as a change waits.
    pub(crate) async fn wait_for_any(&self) {
        loop {
            {
                let mut state = self.state.lock();
                state.waiting.retain(|(_, reply)| !reply.is_closed());
                if !state.waiting.is_empty() {
                    return;
                }
            }
            self.added.notified().await;
        }
    }

    /// Returns the changes of this generation that wait, sorted. Those of other generations fail.
    pub(crate) fn points_of(&self, lineage: Lineage) -> Vec<CopyPoint> {
        let replaced = || Err("the cluster was taken over in the meantime".to_owned());
        self.finish(|awaited| (awaited.lineage != lineage).then(replaced));
        let mut points: Vec<_> = self.state.lock().waiting.iter().map(|(awaited, _)| awaited.point).collect();
        points.sort_unstable();
        points
    }

    /// Returns whether such a change waits.
    pub(crate) fn has(&self, is_wanted: impl Fn(&Awaited) -> bool) -> bool {
        self.state.lock().waiting.iter().any(|(awaited, _)| is_wanted(awaited))
    }

    /// Ends the waits for which `outcome_of` has an outcome.
    pub(crate) fn finish(&self, outcome_of: impl Fn(&Awaited) -> Option<Result<(), String>>) {
        let mut state = self.state.lock();
        for (awaited, reply) in std::mem::take(&mut state.waiting) {
            match outcome_of(&awaited) {
                Some(outcome) => drop(reply.send(outcome)),
                None => state.waiting.push((awaited, reply)),
            }
        }
    }

    /// Notes the outcome of a write, for the waits that time out.
    pub(crate) fn set_failure(&self, failure: Option<String>) {
        self.state.lock().failure = failure;
    }
}
