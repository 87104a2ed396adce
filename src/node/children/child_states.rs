//! The saved states that have outlived their children. One task reports them in the cluster's health, and another
//! deletes those whose retention is over.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tumen_actors::cluster::health_monitor::Source;
use tumen_actors::supervision::Reported;
use tumen_actors::{maintenance_timer, task};
use tumen_core::cluster::health::Reason;
use tumen_core::names::children::declared::pause::{self, Paused};
use tumen_core::names::children::ending::{Cause, Note, Register};
use tumen_core::names::registry::request::Request;
use tumen_core::names::{Name, directory_of};
use tumen_core::supervision::{ActorName, Role, Trouble};
use tumen_core::{Kind, NodeName, SortedMap, UnixMillis};

use crate::error::{Error, Result};
use crate::node::handle::Node;
use crate::node::membership::unavailability;
use crate::text::text_of;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Health warns once a name directory is this full.
const DIRECTORY_LOW_PERCENT: u64 = 80;
/// Interval at which states are compared with the retention of their kinds.
const EXPIRE_EVERY: Duration = Duration::from_secs(10);
/// Number of states that are deleted at a time.
const DELETED_AT_ONCE: usize = 128;

/// The saved state or the schedules of a child that has exited.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChildState {
    /// Name of the child.
    pub name: String,
    /// The child's kind, if the cluster still knows it.
    pub kind: Option<String>,
    /// Name of the child's last parent.
    pub owner: Option<String>,
    /// Why the child exited. For a state that was kept, the reason is usually `idle`, `given_up`, `start_failed`,
    /// `shard_removed` or `suspended`. For a state that was dropped, it is `escalated` or `replaced`.
    pub reason: String,
    /// When the child exited, in milliseconds since 1970. `None` if the time is unknown, or if the state was
    /// dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
}

impl ChildState {
    pub(crate) fn of(note: &Note) -> Self {
        Self {
            name: text_of(note.child.as_bytes()),
            kind: note.kind.as_ref().map(ToString::to_string),
            owner: note.owner.as_ref().map(|owner| text_of(owner.as_bytes())),
            reason: note.cause.as_str().to_owned(),
            ended_at_ms: note.ended_at.filter(|_| note.cause.keeps()).map(|at| at.0),
        }
    }

    /// An older version or a restore can leave a state without a note.
    pub(crate) fn without_note(name: &Name) -> Self {
        let reason = Cause::Suspended.as_str().to_owned();
        Self { name: text_of(name.as_bytes()), kind: None, owner: None, reason, ended_at_ms: None }
    }
}

/// Deletes the kept states of a kind whose children exited at least `older_than` ago. Returns the number of these
/// children.
pub(crate) async fn delete_kept(node: &Node, kind: &Kind, older_than: Duration) -> Result<usize> {
    unavailability::check_all_names(node.runtime())?;
    let names = node.names();
    // A restore brings the states before their children.
    if node.runtime().lease_guard().restore_pause().blocks_timers() {
        return Err(Error::runtime_rejection(
            "no state was deleted, because a restore is unfinished; retry after it",
        ));
    }

    let now = node.runtime().lease_guard().clock().unix();
    let age = u64::try_from(older_than.as_millis()).unwrap_or(u64::MAX);
    let ended_by = (age > 0).then(|| UnixMillis(now.0.saturating_sub(age)));
    let records = names.table().select_meta(pause::KEY_PREFIX.as_bytes(), usize::MAX);
    let paused: Vec<Name> =
        records.iter().filter_map(|(_, meta)| Some(Paused::decode(&meta.value)?.name)).collect();
    let is_paused = |name: &Name| paused.contains(name);
    let orders = names.table().forest(|forest| forest.plan_deletion(kind, ended_by, is_paused));

    for orders in orders.chunks(DELETED_AT_ONCE) {
        let sent =
            orders.iter().map(|order| names.send(Request::Tree(order.clone()), node.config().call_deadline));
        if let Some(reason) = task::join_all(sent).await.into_iter().find_map(Result::err) {
            return Err(Error::failed(format!(
                "some of the states may be deleted, but not all ({reason}); repeat the deletion"
            )));
        }
    }
    // A command has no effect if a new child has taken the name first.
    Ok(orders.iter().filter(|order| !names.table().has_state(&order.name)).count())
}

/// Deletes the states that their kinds no longer keep. Runs for as long as the node, if it has such a kind.
pub(crate) async fn delete_expired(node: Node) {
    let retentions = node.names().state_retentions();
    while !retentions.is_empty() {
        maintenance_timer::pause(EXPIRE_EVERY).await;
        for (kind, retention) in &retentions {
            // One node is enough, and the primary of a directory may not have the kind.
            let Some(snapshot) = node.snapshot() else { break };
            let serves =
                |host: &NodeName| snapshot.member(host.as_str()).is_some_and(|it| it.status.may_serve());
            if node.names().hosts_of(kind).into_iter().find(serves).as_ref() != Some(node.name()) {
                continue;
            }

            match delete_kept(&node, kind, *retention).await {
                Ok(0) => {}
                Ok(children) => {
                    tracing::info!(%kind, children, ?retention, "kept states deleted after their retention");
                }
                Err(error) => tracing::debug!(%kind, %error, "kept states not deleted, retrying"),
            }
        }
    }
}

/// Reports a nearly full directory, and the dropped states of those that this node leads. Runs for as long as the node.
pub(crate) async fn report_to_health(node: Node) {
    let mut reported: SortedMap<Name, Reported> = SortedMap::new();
    loop {
        maintenance_timer::pause(CHECK_EVERY).await;
        let used = node.names().table().used_ratios();
        let percent = (used.names.max(used.meta) * 100.0) as u64;
        let reason = (percent >= DIRECTORY_LOW_PERCENT).then_some(Reason::DirectoryLow { percent });
        node.runtime().health().record(Source::new("directories"), reason);

        let mut before = std::mem::take(&mut reported);
        let Some(snapshot) = node.snapshot() else { continue };

        for note in node.names().table().notes(Register::Dropped) {
            if snapshot.primary_of(directory_of(&note.child)).is_some_and(|(primary, _)| primary == node.id())
            {
                let report = before.remove(&note.child).unwrap_or_else(|| report(&node, &note));
                reported.insert(note.child, report);
            }
        }
    }
}

fn report(node: &Node, note: &Note) -> Reported {
    let reason = match note.cause {
        Cause::Escalated => "`escalate()` deleted it, and `escalate_keeping_state()` would keep it",
        _ => "another child replaced it or its owner",
    };
    let detail = format!(
        "{reason}; `tumen children states` lists all, and `tumen children dismiss` clears this warning"
    );

    let ChildState { name, kind, .. } = ChildState::of(note);
    let actor = ActorName::new(Role::Child, kind.as_deref().unwrap_or("unknown"), name);
    node.runtime().lease_guard().actor_tracker().report(actor, Trouble::StateDropped, detail)
}
