//! Lets a cluster continue without its majority, and decides which data it continues with.
//!
//! # Problem
//! With two diskless pods, Raft can't survive the loss of either one, and losing both loses all children. A lone pod can't
//! tell whether the other one is dead or partitioned, so it must not simply continue. An *arbiter* is a store outside the cluster,
//! with compare-and-swap. It has two things:
//!
//! - The *record* names the one *lineage* that may serve: a cluster id and a generation. Writing the record gives a *permit* to
//!   serve for one *window*. A node that finds the record unchanged for longer may swap in a *claim*, which is a takeover.
//! - The *copy* has the children, their saved state, the metadata and the configuration. It is labelled with a lineage too.
//!
//! A node that takes over is a *survivor* if it has a snapshot, and then begins the next generation of its cluster.
//! Otherwise it bootstraps a new cluster. The node's own data may be older or newer than the copy,
//! so the node has to choose between them. The record lists each lineage's ancestors, and a node adopts a copy that
//! descends from its own data.
//!
//! # Example
//! Pods A and B serve generation 0 of cluster 7, with a window of 10 s.
//!
//! | Time | Event | Record | Copy |
//! |---|---|---|---|
//! | 0 s | A leads. It renews the record every 2 s, and writes each change to the copy | 7/0 | 7/0 |
//! | 1 s | B's replica has fallen behind. A child saves 42, A writes that to the copy, and crashes | 7/0 | 7/0, with 42 |
//! | 11 s | All permits have expired. B reads the copy, and swaps its claim in | 7/1 | 7/0, with 42 |
//! | | B *adopts* the copy: it relabels it, so that a late write by A fails | 7/1 | 7/1, with 42 |
//! | | B keeps each of its directories that is as new as the copy's. The child's directory is older, and serves once it is restored | 7/1 | 7/1, with 42 |
//! | 12 s | B crashes too | 7/1 | 7/1, with 42 |
//! | 25 s | A restarted pod has no snapshot. It claims the record as a bootstrapping node, adopts the copy, and restores every directory | 9/0 | 9/0, with 42 |
//!
//! # Invariant
//! **At most one lineage has a permit, and a directory serves in a new lineage only once it has the newer of the survivor's data and
//! the copy.** The order of a takeover ensures that, wherever a node crashes: read the copy, claim the record, adopt the copy, begin
//! the lineage, restore. An unfinished directory never enters the copy, so the next takeover can always start again from there.
//! The rules are A1 to A25 in `docs/internals/protocol.md`.
//!
//! # Files
//! [`tumen_core::cluster::arbiter::Watch`] makes the decisions about the record. This file reads the record and carries them out.
//!
//! ```text
//!  read ─▶ Watch ─┬─ renew ─▶ permit ─▶ LeaseKeeper, and the peers that borrow it
//!    │            └─ take over ─▶ recover or bootstrap
//!    └─▶ addresses to dial, health
//! ```
//!
//! | File | Job |
//! |---|---|
//! | `takeover` | claims the record, leaves a cluster that has lost it, or releases it |
//! | `keeping` | writes the copy. Its `restoring` adopts and restores the copy, `preserving` saves the data that a takeover would overwrite, `confirming` writes it for the changes that wait, `reverting` returns to a former copy, and `ending` writes the last copy |
//! | `borrowing` | gets the permit from the node that has renewed the record |
//! | `peers`, `sharing` | decide which nodes to dial and admit, and keep out those with another record |
//! | `losses` | accepts the loss of single partitions |
//! | `reports` | reports to health |

mod borrowing;
mod keeping;
mod losses;
mod peers;
mod reports;
mod sharing;
mod takeover;

use std::sync::Arc;
use std::time::Duration;

use tumen_core::MonotonicTime;
use tumen_core::cluster::arbiter::{self, ADDRESSES_MAX, Action, LocalFacts, Obstacle, Record, Role};
use tumen_core::cluster::membership::bootstrap::BootstrapAction;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::placement::snapshot::Snapshot;

pub(crate) use self::keeping::{preserve_before_rejoining, reverting, store_last_copy};
pub(crate) use self::peers::{admits, ignores};
pub(crate) use self::sharing::{accepts_snapshot, handle_peer_up, may_ask_for_lease};
pub(crate) use self::takeover::{claim_for_operator, order_bootstrap, release};
use super::record::{Arbitration, Failure, Store};
use crate::cluster::lease_keeper::LeaseKeeperMsg;
use crate::node::parts::NodeParts;
use crate::node::recovery::recovering;
use crate::opaque::Opaque;
use crate::{clock, maintenance_timer};

/// Interval between checks whether anything is due.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Starts the tasks of a node that has an arbiter.
pub(crate) fn start(parts: &Arc<Opaque<NodeParts>>, arbitration: &Arc<Arbitration>) {
    spawn(parts, run_rounds(Arc::clone(parts), Arc::clone(arbitration)));
    spawn(parts, borrowing::follow(Arc::clone(parts), Arc::clone(arbitration)));
    if !parts.identity.info.is_caller() {
        spawn(parts, losses::follow(Arc::clone(parts), Arc::clone(arbitration)));
        keeping::start(parts, arbitration);
    }
}

