//! Follows the arbiter, if the node has one. [`tumen_core::cluster::arbiter`] makes the decisions.
//!
//! ```text
//!  read ─▶ Watch ─┬─ renew ─▶ permit ─▶ LeaseKeeper, and the peers that borrow it
//!    │            └─ take over ─▶ recover or found
//!    └─▶ addresses to dial, health
//! ```

mod borrowing;
mod keeping;
mod losses;
mod peers;
mod reports;
mod sharing;
mod store;
mod takeover;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tumen_core::Moment;
use tumen_core::cluster::arbiter::{self, ADDRESSES_MAX, Action, Config, Obstacle, Own, Record, Role, Watch};
use tumen_core::cluster::founding::FoundingAction;
use tumen_core::cluster::mark::Mark;
use tumen_core::cluster::snapshot::Snapshot;

use self::keeping::Keeper;
pub(super) use self::keeping::store_last_copy;
pub(super) use self::peers::{admits, ignores};
pub(super) use self::sharing::{accepts_snapshot, handle_peer_up, may_ask_for_lease};
use self::store::{Failure, Store};
pub(super) use self::takeover::release;
use super::parts::NodeParts;
use super::recovering;
use super::settings::Settings;
use crate::cluster::arbiter::CopyStore;
use crate::cluster::lease_keeper::LeaseKeeperMsg;
use crate::opaque::Opaque;
use crate::transport::Cookies;
use crate::{clock, upkeep};

/// Interval between checks whether anything is due.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// The longest interval between the reads of a node that waits.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(500);

/// A node's use of its arbiter.
pub(super) struct Arbitration {
    window: Duration,
    may_lose_data: bool,
    cookies: Cookies,
    /// Locked from a read until the end of its swap.
    store: tokio::sync::Mutex<Store>,
    state: Mutex<State>,
    /// `None` for a caller, and if the arbiter keeps no copy of the children.
    keeper: Option<Keeper>,
    /// The store of a copy that is turned off, until a task takes it.
    unwanted_copy: Mutex<Option<CopyStore>>,
}

struct State {
    watch: Watch,
    /// Why the last round failed.
    failure: Option<Failure>,
    obstacle: Option<Obstacle>,
    went_back_at: Option<Moment>,
    /// The last time at which there may have been an outsider.
    outsiders_at: Moment,
    /// True if the node would found a cluster without an arbiter.
    may_found: bool,
    /// True if an operator lets this node give up the present record's data.
    is_ordered_to_found: bool,
    /// True while the record lets this node, as the leader, admit outsiders.
    admits_outsiders: bool,
    /// The last time at which a session opened.
    peer_up_at: Option<Moment>,
}

/// Starts the tasks of a node that has an arbiter.
pub(super) fn start(parts: &Arc<Opaque<NodeParts>>, arbitration: &Arc<Arbitration>) {
    let lifecycle = &parts.lifecycle;
    lifecycle.spawn_until_stopping(Arc::clone(arbitration).follow(Arc::clone(parts)));
    lifecycle.spawn_until_stopping(borrowing::follow(Arc::clone(parts), Arc::clone(arbitration)));
    if !parts.identity.info.is_caller() {
        lifecycle.spawn_until_stopping(losses::follow(Arc::clone(parts), Arc::clone(arbitration)));
        keeping::start(parts, arbitration);
    }
}

impl Arbitration {
    /// Returns `None` for a node without an arbiter.
    pub(super) fn new(settings: &Settings) -> Option<Self> {
        let arbiter = settings.arbiter.as_ref()?;
        let window = arbiter.window;
        let config = Config {
            name: settings.cluster.clone(),
            address: settings.address.clone(),
            window,
            lease: settings.coordinator.lease,
        };

        // With slower answers, one renewal after another would not keep a permit.
        let store = Store::new(Arc::clone(&arbiter.store), settings.cluster.clone(), window / 2);
        let state = State {
            watch: Watch::new(config),
            failure: None,
            obstacle: None,
            went_back_at: None,
            outsiders_at: settings.clock.now(),
            may_found: false,
            is_ordered_to_found: false,
            admits_outsiders: false,
            peer_up_at: None,
        };
        let mut copy_store = if settings.is_caller { None } else { arbiter.store.copy_store() };
        let unwanted_copy = if arbiter.keeps_copy { None } else { copy_store.take() };
        let keeper = copy_store.map(|store| Keeper::new(store, window));
        Some(Self {
            keeper,
            unwanted_copy: unwanted_copy.into(),
            window,
            may_lose_data: arbiter.may_lose_data,
            cookies: arbiter.cookies.clone(),
            store: store.into(),
            state: state.into(),
        })
    }

