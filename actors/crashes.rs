//! Protects a node from application code that [crashes the whole process](tumen_core::crashes). Work is recorded before
//! it is polled, so that the next start can identify the culprit. Work that is known to crash the process is rejected.
//!
//! Unless there was a recent unclean exit or there are findings, each function here only reads one flag.

mod attempts_file;
mod findings;

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::crashes::{Attempt, Caution, Finding, Presence, Suspension, Verdicts, Work};
use tumen_core::supervision::HandlerKind;
use tumen_core::{MonotonicTime, UnixMillis};

pub(crate) use self::attempts_file::AttemptsFile;
pub use self::attempts_file::build_id;
pub(crate) use self::findings::Findings;
use crate::clock::Clock;

/// Number of polls of calls that are recorded between two ticks. Recording a poll takes longer than a fast call.
const CALLS_PER_TICK: u32 = 512;

/// What one node knows about code that crashes the process. Cheap to clone; all clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Crashes {
    shared: Arc<CrashRecords>,
}

#[derive(Debug, Default)]
struct CrashRecords {
    /// True while there is a `caution`.
    is_noting: AtomicBool,
    /// True while there are `verdicts`.
    has_verdicts: AtomicBool,
    calls_left: AtomicU32,
    caution: Mutex<Option<Caution>>,
    findings: Mutex<Findings>,
    /// Follows from `findings`, and is replaced under their lock.
    verdicts: ArcSwap<Verdicts>,
    /// The file and the clock with which this node records its running handlers. Unset on a simulated node, and on a
    /// node that can't open such a file.
    process: OnceLock<Process>,
}

/// The file and the clock with which a real node records its attempts.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) file: AttemptsFile,
    pub(crate) clock: Clock,
    pub(crate) has_disk: bool,
    /// The work that was being polled when the previous process exited.
    pub(crate) found: Vec<Finding>,
}

/// Selects the polls that are recorded. All polls of a suspect are recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Noting {
    /// Record every poll, because the runtime retries this work forever.
    Always,
    /// Record a limited number of polls, because a caller is waiting, and retries only until its deadline.
    Sampled,
}

impl Crashes {
    /// Checks that this work may run.
    ///
    /// # Errors
    /// The work is known to crash the process.
    #[inline]
    pub fn check(&self, work: &Work<'_>) -> Result<(), Suspension> {
        if self.has_verdicts() { self.shared.verdicts.load().check(work) } else { Ok(()) }
    }

    /// Returns whether deferrable work must wait, because it is blocked, or is a suspect whose turn has not come yet.
    #[inline]
    pub fn must_wait(&self, work: &Work<'_>) -> bool {
        self.has_verdicts() && (self.check(work).is_err() || self.holds_suspect(work))
    }

    /// Polls the application's code. If the process crashes during the poll, the next start may attribute the crash to
    /// this work.
    #[inline]
    pub fn attribute<T>(&self, work: &Work<'_>, poll: impl FnOnce() -> Poll<T>) -> Poll<T> {
        if !self.is_alert() {
            return poll();
        }
        let is_message = matches!(work.activity, HandlerKind::Message(_));
        self.note(work, if is_message { Noting::Sampled } else { Noting::Always }, poll)
    }

    /// Checks and attributes code that doesn't wait.
    pub fn run<T>(&self, work: &Work<'_>, code: impl FnOnce() -> T) -> Result<T, Suspension> {
        self.check(work)?;
        match self.attribute(work, || Poll::Ready(code())) {
            Poll::Ready(output) => Ok(output),
            Poll::Pending => unreachable!("the poll above is always ready"),
        }
    }

    /// Returns whether any work may have to be recorded or rejected.
    #[inline]
    pub fn is_alert(&self) -> bool {
        self.shared.is_noting.load(Ordering::Relaxed) || self.has_verdicts()
    }

