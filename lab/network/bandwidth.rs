//! Bandwidth: each node has one interface, which sends and receives at a limited rate.
//!
//! All lanes and peers share it, first come, first served, and its queue has no limit. So a sender that floods a link delays
//! every other message of both nodes, as a switch with large buffers does.

use std::time::Duration;

use tokio::time::Instant;

use super::state::{ScheduledEvent, State};

/// The network interface of a node.
#[derive(Default)]
pub(super) struct Interface {
    /// Time at which its queue of outgoing bytes is empty.
    sends_until: Option<Instant>,
    /// The same for incoming bytes.
    receives_until: Option<Instant>,
    /// Number of bytes that other nodes have sent to it.
    pub(super) received_bytes: u64,
}

impl State {
    /// Queues bytes on the interfaces of both nodes. Returns the time at which the last one has passed both.
    pub(super) fn occupy(&mut self, from: usize, to: usize, len: usize) -> Instant {
        let now = Instant::now();
        self.nodes[to].interface.received_bytes += len as u64;
        let Some(bytes_per_second) = self.bytes_per_second else { return now };
        let duration = Duration::from_secs_f64(len as f64 / bytes_per_second as f64);
        let extend =
            |until: &mut Option<Instant>| *until.insert(until.map_or(now, |at| at.max(now)) + duration);
        let sent_at = extend(&mut self.nodes[from].interface.sends_until);
        sent_at.max(extend(&mut self.nodes[to].interface.receives_until))
    }
}

impl ScheduledEvent {
    /// Length of the message's body in bytes.
    pub(super) fn body_len(&self) -> usize {
        match self {
            Self::Control { body, .. }
            | Self::Request { body, .. }
            | Self::Reply { outcome: Ok(body), .. } => body.len(),
            _ => 0,
        }
    }
}
