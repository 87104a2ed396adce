//! Phase "keep": replicas stay where they are, as far as the limits of rows and zones allow.

use std::cmp::Reverse;

use crate::assignment::balanced::draft::LayoutDraft;
use crate::assignment::live_nodes::UNCAPPED_ZONE;

/// Adopts the rows of the previous layout. If a row is too long or has too many replicas in a zone, the members
/// furthest above their share are removed first, and the primary last.
pub(super) fn keep_replicas(draft: &mut LayoutDraft<'_>) {
    let mut counts = vec![0_u32; draft.load.len()];
    for partition in 0..draft.partitions {
        draft.previous.row(partition).iter().for_each(|node| counts[*node as usize] += 1);
    }
    let targets = draft.quota.round(&counts);
    let mut row = Vec::new();
    for partition in 0..draft.partitions {
        row.clear();
        row.extend_from_slice(draft.previous.row(partition));
        let primary = draft.previous.primaries[partition as usize];
        while let Some(zone) = find_excess(draft, &row) {
            let excess = |node: u32| i64::from(counts[node as usize]) - i64::from(targets[node as usize]);
            let evicted = (row.iter().copied())
                .filter(|node| zone.is_none_or(|zone| draft.live.zones[*node as usize] == zone))
                .max_by_key(|node| (excess(*node), *node != primary, Reverse(*node)));
            let Some(evicted) = evicted else { break };
            counts[evicted as usize] -= 1;
            row.retain(|node| *node != evicted);
        }
        row.iter().for_each(|node| draft.place(partition, *node));
    }
    draft.set_targets();
}

/// Returns the excess in a row: in one zone (`Some(Some(zone))`), or in the row as a whole (`Some(None)`).
fn find_excess(draft: &LayoutDraft<'_>, row: &[u32]) -> Option<Option<u32>> {
    if draft.live.zone_count > 0 && row.len() > draft.live.zone_cap as usize {
        for (at, node) in row.iter().enumerate() {
            let zone = draft.live.zones[*node as usize];
            let same = |other: &&u32| draft.live.zones[**other as usize] == zone;
            if zone != UNCAPPED_ZONE && row[at..].iter().filter(same).count() > draft.live.zone_cap as usize {
                return Some(Some(zone));
            }
        }
    }
    (row.len() > draft.row_width).then_some(None)
}