/// Runs a task on the control threads, because a permit must not expire behind the application's tasks. That applies to every task
/// that uses the arbiter, since a connection stays on the runtime that has opened it.
fn spawn(parts: &NodeParts, work: impl Future<Output = ()> + Send + 'static) {
    parts.lifecycle.spawn_on_until_stopping(&parts.transport.control_runtime(), Box::pin(work));
}

async fn run_rounds(parts: Arc<Opaque<NodeParts>>, arbitration: Arc<Arbitration>) {
    let mut ticks = maintenance_timer::Ticks::every(CHECK_EVERY);
    let mut read_at: Option<MonotonicTime> = None;
    let mut dialled = Vec::new();
    loop {
        let is_urgent = tokio::select! {
            biased;
            () = arbitration.round_wanted.notified() => arbitration.failure().is_none(),
            () = ticks.tick() => false,
        };
        // A node that can't serve has to let the record expire, so that another node can take over.
        if parts.transport.is_application_stalled() {
            continue;
        }

        check_bootstrap(&parts, &arbitration);
        let local = collect_facts(&parts, &arbitration);
        if !is_urgent && read_at.is_some_and(|at| local.now.since(at) < pause(&parts, &arbitration, &local)) {
            continue;
        }

        read_at = Some(local.now);
        let outcome = run_round(&parts, &arbitration).await;
        match outcome {
            Ok(Action::TakeOver) => {
                let taking_over = takeover::take_over(Arc::clone(&parts), Arc::clone(&arbitration));
                spawn(&parts, taking_over);
            }
            Ok(Action::Wait(Obstacle::OtherRecord)) => sharing::end_unless_member(&parts),
            Ok(Action::Leave) => takeover::leave(&parts, &arbitration).await,
            Ok(Action::Serve | Action::Renew(_) | Action::Wait(_)) | Err(_) => {}
        }
        reports::report(&parts, &arbitration, outcome);
        peers::dial_holder(&parts, &arbitration, &mut dialled);
    }
}

/// Checks whether this node may bootstrap a cluster. Unless the record is binding, the usual rules for bootstrapping
/// apply too.
fn check_bootstrap(parts: &NodeParts, arbitration: &Arbitration) {
    let Some(bootstrapper) = &parts.admission.bootstrapper else { return };
    let is_binding = arbitration.state.lock().watch.known().is_some_and(|it| it.is_binding);
    let mut may_bootstrap = false;
    if is_binding || parts.raft.knows_its_cluster() {
        bootstrapper.handle_cluster_found();
    } else {
        may_bootstrap = parts.admission.check_bootstrap(bootstrapper, &parts.members, &parts.transport)
            == BootstrapAction::Bootstrap;
    }
    arbitration.state.lock().may_bootstrap = may_bootstrap;
}

/// Returns the time between the last read and the next one.
fn pause(parts: &NodeParts, arbitration: &Arbitration, local: &LocalFacts) -> Duration {
    let state = arbitration.state.lock();
    let is_idle = match parts.identity.info.is_caller() {
        true => local.role.has_majority(),
        false => state.watch.decide(local) == Action::Serve,
    };
    if is_idle && state.failure.is_none() { arbitration.window / 4 } else { arbitration.retry_delay() }
}

/// Reads the record, and renews it if that is due.
async fn run_round(parts: &NodeParts, arbitration: &Arbitration) -> Result<Action, Failure> {
    let mut store = arbitration.store.lock().await;
    let (mut local, mut action) = decide(parts, arbitration);
    // A read would double the time of each renewal, and the swap itself finds out if another node has written.
    if !store.has_written_last() || !matches!(action, Action::Renew(_)) {
        arbitration.read(&parts.clock, &mut store).await?;
        (local, action) = decide(parts, arbitration);
    }

    let signpost = arbitration.state.lock().watch.signpost(&local);
    if let Some(record) = signpost
        && action == Action::Wait(Obstacle::NotExpired)
    {
        store.swap(&record).await.inspect_err(|_| arbitration.state.lock().watch.handle_failure())?;
        arbitration.read(&parts.clock, &mut store).await?;
    }

    if let Action::Renew(record) = &action
        && swap(parts, arbitration, &mut store, record).await?
    {
        let leads = matches!(local.role, Role::Leader(..));
        let mut state = arbitration.state.lock();
        state.admits_outsiders = local.has_outsiders && leads;
        if leads {
            state.watch.handle_written_as_leader();
        }
    }
    Ok(action)
}

