//! Connects [`Crashes`] to its node: to unclean exits, to the findings in the cluster configuration, and to health.

mod presence;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tumen_core::SortedMap;
use tumen_core::cluster::configuration::ExpectedVersion;
use tumen_core::cluster::membership::gossip::Liveness;
use tumen_core::cluster::membership::member::Status;
use tumen_core::crashes::{Finding, OwnedWork, Suspension, Verdicts, fingerprint};
use tumen_core::ids::NodeBoot;
use tumen_core::supervision::{ActorName, HandlerKind, Trouble};

use self::presence::LostVotes;
use crate::crashes::{AttemptsFile, Crashes, Process};
use crate::maintenance_timer;
use crate::node::configuration::settings::Settings;
use crate::node::parts::NodeParts;
use crate::opaque::Opaque;
use crate::supervision::{ActorTracker, Reported};
use crate::transport::Event;

/// Interval of the checks while the node is alert.
const TICK: Duration = Duration::from_millis(100);
/// Deadline for one change of the configuration.
const WRITE_WITHIN: Duration = Duration::from_secs(2);

/// Logs the application code in which this node's previous process crashed.
pub(crate) fn log_last_crash(actor_tracker: &ActorTracker) {
    for Finding { work, .. } in actor_tracker.crashes().process().iter().flat_map(|process| &process.found) {
        let running = describe(actor_tracker, work);
        tracing::warn!(actor = %work.actor, running, "previous process of this node crashed in the application's code");
    }
}

/// Returns the candidate paths for the node's attempts file, the best first. Returns none if the next run could not
/// find the file.
pub(crate) fn files_of(settings: &Settings) -> Vec<PathBuf> {
    if let Some(dir) = &settings.data_dir {
        return vec![dir.join("attempts")];
    }
    if !settings.is_findable {
        return Vec::new();
    }
    // Nodes of several clusters may share these directories.
    let Settings { cluster, name, address, state_dir, runtime_dir, .. } = settings;
    let node = fingerprint(format!("{cluster}+{name}+{address}").as_bytes());
    state_dir.iter().chain(runtime_dir).map(|dir| dir.join(format!("{node:016x}.attempts"))).collect()
}

/// Reads what the last run has left, and starts the tasks. None of the application's code has run yet.
pub(crate) fn start(parts: &Arc<Opaque<NodeParts>>, files: &[PathBuf], has_disk: bool) {
    for path in files {
        let Err(error) = open(parts, path, has_disk) else { break };
        if Some(path) == files.last() {
            tracing::warn!(file = %path.display(), %error, "file of attempts not created, so code that crashes this node is not found");
        }
    }

    let alerted = Arc::new(Notify::new());
    let alerting = Arc::clone(&alerted);
    let lost_votes = LostVotes::default();
    let losing = lost_votes.clone();
    let weak_parts = Arc::downgrade(parts);
    let listener = Arc::new(move |event| {
        if let Event::SessionDown { peer, .. } = event
            && let Some(parts) = weak_parts.upgrade()
            && may_have_crashed(&parts, &peer)
        {
            losing.handle_crashed(&parts, &peer);
            crashes_of(&parts).handle_unclean_end();
            alerting.notify_one();
        }
    });
    parts.members.sessions().subscribe("crashes", listener);
    // The application's threads may be busy with the very code that is about to crash.
    let control = parts.transport.control_runtime();
    let following = follow(Arc::clone(parts), alerted, lost_votes, CleanEnd(crashes_of(parts).clone()));
    parts.lifecycle.spawn_on_until_stopping(&control, Box::pin(following));
}

/// Removes the attempts file when the node's tasks are dropped, which doesn't happen in a crash.
struct CleanEnd(Crashes);

impl Drop for CleanEnd {
    fn drop(&mut self) {
        if let Some(process) = self.0.process() {
            process.file.remove();
        }
    }
}

fn open(parts: &NodeParts, path: &Path, has_disk: bool) -> std::io::Result<()> {
    let crashes = crashes_of(parts);
    let now = parts.clock.unix();
    let (file, left) = AttemptsFile::open(path.to_owned(), parts.id.node.as_str(), now)?;
    let found = left.iter().flatten().filter(|finding| finding.at == now).cloned().collect();
    crashes.set_process(Process { file, clock: parts.clock, has_disk, found });
    if let Some(findings) = left {
        crashes.handle_unclean_end();
        crashes.update(|known| known.add(&findings));
    }
    Ok(())
}

/// Returns whether a peer whose session has closed may have crashed. A node that stops gracefully leaves the gossip, or
/// announces its departure, before its sessions close.
fn may_have_crashed(parts: &NodeParts, peer: &NodeBoot) -> bool {
    let has_left =
        parts.members.view().nodes.iter().any(|it| *it.name() == peer.node && it.state == Liveness::Left);
    let has_departed = parts.view.snapshots.newest().is_some_and(|snapshot| {
        snapshot
            .member(peer.node.as_str())
            .is_none_or(|it| it.id() == peer && matches!(it.status, Status::Leaving | Status::Away))
    });
    !has_left && !has_departed
}

