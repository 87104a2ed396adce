//! Keeps [a copy](ClusterCopy) of the children in the arbiter, so that they outlive all nodes.
//!
//! ```text
//!  table, configuration ─ changed ─▶ read ─ merge ─ swap ─▶ copy ─ takeover ─▶ restoring
//!                                     ▲               └─▶ the record marks it valid
//!  ending: all hooks have run ────────┘
//! ```
//!
//! The node that renews the record also writes the copy. It uses a separate task and a separate store for that, so the
//! copy never delays a renewal. A node also writes it while changes wait there for the copy: see `confirming`.

mod confirming;
mod ending;
mod preserving;
mod restoring;
pub(crate) mod reverting;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::arbiter::{ArbiterConcern, CopyProblem, CopyStatus, has_outsiders};
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::names::arbiter::cluster_copy::{ClusterCopy, CopyPoint};
use tumen_core::names::directories;
use tumen_core::names::registry::era::Era;

pub(crate) use self::ending::store_last_copy;
pub(super) use self::ending::store_late_changes;
pub(crate) use self::preserving::preserve_before_rejoining;
pub(super) use self::preserving::{histories, inherited_digests, preserve_own_data};
pub(super) use self::restoring::{adopt_copy, describe_copy_in_claim, must_wait_for_restore, read_copy};
use super::{collect_facts, swap};

use crate::node::arbiter::cluster_copy::{
    ArbiterCopyProgress, CopyClient, CopyFailure, Form, Overwrite, Store, Stored,
};
use crate::node::arbiter::record::Arbitration;
use crate::node::parts::NodeParts;
use crate::opaque::Opaque;
use crate::{maintenance_timer, task};

/// Minimum delay between two writes of changes for which nobody waits.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Maximum delay between two writes, as long as the copy fits into the store.
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// Within those bounds, the delay limits encoding the copy, and writing it whole, to this many bytes per second.
const BYTES_PER_SECOND: u32 = 256 << 10;
/// Delay after a copy that was too large.
const PAUSE_IF_OUTGROWN: Duration = Duration::from_secs(10);

/// Number of consecutive lost races that don't count as a problem. The winner of a race has stored a copy too, unless
/// the store reports nothing but conflicts.
const OUTRUN_MAX: u32 = 3;

/// For this many windows after a takeover, the copy is written as one text, so that a version that crashes immediately
/// can be rolled back.
const WHOLE_FOR_WINDOWS: u32 = 2;

/// Maximum number of windows between two attempts to erase the copy. A role without permissions for the parts fails
/// every attempt.
const ERASE_PAUSE_WINDOWS_MAX: u32 = 30;

/// What the node that writes the copy expects to happen to its cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outlook {
    Continues,
    /// The node is stopping, and may be missing changes that other nodes have.
    Unknown,
    /// All nodes have stopped their children, and this one has all changes.
    Ends,
}

impl Outlook {
    fn of(parts: &NodeParts) -> Self {
        if parts.lifecycle.is_stopping() { Self::Unknown } else { Self::Continues }
    }
}

/// Starts the tasks of a node whose arbiter keeps a copy.
pub(super) fn start(parts: &Arc<Opaque<NodeParts>>, arbitration: &Arc<Arbitration>) {
    super::spawn(parts, write_copies(Arc::clone(parts), Arc::clone(arbitration)));
    super::spawn(parts, restoring::restore_directories(Arc::clone(parts), Arc::clone(arbitration)));
    if let Some(user) = arbitration.unwanted_copy.lock().take() {
        let store = Store::new(user, arbitration.window, arbitration.cookies.clone());
        super::spawn(parts, erase(Arc::clone(parts), store, arbitration.window));
    }
}

