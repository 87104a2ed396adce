//! Counts the handlers that compute after an `.await` on full threads, so that their waits can refuse new calls.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::admission::{Begun, Progress};
use tumen_core::ids::MessageId;

use super::{Line, Threads};

/// A handler that counts as [`Begun`] until it is dropped.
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
        self.is_long(line)
            && self.begun.lock().get_mut(&line.0).is_some_and(|begun| begun.refuses(self.now(), within))
    }

    /// Returns whether a handler of this method may be late only because its later steps have waited.
    pub(crate) fn explain_delay(&self, method: MessageId, late_by: Duration) -> bool {
        let line = Line::of(method, true);
        !late_by.is_zero() && self.begun.lock().get(&line.0).map(Begun::longest_wait) >= Some(late_by)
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
        let progress = self.begun.lock().entry(line.0).or_default().begin(self.now(), within);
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
        begun.end(self.threads.now(), std::mem::take(&mut self.progress));
        if begun.is_empty() {
            methods.remove(&self.line.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waits_explain_a_delay_until_the_threads_have_caught_up() {
        let second = Duration::from_secs(1);
        let method = MessageId(7);
        let line = Line::of(method, true);
        let threads = Arc::new(Threads::new());
        threads.are_full.store(true, Ordering::Relaxed);
        threads.record(line, second);

        let mut handlers = [(); 2].map(|()| threads.count_handler(line, None).unwrap());
        for handler in &mut handlers {
            handler.record(Poll::Pending);
        }
        tokio::time::advance(2 * second).await;
        handlers[0].record(Poll::Ready(true));

        assert!(threads.explain_delay(method, second));
        assert!(!threads.explain_delay(method, 3 * second), "it has waited for something else too");
        assert!(!threads.explain_delay(method, Duration::ZERO), "a success");
        assert!(!threads.explain_delay(MessageId(8), second), "another method");

        drop(handlers);
        assert!(!threads.explain_delay(method, second));
        assert!(threads.begun.lock().is_empty());
    }
}
