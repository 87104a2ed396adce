//! The disk of a simulated node. It outlives the node's boots, can stall, and loses writes in a power cut.

mod files;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tumen_base::clock;
use tumen_base::opaque::Erased;
use tumen_base::watch;
use tumen_core::storage::WriteTimes;

use self::files::Files;
use super::memory::Memory;

/// A disk in memory. Cheap to clone; all clones are the same disk.
#[derive(Clone, Debug)]
pub struct SimulatedDisk {
    state: Arc<Erased<Mutex<State>>>,
    is_stalled: watch::Sender<bool>,
    /// Number of processes that were killed in the middle of an operation.
    interruptions: watch::Sender<u64>,
    /// The process through which this handle uses the disk. `None`: any.
    process: Option<u64>,
}

impl Default for SimulatedDisk {
    fn default() -> Self {
        Self {
            state: Arc::new(Mutex::new(State::default())),
            is_stalled: watch::Sender::default(),
            interruptions: watch::Sender::default(),
            process: None,
        }
    }
}

#[derive(Debug, Default)]
struct State {
    stores: BTreeMap<&'static str, Arc<Memory>>,
    files: Files,
    /// Number of processes that have exited.
    process: u64,
    machine_boot: u64,
    /// Number of operations on files until the process is killed.
    operations_left: Option<u64>,
    /// Number of durable writes, to stores or files, after which the process is killed.
    writes_left: Option<u64>,
    /// The work at whose start that count begins.
    interrupted_work: Option<Interruption>,
    /// Time that each durable write takes.
    delay: Duration,
    write_times: WriteTimes,
}

/// The disk fails this many operations after the work has begun.
#[derive(Clone, Copy, Debug)]
struct Interruption {
    work: TableWork,
    operations: u64,
}

/// A reason for which a table's files are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableWork {
    /// A table moves from its state snapshot into its first files.
    Migration,
    /// The write buffer of a table with files is saved.
    Checkpoint,
    /// Runs are merged.
    Merge,
    /// A part of a table that arrives from another node is saved.
    Copy,
}

/// An open file of a simulated disk.
#[derive(Clone, Debug)]
pub struct SimulatedFile {
    disk: SimulatedDisk,
    inode: u64,
}

impl SimulatedDisk {
    /// Returns a handle for the process that starts now. Its operations fail once that process has exited.
    #[must_use]
    pub fn for_process(&self) -> Self {
        Self { process: Some(self.state.lock().process), ..self.clone() }
    }

    /// Starts or stops a stall, during which no write reaches the disk.
    pub fn set_stalled(&self, is_stalled: bool) {
        self.state.lock().stores.values().for_each(|store| store.set_stalled(is_stalled));
        self.is_stalled.send_replace(is_stalled);
    }

    /// Sets the time that each further durable write takes.
    pub fn set_delay(&self, delay: Duration) {
        self.state.lock().delay = delay;
    }

    /// Returns whether the disk is stalled.
    pub fn is_stalled(&self) -> bool {
        *self.is_stalled.borrow()
    }

    /// Simulates a power failure, which kills the process that uses the disk and clears a stall. Of the writes without
    /// an fsync, a random part remains, and nothing after a stall.
    pub fn cut_power(&self) {
        let mut state = self.state.lock();
        state.end_process();
        state.machine_boot += 1;
        let was_stalled = self.is_stalled.send_replace(false);
        let share = if was_stalled { 0 } else { clock::random_u64() % 5 };
        state.files.cut_power(|| clock::random_u64() % 4 < share);
    }

    /// Kills the process that uses the disk. Files keep what was written.
    pub fn kill(&self) {
        self.state.lock().end_process();
    }

    /// Kills the process in the middle of a later operation on a file.
    pub fn kill_after(&self, operations: u64) {
        self.state.lock().operations_left = Some(operations);
    }

    /// Kills the process in the middle of an operation on a file, this many operations after the next start of `work`.
    /// Returns once that has happened.
    pub async fn interrupt(&self, work: TableWork, operations: u64) {
        let mut interruptions = self.interruptions.subscribe();
        let before = *interruptions.borrow();
        self.state.lock().interrupted_work = Some(Interruption { work, operations });
        drop(interruptions.wait_for(|count| *count > before).await);
    }

