//! Counts the handlers that compute after an `.await` on full threads, so that their waits can refuse new calls.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::admission::Progress;

use super::{Line, Threads};

/// A handler that counts as [begun](tumen_core::admission::Begun) until it is dropped.
pub(crate) struct Handler {
    threads: Arc<Threads>,
    /// That of its later steps.
    line: Line,
    progress: Progress,
}

impl Threads {
    /// Returns whether a call with this time is refused, because of the waits that would follow its first step.
    pub(crate) fn refuses_to_begin(&self, line: Line, within: Duration) -> bool {
        let line = line.later();
        self.is_long(line) && self.begun.lock().get_mut(&line.0).is_some_and(|begun| begun.refuses(within))
    }

    /// Counts the handler of a step in this line. `None`: the later steps of its method never wait.
    pub(crate) fn count_handler(
        self: &Arc<Self>,
        line: Line,
        deadline: Option<Instant>,
    ) -> Option<Box<Handler>> {
        let line = line.later();
        if !self.is_long(line) {
            return None;
        }

        let within = deadline.map(|deadline| deadline - Instant::now());
        let progress = self.begun.lock().entry(line.0).or_default().begin(within);
        Some(Box::new(Handler { threads: Arc::clone(self), line, progress }))
    }
}

impl Handler {
    /// A later step has asked for its `turn`.
    pub(crate) fn record(&mut self, turn: Poll<bool>) {
        let mut methods = self.threads.begun.lock();
        let Some(begun) = methods.get_mut(&self.line.0) else { return };
        match turn {
            Poll::Pending => begun.wait(self.threads.now(), &mut self.progress),
            Poll::Ready(_) => begun.step(self.threads.now(), &mut self.progress),
        }
    }
}

impl Drop for Handler {
    fn drop(&mut self) {
        let mut methods = self.threads.begun.lock();
        let Some(begun) = methods.get_mut(&self.line.0) else { return };
        begun.end(std::mem::take(&mut self.progress));
        if begun.is_empty() {
            methods.remove(&self.line.0);
        }
    }
}
