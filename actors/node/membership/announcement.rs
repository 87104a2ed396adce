//! What this node announces to the others: its kinds, its features, and how it was started.

use tumen_core::cluster::membership::member::Announcement;
use tumen_core::cluster::membership::node_facts::NodeFacts;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::placement::coordinator;
use tumen_core::cluster::placement::snapshot::Mode;

use crate::calls::{Kinds, WorkerKind};
use crate::node::arbiter::record::Arbitration;
use crate::node::configuration::settings::Settings;

/// Returns the announcement of a node with these kinds of workers.
pub(crate) fn of(settings: &Settings, kinds: &Kinds, arbitration: Option<&Arbitration>) -> Announcement {
    let serves = !settings.is_caller;
    let has_strong_kind = kinds.modes().iter().any(|(_, mode)| *mode == Some(Mode::Strong));
    let children = &settings.child_kinds;
    let declared = settings.declared_in_extension();
    let marks = [
        (Mark::InMemory, settings.storage().is_none()),
        (Mark::Bootstraps, settings.may_bootstrap),
        (Mark::Caller, settings.is_caller),
        (Mark::Arbiter, serves && settings.arbiter.is_some()),
        (Mark::KeepsCopy, arbitration.is_some_and(Arbitration::keeps_copy)),
        (Mark::LimitsStarts, children.iter().any(|kind| children.policy(kind).concurrent_starts().is_some())),
        (Mark::Replicates, serves && kinds.iter().any(WorkerKind::is_replicated)),
        (Mark::StartsCanFail, serves && kinds.iter().any(|kind| kind.has_start)),
        (Mark::StrongKind, serves && has_strong_kind),
        (Mark::Projects, serves && declared.has_projections),
    ];

    let coordinator::Config { release, upgrade, chosen_mode, .. } = settings.coordinator;
    Announcement {
        workers: kinds.iter().map(|kind| kind.name.clone()).collect(),
        children: children.iter().cloned().collect(),
        unbalanced: children.iter().filter(|kind| !children.policy(kind).is_rebalanced()).cloned().collect(),
        entities: declared.kinds.into_iter().collect(),
        marks: marks.into_iter().filter(|(_, holds)| *holds).map(|(mark, _)| mark).collect(),
        labels: settings.labels.clone(),
        own_lease: settings.own_lease,
        loopback: settings.listens_on,
        facts: Some(NodeFacts {
            release,
            upgrade,
            chosen_mode,
            names: serves.then(|| settings.names.hash()),
        }),
    }
}
