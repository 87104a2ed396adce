//! The saved states that have outlived their children. A task keeps the dropped ones in the cluster's health.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tumen_actors::supervision::Reported;
use tumen_actors::upkeep;
use tumen_core::SortedMap;
use tumen_core::names::ending::{self, Cause, Note, Register};
use tumen_core::names::{Name, directory_of};
use tumen_core::supervision::{ActorName, Role, Trouble};

use super::handle::Node;
use crate::text::text_of;

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The saved state or the schedules of a child that has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChildState {
    /// Name of the child.
    pub name: String,
    /// Its kind, if the cluster still knows it.
    pub kind: Option<String>,
    /// Name of its last owner.
    pub owner: Option<String>,
    /// Why the child ended. For a kept state mostly `given_up`, `start_failed`, `shard_removed` or `suspended`, and for a
    /// dropped one `escalated` or `replaced`.
    pub reason: String,
}

impl ChildState {
    pub(super) fn of(note: &Note) -> Self {
        Self {
            name: text_of(note.child.as_bytes()),
            kind: note.kind.as_ref().map(ToString::to_string),
            owner: note.owner.as_ref().map(|owner| text_of(owner.as_bytes())),
            reason: note.cause.as_str().to_owned(),
        }
    }

    /// An older version or a restore can leave a state without a note.
    pub(super) fn without_note(name: &Name) -> Self {
        let reason = Cause::Suspended.as_str().to_owned();
        Self { name: text_of(name.as_bytes()), kind: None, owner: None, reason }
    }
}

/// Reports the dropped states of the directories that this node leads. Runs for as long as the node.
pub(super) async fn report_dropped(node: Node) {
    let mut reported: SortedMap<Name, Reported> = SortedMap::new();
    loop {
        upkeep::pause(CHECK_EVERY).await;
        let mut before = std::mem::take(&mut reported);
        let Some(snapshot) = node.snapshot() else { continue };
        // An older node drops a whole report if it doesn't know one of its troubles.
        if ending::older_member(&snapshot).is_some() {
            continue;
        }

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
    let why = match note.cause {
        Cause::Escalated => "`escalate()` deleted it, and `escalate_keeping_state()` would keep it",
        _ => "another child replaced it or its owner",
    };
    let detail =
        format!("{why}; `tumen children states` lists all, and `tumen children dismiss` ends this report");

    let ChildState { name, kind, .. } = ChildState::of(note);
    let actor = ActorName::new(Role::Child, kind.as_deref().unwrap_or("unknown"), name);
    node.runtime().lease_guard().overseer().report(actor, Trouble::StateDropped, detail)
}
