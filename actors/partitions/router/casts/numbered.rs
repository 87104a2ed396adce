//! Sends a run of casts so that a broken connection loses nothing: the sender repeats the run's number to the same
//! process, which [executes each number once](crate::partitions::router::received_runs).
//!
//! If that process dies, nobody knows how much of the run it has executed. So only methods that change nothing but their
//! worker's state travel this way, and runs begin short.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tumen_core::ids::{Boot, NodeBoot};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::request::{CallError, Header, Reply};

use super::run::RUN_LEN_MAX;
use super::{LineId, LineSender, RESPONSE_WITHIN};
use crate::calls::delivery::{self, AttemptOutcome};
use crate::partitions::router::call_error_of;
use crate::partitions::router::received_runs::{NUMBERED_RUN, RunId};
use crate::transport::{Deadline, LaneError, Service};

/// After this time without a report, the receiver may have died, so the next run has one cast.
const IDLE_FROM: Duration = Duration::from_millis(100);
/// Time for which a sender asks an unreachable process for its report.
const ASK_FOR: Duration = Duration::from_secs(60);
/// The same once another primary serves. Later casts and calls wait meanwhile.
const ASK_PREVIOUS_PRIMARY_FOR: Duration = Duration::from_secs(2);
const ASK_EVERY: Duration = Duration::from_millis(20);

/// What outlasts a queue, which exists only while it has casts.
#[derive(Default)]
pub(super) struct NumberedRuns {
    last_number: AtomicU64,
    windows: Mutex<BTreeMap<LineId, Window>>,
}

/// The length that a worker's reports have earned.
struct Window {
    receiver: Boot,
    len: usize,
    reported_at: Instant,
}

impl NumberedRuns {
    /// Returns the most casts that the next run may have. It starts at 1 again unless [`Self::widen`] follows.
    pub(super) fn take_window(&self, id: LineId, receiver: Boot) -> usize {
        let window = self.windows.lock().remove(&id);
        window
            .filter(|it| it.receiver == receiver && it.reported_at.elapsed() < IDLE_FROM)
            .map_or(1, |it| it.len)
    }

    /// A run that was sent with this window has succeeded.
    pub(super) fn widen(&self, id: LineId, receiver: Boot, window: usize) {
        let window = Window { receiver, len: RUN_LEN_MAX.min(2 * window), reported_at: Instant::now() };
        self.windows.lock().insert(id, window);
    }
}

impl LineSender<'_> {
    /// Sends packed casts to one process, until it responds or they have certainly not arrived. `None`: that process
    /// may have executed any of them, and can't be asked any more.
    pub(super) async fn send_numbered(&self, fence: Fence, to: &NodeBoot, packed: &[u8]) -> Option<Reply> {
        let number = self.casts.numbered.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        let run = RunId {
            sender: self.router.shared.me.boot,
            receiver: to.boot,
            kind: self.id.kind? as u32,
            number,
        };
        let encode = |buffer: &mut BytesMut| {
            Header { fence, message: NUMBERED_RUN, identity: None }.encode(buffer);
            run.encode(buffer);
            buffer.extend_from_slice(packed);
        };

        // Set once the run may have arrived.
        let mut ask_until = None;
        loop {
            let deadline = Deadline::after(RESPONSE_WITHIN);
            let response = self
                .router
                .shared
                .transport
                .send_request(&to.node, Service::Partition, deadline, encode)
                .await;
            match response.unwrap_or(Err(LaneError::Lost { maybe_delivered: true })).map(delivery::decode) {
                // Another boot of the node has responded.
                Ok(AttemptOutcome::SessionExpired) => {
                    return ask_until.is_none().then_some(Err(CallError::NotReady));
                }
                Ok(outcome) => return Some(outcome.into_reply()),
                Err(error) if ask_until.is_none() && !error.maybe_delivered() => {
                    return Some(Err(call_error_of(&error)));
                }
                Err(_) => {}
            }

            let until = ask_until.get_or_insert_with(|| Instant::now() + ASK_FOR);
            sleep(ASK_EVERY).await;
            *until = (*until).min(Instant::now() + self.time_to_ask(to));
            if Instant::now() >= *until {
                return None;
            }
        }
    }

    fn time_to_ask(&self, receiver: &NodeBoot) -> Duration {
        let table = self.router.routing_table();
        if !table.serving_nodes().contains(receiver) {
            return Duration::ZERO;
        }
        let is_replaced = table.primary_of(self.id.partition).is_ok_and(|route| route.primary != receiver);
        if is_replaced { ASK_PREVIOUS_PRIMARY_FOR } else { ASK_FOR }
    }
}
