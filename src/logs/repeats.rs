//! Reduces a persistent failure to two log lines: one when it begins, and one with the count when it is over.
//!
//! ```text
//! warning ─▶ written     repeats ─▶ counted … counted     10 s without a repeat ─▶ "… 291 more times in 31 s"
//! ```

use std::collections::HashMap;
use std::fmt::{self, Write};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;
use tumen_core::sorting::SharedSort;

use super::{LEVELS, stderr};

/// A failure is over after this time without a recurrence.
const ENDED_AFTER: Duration = Duration::from_secs(10);
/// Interval at which the count of a persistent failure is logged.
const REPORT_EVERY: Duration = Duration::from_secs(300);
/// Interval at which the filter looks for failures that are over.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Maximum number of tracked failures. Further ones are written each time.
const FAILURES_MAX: usize = 1_024;
/// Maximum number of different failures that are tracked per callsite. Further ones are counted as one failure, so that a
/// client that connects from a new port each time does not flood the log.
const PER_CALLSITE_MAX: usize = 5;
/// Maximum number of characters of the original line that the count line quotes.
const TEXT_LEN_MAX: usize = 300;

/// Log target of the count lines, which are never counted themselves.
const TARGET: &str = "tumen::repeated";

/// Crates whose log lines contain positions and times, so that no two lines are equal. Each of their callsites counts as one
/// failure.
const COUNTED_BY_CALLSITE: [&str; 2] = ["openraft", "ractor"];

/// Layer that passes the first line of each failure and counts the repeats.
#[derive(Debug, Default)]
pub(super) struct RepeatFilter {
    tracked: Arc<TrackedFailures>,
}

/// The failures of the last seconds.
#[derive(Debug, Default)]
pub(super) struct TrackedFailures {
    failures: Mutex<HashMap<Key, RepeatedFailure>>,
}

/// A callsite and the hash of its message. `None` stands for all messages of the callsite.
type Key = (Identifier, Option<u64>);

/// A logged failure and the number of its repeats.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RepeatedFailure {
    level: Level,
    target: &'static str,
    text: String,
    /// Start of the current count.
    since: Instant,
    last: Instant,
    count: u64,
}

impl RepeatFilter {
    pub(super) fn tracked(&self) -> Arc<TrackedFailures> {
        Arc::clone(&self.tracked)
    }
}

impl<S: Subscriber> Layer<S> for RepeatFilter {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let level = *event.metadata().level();
        let target = event.metadata().target();
        if level > Level::WARN || target == TARGET || target == crate::timers::log::TARGET {
            return true;
        }
        let mut text = Text(String::new());
        event.record(&mut text);
        let hash = (!COUNTED_BY_CALLSITE.iter().any(|name| target.starts_with(name))).then(|| {
            let mut hash = DefaultHasher::new();
            text.0.hash(&mut hash);
            hash.finish()
        });
        let now = Instant::now();
        let key = (event.metadata().callsite(), hash);
        self.tracked
            .is_new(key, RepeatedFailure { level, target, text: text.0, since: now, last: now, count: 0 })
    }
}

impl TrackedFailures {
    /// Returns whether this line is the first of a failure. Repeats are counted.
    fn is_new(&self, mut key: Key, failure: RepeatedFailure) -> bool {
        let mut failures = self.failures.lock();
        let any_message = (key.0.clone(), None);
        if !failures.contains_key(&key)
            && (failures.contains_key(&any_message)
                || failures.keys().filter(|(callsite, _)| *callsite == key.0).count() >= PER_CALLSITE_MAX)
        {
            key = any_message;
        }
        if let Some(known) = failures.get_mut(&key) {
            known.last = failure.last;
            known.count += 1;
            return false;
        }
        if failures.len() < FAILURES_MAX {
            failures.insert(key, failure);
        }
        true
    }

    /// Returns the counts to log: those of failures that are over, and those of failures that have persisted for
    /// [`REPORT_EVERY`].
    fn take_due(&self, now: Instant) -> Vec<RepeatedFailure> {
        let mut due = Vec::new();
        self.failures.lock().retain(|_, failure| {
            let ended = now.duration_since(failure.last) >= ENDED_AFTER;
            if failure.count > 0 && (ended || now.duration_since(failure.since) >= REPORT_EVERY) {
                due.push(failure.clone());
                failure.since = now;
                failure.count = 0;
            }
            !ended
        });
        due.shared_sort_by_key(|failure| failure.since);
        due
    }