    /// Kills the process right after this many further durable writes, and returns once that has happened.
    pub fn kill_after_writes(&self, writes: u64) -> impl Future<Output = ()> + use<> {
        let mut interruptions = self.interruptions.subscribe();
        let before = *interruptions.borrow();
        self.state.lock().writes_left = Some(writes);
        async move { drop(interruptions.wait_for(|count| *count > before).await) }
    }

    /// Counts a durable write that has taken effect.
    pub(super) fn handle_durable_write(&self) {
        let mut state = self.state.lock();
        state.writes_left = state.writes_left.map(|left| left.saturating_sub(1));
        if state.writes_left == Some(0) {
            state.end_process();
            self.interruptions.send_modify(|count| *count += 1);
        }
    }

    pub(crate) fn handle_work(&self, work: TableWork) {
        let mut state = self.state.lock();
        if self.process.is_none_or(|process| process == state.process)
            && let Some(Interruption { operations, .. }) =
                state.interrupted_work.take_if(|awaited| awaited.work == work)
        {
            state.operations_left = Some(operations);
        }
    }

    /// Waits for the time that a durable write takes.
    pub(super) async fn delay(&self) {
        let delay = self.state.lock().delay;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }

    /// Records a durable write of a store.
    pub(super) fn record_write(&self) {
        let state = &mut *self.state.lock();
        state.write_times.record(state.delay);
    }

    pub(crate) fn write_time(&self) -> Duration {
        self.state.lock().write_times.usual()
    }

    /// Waits for the time of a write, and for the end of a stall.
    pub(crate) async fn working(&self) {
        self.delay().await;
        drop(self.is_stalled.subscribe().wait_for(|is_stalled| !is_stalled).await);
    }

    pub(super) fn machine_boot(&self) -> u64 {
        self.state.lock().machine_boot
    }

    /// Opens a store with the records that an earlier boot left under this name.
    pub(super) fn open_store(&self, name: &'static str) -> Arc<Memory> {
        let store = Arc::new(
            self.state.lock().stores.get(name).map(|previous| previous.reopen()).unwrap_or_default(),
        );
        self.replace_store(name, &store);
        store
    }

    pub(super) fn replace_store(&self, name: &'static str, store: &Arc<Memory>) {
        store.set_stalled(*self.is_stalled.borrow());
        self.state.lock().stores.insert(name, Arc::clone(store));
    }

    pub(super) fn create(&self, name: &str) -> io::Result<SimulatedFile> {
        self.with_files(|files| Ok(SimulatedFile { disk: self.clone(), inode: files.create(name) }))
    }

    pub(super) fn with_files<T>(&self, act: impl FnOnce(&mut Files) -> io::Result<T>) -> io::Result<T> {
        self.operate(|files, is_interrupted| if is_interrupted { Err(ended()) } else { act(files) })
    }

    /// Runs an operation. Its flag is true if the process is killed in the middle of it.
    fn operate<T>(&self, act: impl FnOnce(&mut Files, bool) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.state.lock();
        if self.process.is_some_and(|process| process != state.process) {
            return Err(ended());
        }
        let is_interrupted = state.operations_left == Some(0);
        state.operations_left = state.operations_left.and_then(|left| left.checked_sub(1));
        if is_interrupted {
            state.end_process();
            let count = *self.interruptions.borrow();
            self.interruptions.send_replace(count + 1);
        }
        act(&mut state.files, is_interrupted)
    }
}

impl State {
    fn end_process(&mut self) {
        self.process += 1;
        self.operations_left = None;
        self.writes_left = None;
        self.stores.values().for_each(|store| store.close());
    }
}

impl SimulatedFile {
    pub(super) fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.disk.operate(|files, is_interrupted| {
            let len =
                if is_interrupted { clock::random_u64() as usize % (bytes.len() + 1) } else { bytes.len() };
            files.inode(self.inode).write_at(&bytes[..len], at as usize);
            if is_interrupted { Err(ended()) } else { Ok(()) }
        })
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.disk.with_files(|files| {
            files.inode(self.inode).sync();
            Ok(())
        })?;
        self.disk.handle_durable_write();
        Ok(())
    }
}

fn ended() -> io::Error {
    io::Error::other("the simulated process has ended")
}
