//! Lists the saved states that have outlived their children, and keeps the dropped ones in the cluster's health.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tumen_actors::supervision::Reported;
use tumen_actors::upkeep;
use tumen_core::SortedMap;
use tumen_core::names::ending::{self, Cause, Note, Register};
use tumen_core::names::saved::{self, Saved};
use tumen_core::names::{Name, directory_of};
use tumen_core::supervision::{ActorName, Role, Trouble};

use super::{Admin, Node};
use crate::audit;
use crate::error::Result;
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
    fn of(note: &Note) -> Self {
        Self {
            name: text_of(note.child.as_bytes()),
            kind: note.kind.as_ref().map(ToString::to_string),
            owner: note.owner.as_ref().map(|owner| text_of(owner.as_bytes())),
            reason: note.cause.as_str().to_owned(),
        }
    }

    /// An older version or a restore can leave a state without a note.
    fn without_note(name: &Name) -> Self {
        let reason = Cause::Suspended.as_str().to_owned();
        Self { name: text_of(name.as_bytes()), kind: None, owner: None, reason }
    }
}

impl Admin<'_> {
    /// Returns the names that have no child, but whose saved state or schedules the cluster keeps, sorted. The next child with
    /// such a name continues with them. [`Node::terminate_child`] deletes them, for that name or an owner above it. This is a
    /// local read.
    ///
    /// ```no_run
    /// # fn f(node: tumen::Node) {
    /// for state in node.admin().kept_states() {
    ///     println!("{}: {}", state.name, state.reason);
    /// }
    /// # }
    /// ```
    pub fn kept_states(&self) -> Vec<ChildState> {
        let table = self.node.names().table();
        let has_child = |name: &Name| table.claim(name).is_some_and(|claim| claim.child().is_some());

        let mut states = SortedMap::new();
        for (key, meta) in table.select_meta(saved::KEY_PREFIX.as_bytes(), usize::MAX) {
            if let Some(Saved { name, state, .. }) = Saved::decode(&key, &meta.value)
                && !state.is_empty()
                && !has_child(&name)
            {
                states.insert(name.clone(), ChildState::without_note(&name));
            }
        }
        for note in table.notes(Register::Suspended) {
            if table.has_state(&note.child) && !has_child(&note.child) {
                states.insert(note.child.clone(), ChildState::of(&note));
            }
        }
        states.into_values().collect()
    }

    /// Returns the children whose saved state or schedules were deleted by [`escalate`](crate::ChildSpec::escalate), or because
    /// another kind took their name, sorted. Health reports them until they are [dismissed](Self::dismiss_dropped_states). This is
    /// a local read.
    pub fn dropped_states(&self) -> Vec<ChildState> {
        self.node.names().table().notes(Register::Dropped).iter().map(ChildState::of).collect()
    }

    /// Empties the list of [dropped states](Self::dropped_states), which ends their report in health. It deletes no state.
    ///
    /// # Errors
    /// A directory does not answer. Repeat the call.
    pub async fn dismiss_dropped_states(&self) -> Result<()> {
        let dismissed = dismiss(self.node).await;
        audit::record_program_call(self.node.name(), "dismiss the dropped states", &dismissed);
        dismissed
    }
}

async fn dismiss(node: &Node) -> Result<()> {
    for note in node.names().table().notes(Register::Dropped) {
        node.names().remove_meta(&Register::Dropped.key_of(&note.child), node.config().call_deadline).await?;
    }
    Ok(())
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
