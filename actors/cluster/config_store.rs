//! This node's replica of the cluster configuration. Reads never wait. The same update can arrive from several sources,
//! and the first to arrive is applied.
//!
//! ```text
//!  own Raft ────────┐
//!  topic `config` ──┼─▶ ConfigStore ─▶ get · list · watch · await a version
//!  pulled ──────────┘    the next change, or a newer configuration
//! ```

use std::cell::Cell;
use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use tumen_core::cluster::configuration::{
    Change, Configuration, ConfigurationEntry, Followed, Key, WatchEvent, Watcher,
};
use tumen_core::ids::{ClusterId, ConfigVersion};
use tumen_core::wire::stable_hash;

use crate::restore_pause::RestorePause;
use crate::watch;

/// This node's replica of the configuration. Cheap to clone; all clones share the same data.
#[derive(Clone, Default)]
pub struct ConfigStore {
    shared: Arc<CurrentConfig>,
}

#[derive(Default)]
struct CurrentConfig {
    view: ArcSwap<ConfigView>,
    /// The stamp of the newest view. Written after the view itself.
    stamp: AtomicU64,
    /// Cluster and version of the view, published after the view.
    newest: watch::Sender<(Option<ClusterId>, ConfigVersion)>,
    /// Held while the next view is created.
    update_lock: Mutex<()>,
    restore_pause: RestorePause,
}

/// The configuration at one moment.
#[derive(Clone, Default)]
pub struct ConfigView {
    /// Identifies the view within this process. All empty views are equal, and share the stamp zero.
    stamp: u64,
    /// The cluster of this configuration. `None`: this node has not received one yet.
    cluster: Option<ClusterId>,
    configuration: Arc<Configuration>,
    /// The users' entries by key, for reads.
    by_key: HashMap<Key, ConfigurationEntry, BuildHasherDefault<KeyHasher>>,
}

/// The next view's stamp.
static STAMPS: AtomicU64 = AtomicU64::new(1);

thread_local! {
    /// The view that this thread read last. Checking that it is still the newest takes one atomic load, whereas loading
    /// the newest view takes two atomic exchanges on shared memory. The thread keeps the view until its next read, or
    /// until the thread exits.
    static CACHED_VIEW: Cell<Option<Arc<ConfigView>>> = const { Cell::new(None) };
}

impl ConfigStore {
    /// Creates an empty store that passes each configuration to `restore_pause`, before any reader sees it.
    pub(crate) fn new(restore_pause: RestorePause) -> Self {
        restore_pause.handle_configuration(&Configuration::default(), false);
        Self { shared: Arc::new(CurrentConfig { restore_pause, ..CurrentConfig::default() }) }
    }

    /// Returns the entry under a key. Never waits.
    pub fn get(&self, key: &str) -> Option<ConfigurationEntry> {
        self.with_entry(key, |entry| entry.cloned())
    }

    /// Passes the entry under a key to `read`, without cloning it. Never waits.
    pub fn with_entry<R>(&self, key: &str, read: impl FnOnce(Option<&ConfigurationEntry>) -> R) -> R {
        // The cache is empty during a nested read and while the thread is exiting. The newest view is loaded then.
        let cached = CACHED_VIEW.try_with(Cell::take).unwrap_or_default();
        let newest = self.shared.stamp.load(Ordering::Acquire);
        let view =
            cached.filter(|cached| cached.stamp == newest).unwrap_or_else(|| self.shared.view.load_full());
        let result = read(view.by_key.get(key));
        // If the thread cannot keep the view, the next read loads it again.
        let _ = CACHED_VIEW.try_with(|cached| cached.set(Some(view)));
        result
    }

    /// Returns the whole configuration at this moment.
    pub fn view(&self) -> Guard<Arc<ConfigView>> {
        self.shared.view.load()
    }

    /// Returns the version of the last change that this node has. Zero before the first one.
    pub fn version(&self) -> ConfigVersion {
        self.shared.view.load().configuration.version()
    }

