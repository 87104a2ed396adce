//! The arbiter's record: its store, and what this node remembers about it. [`super::arbitration`] renews it, or takes over.

mod store;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tumen_core::cluster::arbiter::{Config, CopyStatus, Descent, Obstacle, Watch};
use tumen_core::cluster::consensus::control::InSyncUpdate;
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::ids::PartitionId;
use tumen_core::{MonotonicTime, SortedMap};

pub(crate) use self::store::{Failure, Store};
use super::cluster_copy::CopyClient;
use crate::clock::Clock;
use crate::cluster::arbiter::CopyStore;
use crate::node::configuration::settings::Settings;
use crate::transport::Cookies;

/// The longest interval between the reads of a node that waits.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(500);

/// A node's use of its arbiter.
pub(crate) struct Arbitration {
    pub(crate) window: Duration,
    pub(crate) may_lose_data: bool,
    pub(crate) cookies: Cookies,
    /// Locked from a read until the end of its swap.
    pub(crate) store: tokio::sync::Mutex<Store>,
    pub(crate) state: Mutex<State>,
    /// Starts the next round immediately.
    pub(crate) round_wanted: Notify,
    /// `None` for a caller, and if the arbiter keeps no copy of the children.
    pub(crate) copy_client: Option<CopyClient>,
    /// The store of a copy that is turned off, until a task takes it.
    pub(crate) unwanted_copy: Mutex<Option<CopyStore>>,
}

pub(crate) struct State {
    pub(crate) watch: Watch,
    /// Why the last round failed.
    pub(crate) failure: Option<Failure>,
    /// Why the last claim failed. Reads succeed meanwhile, so the rounds don't notice it.
    pub(crate) claim_failure: Option<Failure>,
    pub(crate) obstacle: Option<Obstacle>,
    pub(crate) went_back_at: Option<MonotonicTime>,
    /// The last time at which there may have been an *outsider*: a node without the arbiter.
    pub(crate) outsiders_at: MonotonicTime,
    /// True if the node would bootstrap a cluster if it had no arbiter.
    pub(crate) may_bootstrap: bool,
    /// True if an operator allows this node to abandon the current record's data.
    pub(crate) is_ordered_to_bootstrap: bool,
    /// True while the record lets this node, as the leader, admit outsiders.
    pub(crate) admits_outsiders: bool,
    /// The last time at which a session opened.
    pub(crate) peer_up_at: Option<MonotonicTime>,
    /// The history in the last record that named this node's lineage.
    pub(crate) own_history: Descent,
    /// Each partition's last change that needed the arbiter's consent, with the time of its first request.
    pub(crate) consent_requests: SortedMap<PartitionId, (InSyncUpdate, MonotonicTime)>,
    /// A permit that lasts until this time satisfies all of `consent_requests`.
    pub(crate) wanted_permit_end: MonotonicTime,
}

impl Arbitration {
    /// Returns `None` for a node without an arbiter.
    pub(crate) fn new(settings: &Settings) -> Option<Self> {
        let arbiter = settings.arbiter.as_ref()?;
        let window = arbiter.window;
        let config = Config {
            name: settings.cluster.clone(),
            address: settings.address.clone(),
            window,
            lease: settings.coordinator.lease,
        };

        // The timeout is half a window. With slower responses, even back-to-back renewals would not keep the permit
        // valid.
        let store = Store::new(Arc::clone(&arbiter.store), settings.cluster.clone(), window / 2);
        let state = State {
            watch: Watch::new(config),
            failure: None,
            claim_failure: None,
            obstacle: None,
            went_back_at: None,
            outsiders_at: settings.clock.now(),
            may_bootstrap: false,
            is_ordered_to_bootstrap: false,
            admits_outsiders: false,
            peer_up_at: None,
            own_history: Descent::default(),
            consent_requests: SortedMap::new(),
            wanted_permit_end: MonotonicTime::ZERO,
        };
        let mut copy_store = if settings.is_caller { None } else { arbiter.store.copy_store() };
        let unwanted_copy = if arbiter.keeps_copy { None } else { copy_store.take() };
        let copy_client = copy_store.map(|store| CopyClient::new(store, window, arbiter.cookies.clone()));
        Some(Self {
            copy_client,
            unwanted_copy: unwanted_copy.into(),
            window,
            may_lose_data: arbiter.may_lose_data,
            cookies: arbiter.cookies.clone(),
            store: store.into(),
            state: state.into(),
            round_wanted: Notify::new(),
        })
    }

    /// Reads the record, and passes it to the watch.
    pub(crate) async fn read(&self, clock: &Clock, store: &mut Store) -> Result<(), Failure> {
        let outcome = store.read().await;
        let now = clock.now();
        let mut state = self.state.lock();
        let record = outcome.inspect_err(|_| state.watch.handle_failure())?;

        let was_back = state.watch.has_gone_back();
        state.is_ordered_to_bootstrap &= state.watch.known() == record.as_ref();
        if state.watch.stored() != record.as_ref() {
            state.claim_failure = None;
        }
        state.watch.handle_read(now, record);
        tumen_core::check!(state.watch);
        if state.watch.has_gone_back() && !was_back {
            state.went_back_at = Some(now);
        }
        Ok(())
    }

    pub(crate) fn retry_delay(&self) -> Duration {
        RETRY_DELAY_MAX.min(self.window / 20)
    }

    /// Returns what keeps this node from serving, as far as the arbiter is concerned.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let state = self.state.lock();
        state
            .failure
            .as_ref()
            .map(Failure::to_string)
            .or_else(|| state.obstacle.as_ref().map(Obstacle::to_string))
            .or_else(|| self.copy_client.as_ref()?.obstacle())
    }

    /// Returns why the last round failed.
    pub(crate) fn failure(&self) -> Option<String> {
        self.state.lock().failure.as_ref().map(Failure::to_string)
    }

    /// Returns whether the newest record that this node has seen names this generation.
    pub(crate) fn was_held_by(&self, lineage: Lineage) -> bool {
        self.state.lock().watch.known().is_some_and(|record| record.holder == lineage)
    }

    /// See [`Watch::sees_no_other_server`].
    pub(crate) fn sees_no_other_server(&self, now: MonotonicTime, lease_end: MonotonicTime) -> bool {
        self.state.lock().watch.sees_no_other_server(now, lease_end)
    }

    /// Returns whether this node has ever written the record. It is not ready before, so that a deploy with wrong credentials
    /// stops at its first node.
    pub(crate) fn has_written(&self) -> bool {
        self.state.lock().watch.has_written()
    }

    /// Returns the addresses in the record. If the stored record has gone back to an older state, its addresses are
    /// included too, because a survivor adds its own address there.
    pub(crate) fn recorded_addresses(&self) -> Vec<String> {
        let watch = &self.state.lock().watch;
        let mut addresses = watch.known().map(|it| it.addresses.clone()).unwrap_or_default();
        for address in watch.stored().into_iter().flat_map(|it| &it.addresses) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }

    /// Returns whether this node's arbiter keeps a copy.
    pub(crate) const fn keeps_copy(&self) -> bool {
        self.copy_client.is_some()
    }

    /// Returns what the record says about the copy.
    pub(crate) fn copy_status(&self) -> CopyStatus {
        self.state.lock().watch.copy_status()
    }
}
