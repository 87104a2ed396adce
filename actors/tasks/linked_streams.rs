//! The streamed replies of an instance. They are cut as soon as it begins to stop, so no reader delays that.

use std::sync::Arc;

use super::{State, Tasks};

/// A stream, as its owner sees it.
pub(crate) trait LinkedStream: Send + Sync {
    fn is_open(&self) -> bool;

    fn handle_owner_ended(self: Arc<Self>);
}

impl Tasks {
    pub(crate) fn link_stream(&self, stream: Arc<dyn LinkedStream>) {
        let mut state = self.0.state.lock();
        if state.is_closed || self.signal().is_stopping() {
            return stream.handle_owner_ended();
        }

        let streams = &mut state.streams;
        if streams.len() == streams.capacity() {
            streams.retain(|stream| stream.is_open());
            // Otherwise a list that stays nearly full is searched at each call.
            streams.reserve(streams.len());
        }
        streams.push(stream);
    }

    /// Returns whether a task runs or a stream is open.
    pub(crate) fn is_in_use(&self) -> bool {
        let mut state = self.0.state.lock();
        while state.streams.pop_if(|stream| !stream.is_open()).is_some() {}
        !state.streams.is_empty() || !state.is_idle()
    }

    /// Returns whether another instance may run in the owner's place.
    pub(crate) fn is_replaced(&self) -> bool {
        self.0.state.lock().owner.as_ref().is_some_and(|owner| owner.watched.is_replaced())
    }
}

impl State {
    pub(super) fn cut_streams(&mut self) {
        for stream in self.streams.drain(..) {
            stream.handle_owner_ended();
        }
    }
}