    /// Logs all counts.
    pub(super) fn finish(&self) {
        let mut counted: Vec<RepeatedFailure> =
            self.failures.lock().drain().map(|(_, failure)| failure).collect();
        counted.shared_sort_by_key(|failure| failure.since);
        counted.iter().filter(|failure| failure.count > 0).for_each(RepeatedFailure::log);
    }
}

impl RepeatedFailure {
    fn log(&self) {
        let Self { target: of, count, .. } = self;
        let seconds = self.last.duration_since(self.since).as_secs_f32().ceil();
        let text: String = self.text.chars().take(TEXT_LEN_MAX).collect();
        if self.level == Level::ERROR {
            tracing::error!(target: TARGET, of, count, "{count} more times in {seconds} s: {text}");
        } else {
            tracing::warn!(target: TARGET, of, count, "{count} more times in {seconds} s: {text}");
        }
    }
}

/// Logs the counts of repeated failures and of dropped lines, as long as the process runs.
pub(super) fn start_reporting() {
    let reporting = std::thread::Builder::new().name("tumen-log".into()).spawn(|| {
        loop {
            std::thread::sleep(CHECK_EVERY);
            let Some(levels) = LEVELS.get() else { return };
            levels.repeats.take_due(Instant::now()).iter().for_each(RepeatedFailure::log);
            let lost = stderr::take_dropped();
            if lost > 0 {
                tracing::warn!(count = lost, "log lines dropped, because stderr was not read");
            }
        }
    });
    if let Err(error) = reporting {
        tracing::warn!(%error, "log thread not started, repeated failures are logged without their count");
    }
}

/// The message and fields of an event as one text.
struct Text(String);

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let space = if self.0.is_empty() { "" } else { " " };
        // Writing to a `String` cannot fail.
        let _ = match field.name() {
            "message" => write!(self.0, "{space}{value:?}"),
            name => write!(self.0, "{space}{name}={value:?}"),
        };
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn a_failure_is_written_once_and_counted_until_it_ends() {
        let repeats = RepeatFilter::default();
        let tracked = repeats.tracked();
        let written = Arc::new(Mutex::new(Vec::new()));
        let lines = Lines(Arc::clone(&written));
        tracing::subscriber::with_default(tracing_subscriber::registry().with(repeats).with(lines), || {
            for attempt in 0..5 {
                for peer in ["a", "b"] {
                    tracing::warn!(peer, "it does not answer");
                    tracing::info!(peer, "no failure");
                    tracing::error!(target: "openraft::replication", attempt, peer, "unreachable");
                }
            }
            let texts: Vec<String> = std::mem::take(&mut written.lock());
            let count = |text: &str| texts.iter().filter(|line| line.contains(text)).count();
            assert_eq!((count("does not answer"), count("no failure"), count("unreachable")), (2, 10, 1));

            (0..100).for_each(|port| tracing::warn!(port, "refused"));
            let rejected = std::mem::take(&mut *written.lock()).len();
            assert_eq!(rejected, PER_CALLSITE_MAX + 1, "a flood from one place is one failure");

            let last = Instant::now();
            assert_eq!(tracked.take_due(last), [], "it may go on");
            let due = tracked.take_due(last + ENDED_AFTER);
            assert_eq!(due.iter().map(|failure| failure.count).sum::<u64>(), 4 + 4 + 9 + 94);
            due.iter().for_each(RepeatedFailure::log);
            let text = written.lock().join("\n");
            assert!(text.contains("9 more times in 1 s") && text.contains("unreachable"), "{text}");
            assert!(tracked.failures.lock().is_empty());
        });
    }

    /// Stores the written lines.
    struct Lines(Arc<Mutex<Vec<String>>>);

    impl<S: Subscriber> Layer<S> for Lines {
        fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
            let mut text = Text(String::new());
            event.record(&mut text);
            self.0.lock().push(text.0);
        }
    }
}
