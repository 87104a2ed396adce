//! Pauses the application on this node while a restore is unfinished, and its effects while an operator holds them. A check
//! reads one flag.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tumen_core::cluster::configuration::Configuration;
use tumen_core::cluster::restore::{Clear, Restore, Stage};
use tumen_core::entities::effects::HOLD_KEY;
use tumen_core::ids::ConfigVersion;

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
    /// The version that has held the effects, or zero.
    effects_hold: AtomicU64,
    restore: watch::Sender<Option<Restore>>,
    /// Published last, so that the other fields are at least as new.
    version: watch::Sender<ConfigVersion>,
}

impl RestorePause {
    /// The node has another configuration.
    pub(crate) fn handle_configuration(&self, configuration: &Configuration) {
        let hold = configuration.get(HOLD_KEY).map_or(0, |entry| entry.version.0);
        self.shared.effects_hold.store(hold, Ordering::SeqCst);

        let restore = Restore::of(configuration);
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

    /// Returns whether timers and reminders must wait. This holds until the restore has ended.
    #[inline]
    pub fn blocks_timers(&self) -> bool {
        self.shared.blocks_timers.load(Ordering::SeqCst)
    }

    /// Returns the version of the configuration since which no effect may begin.
    pub fn effects_hold(&self) -> Option<ConfigVersion> {
        let version = self.shared.effects_hold.load(Ordering::SeqCst);
        (version > 0).then_some(ConfigVersion(version))
    }

    /// Returns the restore, if there is one.
    pub fn restore(&self) -> Option<Restore> {
        self.shared.restore.borrow().clone()
    }

    /// Returns whether an encoded [`Clear`] belongs to the restore that is writing its records.
    #[cold]
    pub(crate) fn allows_clear(&self, request: &[u8]) -> bool {
        let both = self.restore().zip(Clear::decode(request));
        both.is_some_and(|(restore, clear)| restore.stage == Stage::Data && restore.id == clear.restore)
    }

    /// Subscribes to the restore.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Restore>> {
        self.shared.restore.subscribe()
    }

    /// Version of the node's configuration. Read it before the flags.
    pub(crate) fn version(&self) -> ConfigVersion {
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
