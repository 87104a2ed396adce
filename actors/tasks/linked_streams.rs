//! The streamed replies of an instance. They are aborted as soon as the instance begins to stop, so no reader can delay
//! the stop.

use std::sync::Arc;

use super::{State, Stop, Tasks};

/// Beginning of the name of a task that serves one stream. The stream's id follows.
pub(crate) const STREAM_TASK: &str = "tumen.stream-";

/// A stream, as its owner sees it.
pub(crate) trait LinkedStream: Send + Sync {
    fn id(&self) -> u64;

    fn is_open(&self) -> bool;

    fn handle_owner_ended(self: Arc<Self>);

    fn handle_task_failed(self: Arc<Self>);
}

impl Tasks {
    /// Returns false once the owner has begun to stop, because a new stream would be aborted.
    pub fn accepts_streams(&self) -> bool {
        let state = self.0.state.lock();
        !state.is_closed && state.stop == Stop::NotBegun && !self.signal().is_stopping()
    }

    pub(crate) fn link_stream(&self, stream: Arc<dyn LinkedStream>) {
        let mut state = self.0.state.lock();
        if state.is_closed || self.signal().is_stopping() {
            return stream.handle_owner_ended();
        }

        let streams = &mut state.streams;
        if streams.len() == streams.capacity() {
            streams.retain(|stream| stream.is_open());
            // Reserve spare capacity, or else a list that stays nearly full would be searched on each call.
            streams.reserve(streams.len());
        }
        streams.push(stream);
    }

    /// Returns whether a task runs or a stream is open.
    pub fn is_in_use(&self) -> bool {
        let mut state = self.0.state.lock();
        while state.streams.pop_if(|stream| !stream.is_open()).is_some() {}
        !state.streams.is_empty() || !state.is_idle()
    }

    /// Returns whether another instance may run in the owner's place.
    pub(crate) fn is_replaced(&self) -> bool {
        self.0.state.lock().owner.as_ref().is_some_and(|owner| owner.supervised.is_replaced())
    }
}

/// Returns the id of the stream that a task with this name serves.
pub(super) fn stream_of_task(name: &str) -> Option<u64> {
    name.strip_prefix(STREAM_TASK)?.parse().ok()
}

impl State {
    /// Aborts a stream whose task has failed. The owner may hold the stream's sender, so no drop would close it.
    pub(super) fn abort_stream(&mut self, id: u64) {
        if let Some(at) = self.streams.iter().position(|stream| stream.id() == id) {
            self.streams.swap_remove(at).handle_task_failed();
        }
    }

    pub(super) fn abort_streams(&mut self) {
        for stream in self.streams.drain(..) {
            stream.handle_owner_ended();
        }
    }
}
