//! Pauses the application on this node while a restore is unfinished. Also pauses background work, such as effects and
//! timers, while an operator has paused it. A check only reads one flag.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tumen_core::cluster::backup::restore::{Clear, Note, Restore, Stage};
use tumen_core::cluster::configuration::Configuration;
use tumen_core::ids::{ConfigVersion, Epoch};

use crate::watch;

/// The unfinished restore in this node's configuration. Cheap to clone; all clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct RestorePause {
    shared: Arc<PauseState>,
}

#[derive(Debug, Default)]
struct PauseState {
    blocks_calls: AtomicBool,
    blocks_timers: AtomicBool,
    /// The configuration version that has paused the effects, or zero.
    effects_hold: AtomicU64,
    number_floor: AtomicU64,
    holds_work: AtomicBool,
    are_projections_released: AtomicBool,
    /// True if the node's cluster may have been bootstrapped in a paused state, awaiting a restore.
    awaits_restore: AtomicBool,
    restore: watch::Sender<Option<Restore>>,
    /// What the last restore has not written.
    missing: Mutex<Option<String>>,
    /// Published last, so that the other fields are at least as new.
    version: watch::Sender<ConfigVersion>,
}

impl RestorePause {
    /// Makes the node pause whenever it doesn't have its cluster's configuration, which records whether the awaited
    /// restore has happened.
    pub(crate) fn await_restore(&self) {
        self.shared.awaits_restore.store(true, Ordering::SeqCst);
        self.handle_configuration(&Configuration::default(), false);
    }

    /// Applies a new configuration. Unless `is_known` is true, the configuration is only a placeholder.
    pub(crate) fn handle_configuration(&self, configuration: &Configuration, is_known: bool) {
        let hold = Note::EffectsHeld.of(configuration).map_or(0, |entry| entry.version.0);
        self.shared.effects_hold.store(hold, Ordering::SeqCst);
        let floor = Note::NumberFloor.of(configuration).map_or(0, |entry| entry.version.0);
        self.shared.number_floor.store(floor, Ordering::SeqCst);
        // A node that has just started must not begin work that is paused on the other nodes.
        self.shared
            .holds_work
            .store(!is_known || Note::WorkHeld.of(configuration).is_some(), Ordering::SeqCst);
        let is_released = Note::ProjectionsReleased.of(configuration).is_some();
        self.shared.are_projections_released.store(is_released, Ordering::SeqCst);
        *self.shared.missing.lock() = Note::Missing.text_in(configuration).map(str::to_owned);

        let may_await = !is_known && self.shared.awaits_restore.load(Ordering::SeqCst);
        let restore = Restore::of(configuration).or_else(|| may_await.then(Restore::awaited));
        self.shared.blocks_timers.store(restore.is_some(), Ordering::SeqCst);
        let blocks_calls = restore.as_ref().is_some_and(|restore| restore.stage == Stage::Data);
        self.shared.blocks_calls.store(blocks_calls, Ordering::SeqCst);
        self.shared.restore.send_if_modified(|known| std::mem::replace(known, restore) != *known);
        self.shared.version.send_replace(configuration.version());
    }

    /// Returns whether handlers and hooks must not run, and children must not start.
    #[inline]
    pub fn blocks_calls(&self) -> bool {
        self.shared.blocks_calls.load(Ordering::SeqCst)
    }

    /// Returns whether timers and reminders must wait. They do until the restore has finished.
    #[inline]
    pub fn blocks_timers(&self) -> bool {
        self.shared.blocks_timers.load(Ordering::SeqCst)
    }

    /// Returns the version of the configuration since which no effect may begin.
    pub fn effects_hold(&self) -> Option<ConfigVersion> {
        let version = self.shared.effects_hold.load(Ordering::SeqCst);
        (version > 0).then_some(ConfigVersion(version))
    }

    /// Returns the [floor of numbers](tumen_core::cluster::configuration::FLOOR_KEY). Zero in most clusters.
    #[inline]
    pub fn number_floor(&self) -> u64 {
        self.shared.number_floor.load(Ordering::SeqCst)
    }

    /// Returns an epoch as the application sees it in a position.
    #[inline]
    pub fn above_floor(&self, epoch: Epoch) -> Epoch {
        Epoch(epoch.0 + self.number_floor())
    }

    /// Returns whether no attempt of an effect, or of a projection, may begin.
    pub fn holds_effect(&self, is_projection: bool) -> bool {
        let is_released = is_projection && self.shared.are_projections_released.load(Ordering::SeqCst);
        self.effects_hold().is_some() && !is_released
    }

    /// Returns whether no schedule, timer or task may begin.
    #[inline]
    pub fn holds_work(&self) -> bool {
        self.shared.holds_work.load(Ordering::SeqCst)
    }

    /// Waits until schedules, timers and tasks may begin.
    pub(crate) async fn wait_for_work(&self) {
        drop(self.shared.version.subscribe().wait_for(|_| !self.holds_work()).await);
    }

    /// Returns what an abandoned restore has not written, until an operator accepts that.
    pub fn abandoned(&self) -> Option<String> {
        if self.blocks_timers() { None } else { self.shared.missing.lock().clone() }
    }

    /// Returns whether the restore with this id is writing its records.
    pub(crate) fn is_writing(&self, id: ConfigVersion) -> bool {
        self.restore().is_some_and(|restore| restore.stage == Stage::Data && restore.id == id)
    }

    /// Returns the restore, if there is one.
    pub fn restore(&self) -> Option<Restore> {
        self.shared.restore.borrow().clone()
    }

    /// Returns whether an encoded [`Clear`] belongs to the restore that is writing its records.
    #[cold]
    pub(crate) fn allows_clear(&self, request: &[u8]) -> bool {
        Clear::decode(request).is_some_and(|clear| self.is_writing(clear.restore))
    }

    /// Subscribes to the restore.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Restore>> {
        self.shared.restore.subscribe()
    }

    /// Version of the node's configuration. Read it before the flags.
    pub fn version(&self) -> ConfigVersion {
        *self.shared.version.borrow()
    }

    /// Returns whether the node has this version of the configuration. Check it before the flags.
    pub(crate) fn has_version(&self, version: ConfigVersion) -> bool {
        version == ConfigVersion::ZERO || *self.shared.version.borrow() >= version
    }

    /// Waits until the node has this version of the configuration.
    pub(crate) async fn wait_for_version(&self, version: ConfigVersion) {
        // The sender lives as long as `self`.
        drop(self.shared.version.subscribe().wait_for(|known| *known >= version).await);
    }

    /// Waits until calls may run.
    pub(crate) async fn wait_for_calls(&self) {
        drop(self.subscribe().wait_for(|_| !self.blocks_calls()).await);
    }
}