fn decide(parts: &NodeParts, arbitration: &Arbitration) -> (LocalFacts, Action) {
    let local = collect_facts(parts, arbitration);
    let action = arbitration.state.lock().watch.decide(&local);
    let is_rejected = matches!(action, Action::Wait(Obstacle::OtherRecord | Obstacle::Cookie));
    let only_reads = parts.identity.info.is_caller() || parts.runtime.lease_guard.is_leaving();
    if only_reads && !is_rejected {
        return (local, Action::Serve);
    }
    (local, action)
}

/// Replaces the record that was read last, and takes the permit. Returns false if another node was first.
async fn swap(
    parts: &NodeParts,
    arbitration: &Arbitration,
    store: &mut Store,
    record: &Record,
) -> Result<bool, Failure> {
    let stamp = parts.clock.now();
    let is_written =
        store.swap(record).await.inspect_err(|_| arbitration.state.lock().watch.handle_failure())?;
    arbitration.state.lock().claim_failure = None;
    if is_written {
        arbitration.state.lock().watch.handle_written(parts.clock.now(), stamp, record.clone());
        parts
            .runtime
            .lease
            .permit()
            .handle_renewed(record.holder, stamp + arbitration.window.min(record.window));
        parts.runtime.ports.lease_keeper.cast(LeaseKeeperMsg::Wake);
    } else {
        arbitration.state.lock().watch.handle_outrun();
    }
    tumen_core::check!(arbitration.state.lock().watch);
    Ok(is_written)
}

/// Collects the facts about this node that the `Watch` needs. Also records this node's history, and whether there are
/// *outsiders*: nodes without the arbiter.
fn collect_facts(parts: &NodeParts, arbitration: &Arbitration) -> LocalFacts {
    let now = parts.clock.now();
    let info = &parts.identity.info;
    let snapshot = parts.view.snapshots.newest();
    let snapshot = snapshot.as_deref();
    let role = find_role(parts, arbitration, snapshot);
    let permit_end = role.lineage().map_or(now, |lineage| parts.runtime.lease.permit().end(lineage));
    let own_permit_end = role.lineage().map_or(now, |it| parts.runtime.lease.permit().own_end(it));

    let may_admit = matches!(role, Role::Leader(..) | Role::Empty { .. });
    let has_outsiders = snapshot.is_some_and(arbiter::has_outsiders)
        || (may_admit && peers::reaches_outsider(parts, snapshot));
    let snapshot_time = snapshot.map(|it| it.computed_at).unwrap_or_default();
    let bind_after = arbitration.window + parts.runtime.lease.config().length;

    let mut state = arbitration.state.lock();
    if has_outsiders {
        state.outsiders_at = now;
    }
    state.admits_outsiders &= has_outsiders && may_admit;
    if let Some(record) = state.watch.known()
        && role.lineage() == Some(record.holder)
        && state.own_history.time_of(record.holder) < Some(record.time)
    {
        state.own_history = record.history();
    }

    LocalFacts {
        now,
        time: parts.clock.unix().max(snapshot_time),
        snapshot_time,
        random: clock::random_u64(),
        role,
        permit_left: permit_end.since(now),
        has_outsiders,
        may_bind: now.since(state.outsiders_at) >= bind_after,
        has_data: info.shows(Mark::Replicates) || snapshot.is_some_and(|it| it.users().spec.replicated),
        may_lose_data: arbitration.may_lose_data || state.is_ordered_to_bootstrap,
        addresses: snapshot.map_or_else(|| vec![info.address.clone()], addresses),
        cookies: arbitration.cookies.digests(),
        awaits_consent: own_permit_end < state.wanted_permit_end,
        keeps_copy: arbitration.keeps_copy(),
        may_ignore_cookie: state.is_ordered_to_bootstrap,
        has_newcomer: state.peer_up_at.is_some_and(|at| now.since(at) < arbitration.window / 5),
    }
}

fn find_role(parts: &NodeParts, arbitration: &Arbitration, snapshot: Option<&Snapshot>) -> Role {
    let Some(lineage) = recovering::lineage(parts) else {
        let reaches_member = parts.identity.is_connected_to_members();
        return Role::Empty { may_bootstrap: arbitration.state.lock().may_bootstrap, reaches_member };
    };

    let leadership = parts.raft.consensus().leadership().borrow().clone();
    let leads = leadership.is_leader && leadership.first_entry_applied;
    let has_lease = parts.runtime.lease.is_granted(parts.clock.now());
    // A bootstrapping node has no lease while it waits for the nodes of its first snapshot.
    if leads && (has_lease || snapshot.is_none()) {
        Role::Leader(lineage, leadership.term)
    } else if has_lease {
        Role::Follower(lineage)
    } else if snapshot.is_some() || parts.runtime.replication.storage().stored_snapshot().is_some() {
        Role::Survivor(lineage)
    } else {
        Role::Joining(lineage)
    }
}

fn addresses(snapshot: &Snapshot) -> Vec<String> {
    let serving = snapshot.servers().filter(|member| member.status.may_serve());
    serving.take(ADDRESSES_MAX).map(|member| member.info.address.clone()).collect()
}
