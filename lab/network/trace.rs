//! The trace of a run: each message that arrives, with its time. Two runs with the same hash have the same trace.

use tumen_core::wire::stable_hash;

use super::state::{ScheduledEvent, State};

impl State {
    /// Adds an event to the trace, if it is a message.
    pub(super) fn trace_arrival(&mut self, event: &ScheduledEvent) {
        let (link, end, kind, body) = match event {
            ScheduledEvent::Control { link, end, body, .. } => (link, end, "control", &body[..]),
            ScheduledEvent::Request { link, end, body, .. } => (link, end, "request", &body[..]),
            ScheduledEvent::Reply { link, end, outcome, .. } => {
                (link, end, "reply", outcome.as_deref().unwrap_or_default())
            }
            _ => return,
        };
        let ends = &self.links[link].ends;
        self.trace(ends[1 - end].node, ends[*end].node, kind, body.len(), stable_hash(body));
    }

    /// Adds a chunk of a bulk transfer. Only its length counts, because a state lists its rows in any order.
    pub(super) fn trace_chunk(&mut self, from: usize, to: usize, len: usize) {
        self.trace(from, to, "chunk", len, 0);
    }

    fn trace(&mut self, from: usize, to: usize, kind: &str, len: usize, body: u64) {
        let at = self.origin.elapsed();
        let sender = &self.nodes[from].local.node;
        let receiver = &self.nodes[to].local.node;
        tracing::trace!(target: "tumen::testing", ?at, from = %sender, to = %receiver, kind, len, body, "message arrived");
        let words = [self.trace_hash, at.as_nanos() as u64, from as u64, to as u64, len as u64, body];
        self.trace_hash = stable_hash(words.map(u64::to_le_bytes).as_flattened());
    }
}