    async fn follow(self: Arc<Self>, parts: Arc<Opaque<NodeParts>>) {
        let mut ticks = upkeep::Ticks::every(CHECK_EVERY);
        let mut read_at: Option<Moment> = None;
        let mut dialled = Vec::new();
        loop {
            ticks.tick().await;
            self.check_founding(&parts);
            let own = self.own(&parts);
            if read_at.is_some_and(|at| own.now.since(at) < self.pause(&parts, &own)) {
                continue;
            }

            read_at = Some(own.now);
            let outcome = self.run_round(&parts).await;
            match outcome {
                Ok(Action::TakeOver) => {
                    parts.lifecycle.spawn_until_stopping(Arc::clone(&self).take_over(Arc::clone(&parts)));
                }
                Ok(Action::Wait(Obstacle::OtherRecord)) => sharing::end_unless_member(&parts),
                Ok(Action::Leave) => takeover::leave(&parts).await,
                Ok(Action::Serve | Action::Renew(_) | Action::Wait(_)) | Err(_) => {}
            }
            self.report(&parts, outcome);
            self.dial_holder(&parts, &mut dialled);
        }
    }

    /// Without a binding record, the usual rules of founding apply too.
    fn check_founding(&self, parts: &NodeParts) {
        let Some(founder) = &parts.admission.founder else { return };
        let is_binding = self.state.lock().watch.known().is_some_and(|it| it.is_binding);
        let mut may_found = false;
        if is_binding || parts.raft.knows_its_cluster() {
            founder.handle_cluster_found();
        } else {
            may_found = parts.admission.check_founding(founder, &parts.members, &parts.transport)
                == FoundingAction::FoundCluster;
        }
        self.state.lock().may_found = may_found;
    }

    /// Returns the time between the last read and the next one.
    fn pause(&self, parts: &NodeParts, own: &Own) -> Duration {
        let state = self.state.lock();
        let is_idle = match parts.identity.info.is_caller() {
            true => own.role.has_majority(),
            false => state.watch.decide(own) == Action::Serve,
        };
        if is_idle && state.failure.is_none() { self.window / 4 } else { self.retry_delay() }
    }

    fn retry_delay(&self) -> Duration {
        RETRY_DELAY_MAX.min(self.window / 20)
    }

    /// Reads the record, and renews it if that is due.
    async fn run_round(&self, parts: &NodeParts) -> Result<Action, Failure> {
        let mut store = self.store.lock().await;
        let (mut own, mut action) = self.decide(parts);
        // A read would double the time of each renewal, and the swap itself finds out if another node has written.
        if !store.has_written_last() || !matches!(action, Action::Renew(_)) {
            self.read(parts, &mut store).await?;
            (own, action) = self.decide(parts);
        }

        let signpost = self.state.lock().watch.signpost(&own);
        if let Some(record) = signpost
            && action == Action::Wait(Obstacle::NotExpired)
        {
            store.swap(&record).await.inspect_err(|_| self.state.lock().watch.handle_failure())?;
            self.read(parts, &mut store).await?;
        }

        if let Action::Renew(record) = &action
            && self.swap(parts, &mut store, record).await?
        {
            let leads = matches!(own.role, Role::Leader(..));
            let mut state = self.state.lock();
            state.admits_outsiders = own.has_outsiders && leads;
            if leads {
                state.watch.handle_written_as_leader();
            }
        }
        Ok(action)
    }

    fn decide(&self, parts: &NodeParts) -> (Own, Action) {
        let own = self.own(parts);
        let action = self.state.lock().watch.decide(&own);
        let is_refused = matches!(action, Action::Wait(Obstacle::OtherRecord | Obstacle::Cookie));
        let only_reads = parts.identity.info.is_caller() || parts.runtime.lease_guard.is_leaving();
        if only_reads && !is_refused {
            return (own, Action::Serve);
        }
        (own, action)
    }