/// Stores a copy whenever something has changed, or the store has lost it.
async fn write_copies(parts: Arc<Opaque<NodeParts>>, arbitration: Arc<Arbitration>) {
    let Some(copy_client) = &arbitration.copy_client else { return };
    let mut local_copy: Option<ClusterCopy> = None;
    let mut stored: Option<Stored> = None;
    let mut stored_at = parts.clock.now();
    let mut checked_at = parts.clock.now();
    let mut pause = PAUSE_MIN;
    let mut outrun = 0;
    loop {
        let mut paused = pin!(maintenance_timer::pause(std::mem::replace(&mut pause, PAUSE_MIN)));
        let mut has_confirmed = false;
        loop {
            tokio::select! {
                biased;
                () = &mut paused => break,
                () = parts.runtime.names.peers().copy_waits.wait_for_any() => {}
            }
            confirming::confirm(&parts, &arbitration, copy_client, &mut local_copy).await;
            has_confirmed = true;
            stored = None;
        }

        let Some(lineage) = renewed_lineage(&parts) else {
            if !has_confirmed {
                local_copy = None;
                confirming::look_up_room(&parts, &arbitration, copy_client).await;
            }
            copy_client.store.forget_seal();

            stored_at = parts.clock.now();
            // During an outage no other node writes the copy, so its age keeps rising here.
            if parts.runtime.lease_guard.is_open() {
                *copy_client.progress.lock() = None;
            }
            continue;
        };

        seal(copy_client).await;

        // The check also finds a dead connection before a change needs it.
        if let Some(last) = &stored
            && parts.clock.now().since(checked_at) >= arbitration.window / 4
        {
            checked_at = parts.clock.now();
            if copy_client.store.holds(last).await != Ok(true) {
                stored = None;
            }
        }

        let previous =
            local_copy.take().filter(|it| it.holder == lineage).unwrap_or_else(|| ClusterCopy::new(lineage));
        let (current, has_changed) = refresh(&parts, previous).await;
        let current = local_copy.insert(current);

        let copy_status = arbitration.copy_status();
        let form = pick_form(&parts, &arbitration, copy_client);
        let is_current = !has_changed && copy_status.is_valid && !copy_status.is_behind();
        stored = stored.filter(|it| is_current && it.has_form(form));
        if let Some(stored) = &stored {
            stored_at = copy_client.note_current(&parts.clock, stored);
            continue;
        }

        copy_client.progress.lock().get_or_insert(ArbiterCopyProgress { len: 0, current_at: stored_at });
        let outcome = store_copy(&parts, &arbitration, copy_client, current, Outlook::of(&parts), &[]).await;
        confirming::note_room(&parts, copy_client, &outcome);

        outrun = if matches!(outcome, Err(CopyFailure::Outrun)) { outrun + 1 } else { 0 };
        match &outcome {
            Ok(stored) => {
                stored_at = copy_client.note_current(&parts.clock, stored);
                let size = u32::try_from(stored.header.len).unwrap_or(u32::MAX);
                pause = (Duration::from_secs(1) * size / BYTES_PER_SECOND).clamp(PAUSE_MIN, PAUSE_MAX);
            }
            Err(CopyFailure::TooLarge { .. }) => pause = PAUSE_IF_OUTGROWN,
            Err(CopyFailure::Outrun) if outrun <= OUTRUN_MAX => continue,
            Err(err) if parts.clock.now().since(stored_at) < arbitration.window / 2 => {
                tracing::debug!(why = %err, "copy of the children not stored, retrying");
                continue;
            }
            Err(_) => {}
        }
        if record_outcome(&parts, &arbitration, copy_client, lineage, &outcome).await {
            stored = outcome.ok();
        }
    }
}

async fn seal(copy_client: &CopyClient) {
    if let Err(err) = copy_client.store.seal().await {
        tracing::debug!(why = %err, "copy of the children not sealed for the present cookies, retrying");
    }
}

/// Empties the store once all members have the copy turned off. Nothing would restore that copy, and it may contain secrets.
async fn erase(parts: Arc<Opaque<NodeParts>>, store: Store, window: Duration) {
    let mut windows = 1;
    loop {
        maintenance_timer::pause(window * windows).await;
        if !is_turned_off(&parts) {
            continue;
        }
        let Err(err) = store.erase(|| is_turned_off(&parts)).await else { return };
        if windows == 1 {
            tracing::warn!(why = %err, "copy of the children not fully erased, retrying");
        }
        windows = (windows + 1).min(ERASE_PAUSE_WINDOWS_MAX);
    }
}

fn is_turned_off(parts: &NodeParts) -> bool {
    let Some(snapshot) = parts.view.snapshots.newest() else { return false };
    let mut serving = snapshot.servers().filter(|it| it.status.may_serve());
    renewed_lineage(parts).is_some() && !serving.any(|it| it.info.shows(Mark::KeepsCopy))
}

/// Returns this node's generation, if the node serves in it and has lately renewed its record.
fn renewed_lineage(parts: &NodeParts) -> Option<Lineage> {
    let snapshot = parts.view.snapshots.newest()?;
    let lineage = Lineage::from(&*snapshot);
    let has_renewed = parts.runtime.lease.permit().own_end(lineage) > parts.clock.now();
    // A restore that takes long doesn't make the copy fall behind.
    let is_restored = !parts.runtime.names.table().awaits_copy();
    (has_renewed && is_restored && serves_in(parts, lineage)).then_some(lineage)
}