    /// Like [`Self::attribute`], for a node on which `is_alert` is true.
    #[cold]
    pub fn note<T>(&self, work: &Work<'_>, noting: Noting, poll: impl FnOnce() -> Poll<T>) -> Poll<T> {
        let is_suspect = self.has_verdicts() && self.shared.verdicts.load().suspects(work);
        let process = match self.process() {
            Some(process) if is_suspect || self.takes_note(noting) => Some(process),
            _ => None,
        };
        let began = is_suspect.then(Instant::now);
        let note = process.and_then(|process| process.file.record(Attempt { work, is_suspect }));
        let polled = poll();
        drop(note);
        if let Some(began) = began {
            self.update(|findings| findings.handle_polled(work, began, polled.is_ready()));
        }
        polled
    }

    /// Returns whether this work is a suspect whose turn has not come.
    pub fn holds_suspect(&self, work: &Work<'_>) -> bool {
        let turn = self.shared.verdicts.load().turn_of(work);
        turn.is_some_and(|turn| self.ask_caution(|caution, now| caution.holds_suspect(now, turn)))
    }

    /// See [`Caution::holds_interrupted`].
    pub fn holds_interrupted(&self, due: UnixMillis, led_since: MonotonicTime) -> bool {
        self.process().is_some_and(|process| !process.has_disk)
            && self.ask_caution(|caution, now| caution.holds_interrupted(now, due, led_since))
    }

    /// Forgets the findings about matching work: immediately on this node, and soon on the other nodes.
    pub fn forget(&self, is_meant: impl Fn(&Work<'_>) -> bool) {
        self.update(|findings| findings.forget(is_meant));
    }

    pub(crate) fn set_process(&self, process: Process) {
        self.shared.process.get_or_init(|| process);
    }

    pub(crate) fn process(&self) -> Option<&Process> {
        self.shared.process.get()
    }

    /// Called when this node's previous process, or a peer's process, has exited uncleanly.
    pub(crate) fn handle_unclean_end(&self) {
        let Some(Process { clock, .. }) = self.process() else { return };
        let mut caution = self.shared.caution.lock();
        *caution = Some(Caution::begin(clock.now(), clock.unix()));
        self.shared.calls_left.store(CALLS_PER_TICK, Ordering::Relaxed);
        self.shared.is_noting.store(true, Ordering::Relaxed);
    }

    /// Handles a timer tick. `presence` is called only while some work may be waiting on it.
    pub(crate) fn handle_tick(&self, now: MonotonicTime, presence: impl FnOnce() -> Presence) {
        let presence = self.ask_caution(Caution::is_waiting).then(presence);
        let mut caution = self.shared.caution.lock();
        caution.take_if(|caution| caution.is_over(now));
        if let Some((caution, presence)) = caution.as_mut().zip(presence) {
            caution.handle_cluster(now, presence);
        }
        self.shared.calls_left.store(CALLS_PER_TICK, Ordering::Relaxed);
        self.shared.is_noting.store(caution.is_some(), Ordering::Relaxed);
    }

    /// Reads or changes the findings, and keeps the verdicts up to date.
    pub(crate) fn update<R>(&self, change: impl FnOnce(&mut Findings) -> R) -> R {
        let mut findings = self.shared.findings.lock();
        let result = change(&mut findings);
        if let Some(verdicts) = findings.take_new_verdicts() {
            self.shared.has_verdicts.store(!verdicts.is_empty(), Ordering::Relaxed);
            self.shared.verdicts.store(verdicts);
        }
        result
    }

    pub(crate) fn verdicts(&self) -> Arc<Verdicts> {
        self.shared.verdicts.load_full()
    }

    #[inline]
    fn has_verdicts(&self) -> bool {
        self.shared.has_verdicts.load(Ordering::Relaxed)
    }

    fn takes_note(&self, noting: Noting) -> bool {
        let left = &self.shared.calls_left;
        // This decrement is not atomic. Threads that race here only record a few extra polls.
        let count =
            || left.load(Ordering::Relaxed).checked_sub(1).map(|it| left.store(it, Ordering::Relaxed));
        self.shared.is_noting.load(Ordering::Relaxed) && (noting == Noting::Always || count().is_some())
    }

    fn ask_caution(&self, ask: impl FnOnce(&Caution, MonotonicTime) -> bool) -> bool {
        let caution = *self.shared.caution.lock();
        caution.zip(self.process()).is_some_and(|(caution, process)| ask(&caution, process.clock.now()))
    }
}
