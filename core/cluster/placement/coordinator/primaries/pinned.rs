//! Keeps [pinned](crate::cluster::placement::pins) primaries on their nodes.
//!
//! ```text
//!  present rows ─ hide the pins ─▶ strategy ─ apply the pins ─▶ promote: the former primary stays until the new one is in sync
//! ```
//!
//! The strategy is shown each pinned primary on the node where the strategy had placed it. Otherwise the strategy would
//! move other partitions to compensate.

use crate::assignment::Layout;
use crate::cluster::membership::member::Member;
use crate::cluster::placement::draft::{ReplicaList, put_first};
use crate::cluster::placement::pins::Pins;
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::NodeName;

/// The pins that apply to one draft.
pub(crate) struct PinnedPrimaries(Vec<Pinned>);

struct Pinned {
    index: usize,
    node: NodeName,
    origin: Option<NodeName>,
}

impl PinnedPrimaries {
    pub(crate) fn new(
        pins: &Pins,
        snapshot: &Snapshot,
        members: &[Member],
        may_lead: &dyn Fn(&Member) -> bool,
    ) -> Self {
        let mut pinned = Vec::new();
        for index in pins.partitions().filter(|index| *index < snapshot.users().spec.partitions) {
            if let Some(member) = pins.primary(index, members).filter(|member| may_lead(member)) {
                let origin = pins.origin(index, &snapshot.members).map(|origin| origin.name().clone());
                pinned.push(Pinned { index: index as usize, node: member.name().clone(), origin });
            }
        }
        Self(pinned)
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the present layout as it would be without the pins.
    pub(crate) fn hide_in_rows(&self, layout: Layout, replication: u32) -> Layout {
        self.edit(layout, &|row, node, origin| {
            if row.len() > replication as usize && row[0] != node {
                // The pinned node's replica is still being built.
                row.retain(|it| *it != node);
            }
            match row.iter().position(|it| *it == origin) {
                Some(at) => row.swap(0, at),
                None if row.is_empty() => {}
                None => row[0] = origin,
            }
        })
    }

    /// Returns the layout of the in-sync replicas as it would be without the pins.
    pub(crate) fn hide_in_sync(&self, layout: Layout) -> Layout {
        self.edit(layout, &|row, _, origin| {
            if !row.contains(&origin) {
                row.push(origin);
            }
        })
    }

    /// Puts each pinned node first in its row of the users' partitions.
    pub(crate) fn apply(&self, rows: &mut [ReplicaList], snapshot: &Snapshot, members: &[Member]) {
        let zone_of = |node: &NodeName| members.iter().find(|it| it.name() == node)?.info.zone.as_ref();
        for Pinned { index, node, origin } in &self.0 {
            let row = &mut rows[*index];
            if !row.contains(node) {
                // The pinned node replaces the replica in its own zone, so that zones stay spread, or else a replica
                // that isn't built yet.
                let copies = &snapshot.users().assignments[*index].copies;
                let replaced = row.iter().enumerate().min_by_key(|(_, name)| {
                    let exists = copies.iter().any(|at| snapshot.members[*at as usize].name() == *name);
                    (zone_of(name) != zone_of(node), exists, origin.as_ref() != Some(*name))
                });
                if let Some((at, _)) = replaced {
                    row.remove(at);
                }
            }
            put_first(row, node.clone());
        }
    }

    /// Calls `change` with each pinned row, its node and its origin.
    fn edit(&self, layout: Layout, change: &dyn Fn(&mut Vec<u32>, u32, u32)) -> Layout {
        if self.is_empty() {
            return layout;
        }
        let mut rows: Vec<Vec<u32>> = layout.rows().map(<[u32]>::to_vec).collect();
        for pinned in &self.0 {
            let origin = pinned.origin.as_ref().and_then(|origin| layout.index_of(origin));
            if let Some((node, origin)) = layout.index_of(&pinned.node).zip(origin) {
                change(&mut rows[pinned.index], node, origin);
            }
        }

        let mut edited = Layout::new(layout.nodes().to_vec());
        rows.iter().for_each(|row| edited.push_row(row));
        edited
    }
}