/// Returns whether this node serves in a generation, under its permit. Then no successor exists.
fn serves_in(parts: &NodeParts, lineage: Lineage) -> bool {
    let snapshot = parts.view.snapshots.newest();
    snapshot.is_some_and(|it| Lineage::from(&*it) == lineage && !has_outsiders(&it))
        && parts.runtime.lease_guard.is_open()
}

/// Adds what this node has of a generation to a copy of it. Also returns whether that has changed its contents.
async fn refresh(parts: &NodeParts, mut copy: ClusterCopy) -> (ClusterCopy, bool) {
    let lineage = copy.holder;
    let current = || parts.view.snapshots.newest().filter(|it| Lineage::from(&**it) == lineage);
    let Some(snapshot) = current() else { return (copy, false) };

    let table = parts.runtime.names.table().clone();
    let moved: Vec<_> = directories().filter(|id| table.position(*id) > copy.position(*id)).collect();
    let mut captured = Vec::new();
    if !moved.is_empty() {
        let capture = move |id| Some((id, table.contents(id, Era::of(&snapshot, id))?));
        let capturing = task::spawn_blocking(move || moved.into_iter().filter_map(capture).collect());
        captured = capturing.await.unwrap_or_default();
    }

    // The table may be that of another cluster by now.
    let configuration = parts.configuration.of(lineage.cluster);
    let Some(snapshot) = current() else { return (copy, false) };
    let mut has_changed = false;
    if parts.configuration.is_up_to_date(snapshot.cluster)
        && let Some(configuration) = configuration
    {
        has_changed = copy.update_configuration(&configuration);
    }
    for (id, (position, contents)) in captured {
        has_changed |= copy.update_directory(id, position, Arc::new(contents));
    }
    (copy, has_changed)
}

/// The copy is whole whenever an earlier release may be the next to read it.
fn pick_form(parts: &NodeParts, arbitration: &Arbitration, copy_client: &CopyClient) -> Form {
    let since_adoption =
        arbitration.state.lock().watch.known().and_then(|it| it.copy_status.since_adoption(it.time));
    let is_new = since_adoption.is_some_and(|time| time < arbitration.window * WHOLE_FOR_WINDOWS);
    if is_new || parts.lifecycle.is_stopping() || !copy_client.store.takes_parts() {
        return Form::Whole;
    }
    Form::Parts
}

/// Brings the stored copy up to `local_copy`. If changes are `awaited`, it is enough that the stored copy has those.
async fn store_copy(
    parts: &NodeParts,
    arbitration: &Arbitration,
    copy_client: &CopyClient,
    local_copy: &ClusterCopy,
    outlook: Outlook,
    awaited: &[CopyPoint],
) -> Result<Stored, CopyFailure> {
    let took_parts = copy_client.store.takes_parts();
    let attempt = || try_storing(parts, arbitration, copy_client, local_copy, outlook, awaited);
    let outcome = attempt().await;
    if outcome.is_err() && took_parts && !copy_client.store.takes_parts() {
        return attempt().await;
    }
    outcome
}

async fn try_storing(
    parts: &NodeParts,
    arbitration: &Arbitration,
    copy_client: &CopyClient,
    local_copy: &ClusterCopy,
    outlook: Outlook,
    awaited: &[CopyPoint],
) -> Result<Stored, CopyFailure> {
    // A directory that is lost must not hold up the changes of the others.
    if awaited.is_empty() && !local_copy.is_complete() {
        return Err(CopyFailure::Incomplete);
    }

    if outlook != Outlook::Continues && awaited.is_empty() {
        seal(copy_client).await;
    }
    let mut fetched = copy_client.store.read().await?;
    let (mut next, is_news, reason) = match fetched.copy.take_if(|it| it.holder == local_copy.holder) {
        // Its positions are ahead of its contents, so a merge would take too little.
        Some(stored) if fetched.stored.header.is_pruned => {
            if !local_copy.is_complete() || !local_copy.covers(&stored) {
                return Err(CopyFailure::Incomplete);
            }
            (local_copy.clone(), true, Overwrite::Update)
        }
        Some(stored) if !awaited.is_empty() && awaited.iter().all(|point| stored.has(*point)) => {
            return Ok(fetched.stored);
        }
        Some(mut stored) => {
            // Even equal contents need their later position, or a slower node could write a state from between.
            let is_news = stored.merge(local_copy) || !awaited.is_empty();
            (stored, is_news, Overwrite::Update)
        }
        // Check the permit after the read. Then the copy that was read can't be a successor's, and any later copy makes
        // the swap fail.
        None if local_copy.is_complete() && serves_in(parts, local_copy.holder) => {
            fetched =
                preserving::make_way(parts, arbitration, copy_client, local_copy.holder, fetched).await?;
            (local_copy.clone(), true, Overwrite::Replacement)
        }
        None => return Err(CopyFailure::Incomplete),
    };

    let was_final = next.is_final;
    next.is_final = outlook == Outlook::Ends || (outlook == Outlook::Unknown && was_final);
    let form = pick_form(parts, arbitration, copy_client);
    if !is_news && next.is_final == was_final && fetched.stored.has_form(form) {
        return Ok(fetched.stored);
    }

    // The record's time rises from one cluster to the next, whatever the clocks say.
    let record_time =
        arbitration.state.lock().watch.known().filter(|it| it.holder == local_copy.holder).map(|it| it.time);
    let time = record_time.or(fetched.time()).unwrap_or_default();
    copy_client.store.replace(fetched, next, time, form, reason).await
}