async fn follow(
    parts: Arc<Opaque<NodeParts>>,
    alerted: Arc<Notify>,
    lost_votes: LostVotes,
    _clean_end: CleanEnd,
) {
    let crashes = crashes_of(&parts);
    let store = &parts.configuration.store;
    let mut versions = store.subscribe_version();
    let mut reports = Reports::default();

    loop {
        let committed = Finding::all_in(store.view().configuration());
        crashes.update(|findings| findings.handle_committed(committed));
        crashes.handle_tick(parts.clock.now(), || presence::of(&parts, &lost_votes));
        reports.refresh(&parts);
        prune_file(&parts);

        let write = crashes.update(|findings| findings.next_write(parts.clock.unix()));
        let has_work = write.is_some() || crashes.is_alert();
        if let Some((key, value)) = write
            && parts.view.leader.current().is_some()
        {
            match parts.configuration.write(key.clone(), ExpectedVersion::Anything, value, WRITE_WITHIN).await
            {
                Ok(_) => crashes.update(|findings| findings.handle_written(&key)),
                Err(error) => tracing::debug!(%error, "finding about a crash not committed, retrying"),
            }
        }

        tokio::select! {
            biased;
            _ = versions.changed() => {}
            () = alerted.notified() => {}
            () = maintenance_timer::sleep(TICK), if has_work => {}
        }
    }
}

/// Drops the findings that the file no longer needs. A cluster without disks can lose its configuration in the next
/// crash, so there the file keeps all valid findings.
fn prune_file(parts: &NodeParts) {
    let crashes = crashes_of(parts);
    let Some(Process { file, has_disk, .. }) = crashes.process() else { return };
    file.retain(|kept| crashes.update(|all| all.counts(kept) && !(*has_disk && all.is_committed(kept))));
}

/// The blocked work in health. Only the leader reports it, because all nodes know the same.
#[derive(Default)]
struct Reports {
    verdicts: Option<Arc<Verdicts>>,
    reported: Vec<Reported>,
}

impl Reports {
    fn refresh(&mut self, parts: &NodeParts) {
        let leads = parts.view.leader.current().is_some_and(|leader| leader == parts.id.node);
        let verdicts = leads.then(|| crashes_of(parts).verdicts());
        if verdicts.as_ref().map(Arc::as_ptr) == self.verdicts.as_ref().map(Arc::as_ptr) {
            return;
        }
        let actor_tracker = parts.runtime.lease_guard.actor_tracker();
        let details = verdicts.iter().flat_map(|verdicts| details(actor_tracker, verdicts));
        let next: Vec<_> = details.map(|(actor, detail)| report(actor_tracker, actor, detail)).collect();
        // Drop the previous reports last, so that an actor stays in the health report without a gap.
        drop(std::mem::replace(&mut self.reported, next));
        self.verdicts = verdicts;
    }
}

/// One text for each actor with blocked work, and for each kind with a function that is blocked for all its actors.
fn details(actor_tracker: &ActorTracker, verdicts: &Verdicts) -> SortedMap<ActorName, String> {
    let mut details = SortedMap::new();
    for verdict in verdicts.blocked() {
        let actor = &verdict.work.actor;
        let running = describe(actor_tracker, &verdict.work);
        details.insert(actor.clone(), format!("{running}: {}", Suspension::Culprit(verdict.nodes.clone())));
        if let Err(err) = verdicts.check_code(&verdict.work.as_work()) {
            details.insert(ActorName::new(actor.role, actor.kind.as_str(), ""), format!("{running}: {err}"));
        }
    }
    details
}

fn report(actor_tracker: &ActorTracker, actor: ActorName, detail: String) -> Reported {
    let crashes = actor_tracker.crashes().clone();
    actor_tracker.report(actor.clone(), Trouble::CrashesNode, detail).on_restart(move || {
        let is_named = |name: &str| actor.name.is_empty() || name == actor.name;
        crashes.forget(|work| work.role == actor.role && work.kind == actor.kind && is_named(work.name));
    })
}

fn describe(actor_tracker: &ActorTracker, work: &OwnedWork) -> String {
    match work.activity {
        HandlerKind::Message(message) => return format!("message {}", actor_tracker.message_name(message)),
        HandlerKind::Timer if work.content == 0 => "a timer",
        HandlerKind::Timer => "a reminder",
        HandlerKind::Start => "its start",
        HandlerKind::HandOver => "its handover",
        HandlerKind::Stop => "its stop",
        HandlerKind::Other => "a hook",
    }
    .to_owned()
}

fn crashes_of(parts: &NodeParts) -> &Crashes {
    parts.runtime.lease_guard.actor_tracker().crashes()
}
