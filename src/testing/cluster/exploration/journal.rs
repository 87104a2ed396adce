//! The record of one seed: its last faults and lines of the log, each with virtual time and node, and its first failure.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::{Arc, Once};
use std::time::Duration;
use std::{fmt, io, panic};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::Dispatch;
use tracing::subscriber::NoSubscriber;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::util::SubscriberInitExt;
use tumen_actors::{maintenance_timer, task};

/// Each sort of line has a list of its own, so that a series of freezes doesn't displace the fault that did the damage.
const NODE_FAULTS_KEPT: usize = 20;
const FAULTS_KEPT: usize = 60;
const LOG_LINES_KEPT: usize = 15;
/// The log's filter without `RUST_LOG`. What each start and each fault causes would displace the application's lines.
const FILTER: &str = "info,tumen=warn,tumen::builder=error,tumen::node::assembly=error,\
                      tumen_actors::cluster::health_monitor=off,openraft=off,ractor=off";
/// Interval at which the journal notes that time passes, if nothing else happens.
const TICK_EVERY: Duration = Duration::from_millis(100);

thread_local! {
    /// The journal that receives this thread's panics.
    static WATCHING: RefCell<Option<Arc<Journal>>> = const { RefCell::new(None) };
}

#[derive(Default)]
pub(in crate::testing::cluster) struct Journal {
    state: Mutex<State>,
    failed: Notify,
}

#[derive(Default)]
struct State {
    /// Describes the cluster.
    title: String,
    begun_at: Option<Instant>,
    /// The virtual time that was last seen, for another thread.
    time: Duration,
    /// Each line has its number, which orders the lists.
    node_faults: VecDeque<(u64, String)>,
    faults: VecDeque<(u64, String)>,
    log: VecDeque<(u64, String)>,
    line_count: u64,
    prints_each_line: bool,
    allows_panics: bool,
    last_panic: Option<String>,
    failure: Option<String>,
    is_closed: bool,
}

impl Journal {
    /// Receives the panics of this thread from now on, and its log until the result is dropped.
    pub(super) fn watch_thread(self: &Arc<Self>, allows_panics: bool) -> impl Sized + use<> {
        install_panic_hook();
        self.watch_panics();

        let chosen = std::env::var("RUST_LOG").ok();
        self.state.lock().prints_each_line = chosen.is_some();
        self.state.lock().allows_panics = allows_panics;

        // While there is only one subscriber, tracing lets a thread without it turn a line off for all threads.
        let second = Dispatch::new(NoSubscriber::new());
        let filter = EnvFilter::new(chosen.as_deref().unwrap_or(FILTER));
        let lines = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).without_time();
        (second, lines.with_writer(Arc::clone(self)).set_default())
    }

    /// Receives the panics of this thread from now on.
    pub(super) fn watch_panics(self: &Arc<Self>) {
        WATCHING.set(Some(Arc::clone(self)));
    }

    /// Starts its clock, inside the seed's runtime.
    pub(super) fn begin(self: &Arc<Self>) {
        self.state.lock().begun_at = Some(Instant::now());
        let journal = Arc::clone(self);
        task::spawn(async move {
            loop {
                maintenance_timer::sleep(TICK_EVERY).await;
                journal.note_time();
            }
        });
    }

    pub(super) fn set_title(&self, title: String) {
        self.state.lock().title = title;
    }

    pub(super) fn note_time(&self) {
        let mut state = self.state.lock();
        state.time = state.begun_at.map(|at| at.elapsed()).unwrap_or_default();
    }

    pub(super) fn time(&self) -> Duration {
        self.state.lock().time
    }

    /// Adds a fault of a whole node, or a step of the test.
    pub(in crate::testing::cluster) fn add_node_fault(&self, node: &str, fault: fmt::Arguments<'_>) {
        self.add(node, fault, |state| &mut state.node_faults, NODE_FAULTS_KEPT);
    }

    /// Adds a fault that hits a single piece of work.
    pub(super) fn add_fault(&self, node: &str, fault: fmt::Arguments<'_>) {
        self.add(node, fault, |state| &mut state.faults, FAULTS_KEPT);
    }

    /// The first failure counts. Later lines are its consequences, so they are not kept.
    pub(super) fn fail(&self, reason: String) {
        let mut state = self.state.lock();
        if !state.is_closed {
            state.is_closed = true;
            state.failure = Some(reason);
            self.failed.notify_one();
        }
    }

    /// A panic has aborted the test itself.
    pub(super) fn fail_with_last_panic(&self) {
        let panic = self.state.lock().last_panic.take();
        self.fail(panic.unwrap_or_else(|| "the test has panicked".to_owned()));
    }

    pub(super) async fn wait_for_failure(&self) {
        self.failed.notified().await;
    }

    /// Returns the outcome. What happens while the runtime shuts down doesn't count.
    pub(super) fn close(&self) -> Result<(), String> {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.failure.take().map_or(Ok(()), Err)
    }

    /// An injected panic never unwinds, so each one that arrives here is the application's, the test's or tumen's.
    fn handle_panic(&self, panic: &panic::PanicHookInfo<'_>) {
        self.note_time();
        let node = task::node().map(|node| format!(" on {node}")).unwrap_or_default();
        let text = format!("after {:.3} s, code{node} {panic}", self.time().as_secs_f64());

        self.state.lock().last_panic = Some(text.clone());
        if !self.state.lock().allows_panics {
            self.fail(text);
        }
    }

    fn add(
        &self,
        node: &str,
        text: fmt::Arguments<'_>,
        list: fn(&mut State) -> &mut VecDeque<(u64, String)>,
        kept: usize,
    ) {
        self.note_time();
        let line = format!("{:9.3} s  {node:8} {text}", self.time().as_secs_f64());

        let mut state = self.state.lock();
        if state.is_closed {
            return;
        }
        if state.prints_each_line {
            eprintln!("{line}");
        }

        state.line_count += 1;
        let number = state.line_count;
        let list = list(&mut state);
        list.push_back((number, line));
        if list.len() > kept {
            list.pop_front();
        }
    }
}

/// The subscriber writes each line in one call.
impl io::Write for &Journal {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let node = task::node();
        let text = String::from_utf8_lossy(line);
        let node = node.as_deref().unwrap_or_default();
        self.add(node, format_args!("{}", text.trim()), |state| &mut state.log, LOG_LINES_KEPT);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Display for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state.lock();
        let mut lines: Vec<_> = state.node_faults.iter().chain(&state.faults).chain(&state.log).collect();
        lines.sort();

        writeln!(f, "{}\nThe last faults and lines of the log:", state.title)?;
        let omitted = state.line_count - lines.len() as u64;
        if omitted > 0 {
            writeln!(
                f,
                "({omitted} lines are left out, also between those below; RUST_LOG=info prints all)"
            )?;
        }
        lines.iter().try_for_each(|(_, line)| writeln!(f, "{line}"))
    }
}

/// Only a hook sees the panics that the runtime or tokio catches.
fn install_panic_hook() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if let Ok(Some(journal)) = WATCHING.try_with(|journal| journal.borrow().clone()) {
                journal.handle_panic(panic);
            }
            previous(panic);
        }));
    });
}