/// Returns what health reports about the copy. A cluster with disks doesn't depend on the copy.
pub(super) fn concern(
    parts: &NodeParts,
    copy_client: &CopyClient,
    copy_status: CopyStatus,
) -> Option<(ArbiterConcern, String)> {
    if parts.runtime.lease_guard.is_open() {
        *copy_client.obstacle.lock() = None;
    }
    if let Some(obstacle) = copy_client.obstacle() {
        return Some((ArbiterConcern::Waiting, obstacle));
    }
    if !parts.identity.info.shows(Mark::InMemory) {
        return None;
    }

    let len_max = copy_client.store.len_max;
    let advice = "delete metadata, delete the kept states of children with `tumen children delete-states`, let them expire with \
        `Supervision::keep_state_for`, keep less data in children, or use an arbiter with more capacity";
    Some(match copy_status.problem? {
        CopyProblem::Large => (
            ArbiterConcern::CopyLarge,
            format!("the copy of the children takes over 75 % of the arbiter's {len_max} bytes; {advice}"),
        ),
        CopyProblem::Outgrown => (
            ArbiterConcern::CopyBehind,
            format!(
                "the copy of the children exceeds the arbiter's {len_max} bytes, so saves fail, or outside the mode \
                 strong are lost if all nodes stop; {advice}"
            ),
        ),
        CopyProblem::Failing => (
            ArbiterConcern::CopyBehind,
            "the copy of the children is not stored, so saves fail, or outside the mode strong are lost if all nodes stop; \
             the leader's log has the reason"
                .to_owned(),
        ),
    })
}

/// Writes the outcome of an attempt to store the copy into the record. Returns false if the record doesn't show it yet.
async fn record_outcome(
    parts: &NodeParts,
    arbitration: &Arbitration,
    copy_client: &CopyClient,
    lineage: Lineage,
    outcome: &Result<Stored, CopyFailure>,
) -> bool {
    let problem = match outcome {
        Ok(stored) if stored.header.len > copy_client.store.len_max / 4 * 3 => Some(CopyProblem::Large),
        Ok(_) => None,
        Err(CopyFailure::TooLarge { .. }) => Some(CopyProblem::Outgrown),
        Err(_) => Some(CopyProblem::Failing),
    };
    let after =
        |before: CopyStatus| CopyStatus { is_valid: before.is_valid || outcome.is_ok(), problem, ..before };
    let before = arbitration.copy_status();
    if after(before) == before {
        return true;
    }
    if let Err(err) = outcome {
        tracing::warn!(why = %err, "copy of the children not stored, changes are lost if all nodes stop");
    }

    let mut store = arbitration.store.lock().await;
    if arbitration.read(&parts.clock, &mut store).await.is_err() {
        return false;
    }
    let local = collect_facts(parts, arbitration);
    let renewal = arbitration.state.lock().watch.early_renewal(&local);
    let Some(mut record) = renewal.filter(|it| it.holder == lineage && !local.has_outsiders) else {
        return false;
    };
    record.copy_status = after(record.copy_status);
    let is_recorded = swap(parts, arbitration, &mut store, &record).await == Ok(true);
    // This renewal postpones the next round, which reports to health.
    arbitration.round_wanted.notify_one();
    is_recorded
}
