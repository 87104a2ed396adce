//! Counts the handlers that do CPU-bound work after an `.await` while the threads are saturated. New calls are shed
//! based on how long those handlers wait.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::ids::MessageId;
use tumen_core::overload::HandlerProgress;

use super::{RunQueueId, Threads};

/// A handler that counts as [begun](tumen_core::overload::Begun) until it is dropped.
pub(crate) struct Handler {
    threads: Arc<Threads>,
    /// The run queue of the handler's later steps.
    line: RunQueueId,
    progress: HandlerProgress,
}

impl Threads {
    /// Returns whether a call with this much time left is shed, because of the waits that would follow its first step.
    pub(crate) fn rejects_beginning(&self, line: RunQueueId, within: Duration) -> bool {
        let line = line.later();
        self.is_long(line)
            && self.begun.lock().get_mut(&line.0).is_some_and(|begun| begun.rejects(self.now(), within))
    }

    /// Returns whether a handler of this method may be late only because its later steps have waited.
    pub(crate) fn explain_delay(&self, method: MessageId, late_by: Duration) -> bool {
        let line = RunQueueId::of(method, true);
        !late_by.is_zero()
            && self.begun.lock().get(&line.0).is_some_and(|begun| begun.longest_wait(self.now()) >= late_by)
    }

    /// Starts counting the handler of a step in this run queue. Returns `None` if the method's later steps never wait.
    pub(crate) fn count_handler(
        self: &Arc<Self>,
        line: RunQueueId,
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
    /// Records that a later step is waiting.
    pub(crate) fn wait(&mut self) {
        if let Some(begun) = self.threads.begun.lock().get_mut(&self.line.0) {
            begun.wait(self.threads.now(), &mut self.progress);
        }
    }

    /// Records the duration of a step in this run queue.
    pub(crate) fn record(&mut self, line: RunQueueId, took: Duration) {
        if line.0 != self.line.0 {
            return;
        }
        let mut methods = self.threads.begun.lock();
        let Some(begun) = methods.get_mut(&line.0) else { return };
        begun.step(self.threads.now(), &mut self.progress, took);

        // Handlers that began together take their short steps together. That must not lower the run queue's cost below
        // the threshold for long steps.
        let micros = u32::try_from(begun.work_of_step().as_micros()).unwrap_or(u32::MAX);
        self.threads.costs[line.0].fetch_max(micros, Ordering::Relaxed);
    }
}

impl Drop for Handler {
    fn drop(&mut self) {
        if let Some(begun) = self.threads.begun.lock().get_mut(&self.line.0) {
            begun.end(self.threads.now(), &self.progress);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waits_explain_a_delay_until_the_threads_have_caught_up() {
        let second = Duration::from_secs(1);
        let method = MessageId(7);
        let line = RunQueueId::of(method, true);
        let threads = Arc::new(Threads::new());
        threads.are_full.store(true, Ordering::Relaxed);
        threads.record(line, second);

        let mut handlers = [(); 2].map(|()| threads.count_handler(line, None).unwrap());
        for handler in &mut handlers {
            handler.wait();
        }
        tokio::time::advance(2 * second).await;
        handlers[0].record(line, Duration::ZERO);

        assert!(threads.explain_delay(method, second));
        assert!(!threads.explain_delay(method, 3 * second), "it has waited for something else too");
        assert!(!threads.explain_delay(method, Duration::ZERO), "a success");
        assert!(!threads.explain_delay(MessageId(8), second), "another method");

        drop(handlers);
        assert!(!threads.explain_delay(method, second));
    }

    #[test]
    fn a_run_of_short_steps_leaves_their_line_long() {
        let line = RunQueueId::of(MessageId(7), true);
        let threads = Arc::new(Threads::new());
        threads.are_full.store(true, Ordering::Relaxed);
        threads.record(line, Duration::from_millis(10));
        for _ in 0..10 {
            threads.count_handler(line, None).unwrap().record(line, Duration::from_millis(10));
        }

        let mut handler = threads.count_handler(line, None).unwrap();
        for _ in 0..100 {
            threads.record(line, Duration::ZERO);
            handler.record(line, Duration::ZERO);
        }
        assert!(threads.is_long(line));
    }
}