    async fn read(&self, parts: &NodeParts, store: &mut Store) -> Result<(), Failure> {
        let outcome = store.read().await;
        let now = parts.clock.now();
        let mut state = self.state.lock();
        let record = outcome.inspect_err(|_| state.watch.handle_failure())?;

        let was_back = state.watch.has_gone_back();
        state.is_ordered_to_found &= state.watch.known() == record.as_ref();
        state.watch.handle_read(now, record);
        tumen_core::check!(state.watch);
        if state.watch.has_gone_back() && !was_back {
            state.went_back_at = Some(now);
        }
        Ok(())
    }

    /// Replaces the record that was read last, and takes the permit. Returns false if another node was first.
    async fn swap(&self, parts: &NodeParts, store: &mut Store, record: &Record) -> Result<bool, Failure> {
        let stamp = parts.clock.now();
        let is_written =
            store.swap(record).await.inspect_err(|_| self.state.lock().watch.handle_failure())?;
        if is_written {
            self.state.lock().watch.handle_written(parts.clock.now(), stamp, record.clone());
            parts
                .runtime
                .lease
                .permit()
                .handle_renewed(record.holder, stamp + self.window.min(record.window));
            parts.runtime.ports.lease_keeper.cast(LeaseKeeperMsg::Wake);
        } else {
            self.state.lock().watch.handle_outrun();
        }
        tumen_core::check!(self.state.lock().watch);
        Ok(is_written)
    }

    /// Collects what this node knows about itself, and notes its outsiders.
    fn own(&self, parts: &NodeParts) -> Own {
        let now = parts.clock.now();
        let info = &parts.identity.info;
        let snapshot = parts.view.snapshots.newest();
        let snapshot = snapshot.as_deref();
        let role = self.role(parts, snapshot);
        let permit_end = role.lineage().map_or(now, |ours| parts.runtime.lease.permit().end(ours));

        let may_admit = matches!(role, Role::Leader(..) | Role::Empty { .. });
        let has_outsiders = snapshot.is_some_and(arbiter::has_outsiders)
            || (may_admit && peers::reaches_outsider(parts, snapshot));
        let snapshot_time = snapshot.map(|it| it.computed_at).unwrap_or_default();
        let bind_after = self.window + parts.runtime.lease.config().length;

        let mut state = self.state.lock();
        if has_outsiders {
            state.outsiders_at = now;
        }
        state.admits_outsiders &= has_outsiders && may_admit;
        Own {
            now,
            time: parts.clock.unix().max(snapshot_time),
            snapshot_time,
            random: clock::random_u64(),
            role,
            permit_left: permit_end.since(now),
            has_outsiders,
            may_bind: now.since(state.outsiders_at) >= bind_after,
            has_data: info.shows(Mark::Replicates) || snapshot.is_some_and(|it| it.users().spec.replicated),
            may_lose_data: self.may_lose_data || state.is_ordered_to_found,
            addresses: snapshot.map_or_else(|| vec![info.address.clone()], addresses),
            cookies: self.cookies.digests(),
            keeps_copy: self.keeps_copy(),
            may_ignore_cookie: state.is_ordered_to_found,
            has_newcomer: state.peer_up_at.is_some_and(|at| now.since(at) < self.window / 5),
        }
    }

    fn role(&self, parts: &NodeParts, snapshot: Option<&Snapshot>) -> Role {
        let Some(ours) = recovering::lineage(parts) else {
            let reaches_member = parts.identity.is_connected_to_members();
            return Role::Empty { may_found: self.state.lock().may_found, reaches_member };
        };

        let leadership = parts.raft.consensus().leadership().borrow().clone();
        let leads = leadership.is_leader && leadership.first_entry_applied;
        let has_lease = parts.runtime.lease.is_granted(parts.clock.now());
        // A founder has no lease while it waits for the nodes of its first snapshot.
        if leads && (has_lease || snapshot.is_none()) {
            Role::Leader(ours, leadership.term)
        } else if has_lease {
            Role::Follower(ours)
        } else if snapshot.is_some() || parts.runtime.replication.storage().stored_snapshot().is_some() {
            Role::Survivor(ours)
        } else {
            Role::Joining(ours)
        }
    }
}

fn addresses(snapshot: &Snapshot) -> Vec<String> {
    let serving = snapshot.servers().filter(|member| member.status.may_serve());
    serving.take(ADDRESSES_MAX).map(|member| member.info.address.clone()).collect()
}