    /// Returns the cluster of this configuration. `None`: this node has not received one yet.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.shared.view.load().cluster
    }

    /// Subscribes to the version. It also changes for entries that users do not see.
    pub fn subscribe_version(&self) -> watch::Receiver<(Option<ClusterId>, ConfigVersion)> {
        self.shared.newest.subscribe()
    }

    /// Waits until this node has this version, in whatever cluster it is by then.
    pub async fn reached(&self, version: ConfigVersion) {
        let mut newest = self.shared.newest.subscribe();
        // The sender lives as long as `self`.
        drop(newest.wait_for(|(_, known)| *known >= version).await);
    }

    /// Replaces the configuration with a newer one. Returns true if it was newer, or the first one that this node received.
    pub fn replace_if_newer(&self, cluster: ClusterId, configuration: &Arc<Configuration>) -> bool {
        let _guard = self.lock_updates();
        let view = self.shared.view.load();
        let newer = view.configuration.version() < configuration.version();
        if view.cluster.is_some_and(|known| known != cluster || !newer) {
            return false;
        }
        self.publish(cluster, Arc::clone(configuration));
        true
    }

    /// Applies, in order, the changes that this node doesn't have yet. Returns the result of the last one.
    pub fn apply_changes(&self, cluster: ClusterId, changes: &[Change]) -> Followed {
        let _guard = self.lock_updates();
        let view = self.shared.view.load();
        if view.cluster.is_some_and(|known| known != cluster) {
            return Followed::Known;
        }
        let known = view.configuration.version();
        let mut next = None;
        let mut last = Followed::Known;
        for change in changes.iter().filter(|change| change.version > known) {
            last = next.get_or_insert_with(|| Configuration::clone(&view.configuration)).follow(change);
            if last == Followed::Gap {
                break;
            }
        }
        if let Some(next) = next.filter(|next| next.version() > known || view.cluster.is_none()) {
            self.publish(cluster, Arc::new(next));
        }
        last
    }

    /// Records that a cluster has an empty configuration.
    pub fn set_empty(&self, cluster: ClusterId) {
        self.replace_if_newer(cluster, &Arc::default());
    }

    /// Deletes the configuration, because this node leaves its cluster.
    pub fn clear(&self) {
        let _guard = self.lock_updates();
        self.clear_locked();
    }

    /// Deletes the configuration if it belongs to another cluster than this one, which the node is now in. An update
    /// from the previous cluster can arrive just after [`Self::clear`], and would make the store reject all others.
    pub(crate) fn clear_unless_of(&self, cluster: ClusterId) {
        let _guard = self.lock_updates();
        if self.cluster().is_some_and(|known| known != cluster) {
            self.clear_locked();
        }
    }

    fn clear_locked(&self) {
        self.store_view(ConfigView::default());
        self.shared.newest.send_replace((None, ConfigVersion::ZERO));
    }

    /// Watches the keys with this prefix. The watch first returns the present entries.
    pub fn watch(&self, prefix: String) -> ConfigWatch {
        self.watch_with(Watcher::new(prefix))
    }

    /// Watches the keys with this prefix, for a subscriber that has all changes up to `seen`.
    pub fn watch_after(&self, prefix: String, seen: ConfigVersion) -> ConfigWatch {
        self.watch_with(Watcher::after(prefix, seen))
    }

    fn watch_with(&self, watcher: Watcher) -> ConfigWatch {
        ConfigWatch { store: self.clone(), newest: self.shared.newest.subscribe(), cluster: None, watcher }
    }

    fn publish(&self, cluster: ClusterId, configuration: Arc<Configuration>) {
        let version = configuration.version();
        let by_key = configuration.of_users("").map(|(key, entry)| (key.clone(), entry.clone())).collect();
        let stamp = STAMPS.fetch_add(1, Ordering::Relaxed);
        self.store_view(ConfigView { stamp, cluster: Some(cluster), configuration, by_key });
        self.shared.newest.send_replace((Some(cluster), version));
    }

    fn store_view(&self, view: ConfigView) {
        self.shared.restore_pause.handle_configuration(&view.configuration, view.cluster.is_some());
        let stamp = view.stamp;
        self.shared.view.store(Arc::new(view));
        self.shared.stamp.store(stamp, Ordering::Release);
    }

    fn lock_updates(&self) -> parking_lot::MutexGuard<'_, ()> {
        // The lock protects only the order in which views are created.
        self.shared.update_lock.lock()
    }
}

impl fmt::Debug for ConfigStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (cluster, version) = *self.shared.newest.borrow();
        f.debug_struct("ConfigStore").field("cluster", &cluster).field("version", &version).finish()
    }
}

impl ConfigView {
    /// Returns the whole configuration, in key order.
    pub const fn configuration(&self) -> &Arc<Configuration> {
        &self.configuration
    }

    /// Returns the cluster of this configuration. `None`: this node has not received one yet.
    pub const fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }
}

/// Watches every change of some keys. It stores only its position, so a slow watcher delays no other component.
#[derive(Debug)]
pub struct ConfigWatch {
    store: ConfigStore,
    newest: watch::Receiver<(Option<ClusterId>, ConfigVersion)>,
    /// The cluster of the last changes that it returned.
    cluster: Option<ClusterId>,
    watcher: Watcher,
}

impl ConfigWatch {
    /// Waits for changes, and returns all of them in order. The call is cancel safe: a dropped future loses no change.
    pub async fn next(&mut self) -> Vec<WatchEvent> {
        loop {
            let changes = self.try_next();
            if !changes.is_empty() {
                return changes;
            }
            // The sender lives as long as `self`.
            drop(self.newest.changed().await);
        }
    }

    /// Returns the changes that are available now.
    pub fn try_next(&mut self) -> Vec<WatchEvent> {
        self.newest.mark_unchanged();
        let view = self.store.view();
        let Some(cluster) = view.cluster else { return Vec::new() };
        if self.cluster.replace(cluster).is_some_and(|known| known != cluster) {
            self.watcher.restart();
        }
        self.watcher.take_events(&view.configuration)
    }
}

/// Hashes a key with XXH3 in one call. Map keys are trusted here, so the map needs no protection against collisions.
#[derive(Default)]
pub struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 ^= stable_hash(bytes);
    }

    fn write_u8(&mut self, _: u8) {
        // Only a single key is ever hashed, so the terminator byte of a string can be ignored.
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use tumen_core::cluster::configuration::{ExpectedVersion, Json, Write};

    use super::*;

    const HERE: ClusterId = ClusterId(1);
    const THERE: ClusterId = ClusterId(2);

    fn write(all: &mut Configuration, id: u64, key: &str) {
        let key = Key::new(key).unwrap();
        let value = Some(Json::new(&id.to_string()).unwrap());
        let known = all.version();
        let expected = ExpectedVersion::Anything;
        all.write(&Write { id, known, key, expected, value }).unwrap();
    }

    fn changes(all: &Configuration) -> Vec<Change> {
        all.changes_since(ConfigVersion::ZERO).unwrap().cloned().collect()
    }

    #[test]
    fn late_repeated_and_foreign_changes_have_no_effect() {
        let store = ConfigStore::default();
        let mut all = Configuration::default();
        assert_eq!((store.cluster(), store.version()), (None, ConfigVersion::ZERO));
        write(&mut all, 1, "a");
        let old = Arc::new(all.clone());
        write(&mut all, 2, "b");
        write(&mut all, 3, "a");
        let sent = changes(&all);
        assert_eq!(store.apply_changes(HERE, &sent[1..]), Followed::Gap);
        assert_eq!(store.apply_changes(HERE, &sent[..1]), Followed::Taken);
        assert!(!store.replace_if_newer(HERE, &old), "it is known");
        assert_eq!(store.apply_changes(THERE, &sent), Followed::Known);
        assert!(!store.replace_if_newer(THERE, &Arc::new(all.clone())), "another cluster's");
        assert_eq!(store.apply_changes(HERE, &sent), Followed::Taken);
        assert_eq!(store.apply_changes(HERE, &sent), Followed::Known);
        assert_eq!(**store.view().configuration(), all);
        assert_eq!(store.get("a").unwrap().value.as_str(), "3");
        assert!(store.with_entry("c", |entry| entry.is_none()));
        store.clear();
        assert_eq!((store.cluster(), store.get("a")), (None, None));
        store.set_empty(THERE);
        assert_eq!((store.cluster(), store.version()), (Some(THERE), ConfigVersion::ZERO));
    }

    #[test]
    fn a_read_returns_the_newest_value_of_its_own_store() {
        let one = ConfigStore::default();
        let other = ConfigStore::default();
        let mut all = Configuration::default();
        for id in 1..=100 {
            write(&mut all, id, "a");
            one.replace_if_newer(HERE, &Arc::new(all.clone()));
            let expected = id.to_string();
            assert_eq!(one.get("a").unwrap().value.as_str(), expected);
            assert_eq!(other.get("a"), None, "it was told nothing");
            let within = one.with_entry("b", |none| (none.is_none(), one.get("a"), other.get("a")));
            assert_eq!((within.0, within.1.unwrap().value.as_str(), within.2), (true, &*expected, None));
            let elsewhere = one.clone();
            let seen = std::thread::spawn(move || elsewhere.get("a").map(|entry| entry.version));
            assert_eq!(seen.join().unwrap(), Some(ConfigVersion(id)));
        }
        one.clear();
        assert_eq!(one.get("a"), None);
    }

    #[tokio::test]
    async fn a_watch_goes_on_over_another_cluster() {
        let store = ConfigStore::default();
        let mut all = Configuration::default();
        let mut watch = store.watch("a".into());
        assert!(watch.try_next().is_empty());
        write(&mut all, 1, "a");
        write(&mut all, 2, "b");
        store.replace_if_newer(HERE, &Arc::new(all.clone()));
        assert_eq!(watch.next().await.len(), 1);
        store.reached(ConfigVersion(2)).await;
        write(&mut all, 3, "ab");
        store.replace_if_newer(HERE, &Arc::new(all.clone()));
        assert_eq!((watch.next().await.len(), watch.try_next()), (1, Vec::new()));
        store.clear();
        let mut other = Configuration::default();
        write(&mut other, 9, "a");
        store.replace_if_newer(THERE, &Arc::new(other));
        let heard = watch.next().await;
        let is_replaced = matches!(
            &heard[..],
            [WatchEvent::Changed { value: Some(_), .. }, WatchEvent::Changed { value: None, .. }]
        );
        assert!(is_replaced, "{heard:?}");
    }
}
