//! How many zones a quorum can spare, and the zones that look like mistakes.
//!
//! A node without a zone may be in any of them, so it counts as lost together with the first one.

use crate::SortedMap;
use crate::cluster::membership::member::Zone;
use crate::cluster::placement::snapshot::Snapshot;
use crate::sorting::SharedSort;

/// Returns the number of zones that may fail, whichever they are, while `least` of these nodes remain.
pub(crate) fn spare<'a>(nodes: impl Iterator<Item = Option<&'a Zone>>, least: usize) -> usize {
    let mut sizes: Vec<usize> = sizes(nodes).values().copied().collect();
    sizes.shared_sort_by(|a, b| b.cmp(a));

    let mut left: usize = sizes.iter().sum();
    let mut spare = 0;
    for size in sizes {
        left -= size;
        if left < least {
            break;
        }
        spare += 1;
    }
    spare
}

/// Returns the zones of `count` of these nodes, chosen so that they can spare the most zones. Nodes without a zone add
/// nothing, and are left out.
pub(crate) fn spread<'a>(nodes: impl Iterator<Item = Option<&'a Zone>>, count: usize) -> Vec<&'a Zone> {
    let sizes = sizes(nodes);
    let mut chosen = Vec::new();
    for round in 0..sizes.values().copied().max().unwrap_or(0) {
        chosen.extend(sizes.iter().filter(|(_, size)| **size > round).map(|(zone, _)| *zone));
    }
    chosen.truncate(count);
    chosen
}

/// Returns the number of these nodes in each zone.
pub(crate) fn sizes<'a>(nodes: impl Iterator<Item = Option<&'a Zone>>) -> SortedMap<&'a Zone, usize> {
    let mut sizes = SortedMap::new();
    for zone in nodes.flatten() {
        *sizes.entry(zone).or_default() += 1;
    }
    sizes
}

/// Describes the members without a zone, if others have one, and the zones that differ only in case or punctuation.
pub(crate) fn mistakes(snapshot: &Snapshot) -> Vec<String> {
    let zones = sizes(snapshot.servers().map(|member| member.info.zone.as_ref()));
    let mut mistakes = Vec::new();

    let missing = snapshot.servers().filter(|member| member.info.zone.is_none());
    let missing: Vec<&str> = missing.map(|member| member.name().as_str()).collect();
    if !zones.is_empty() && !missing.is_empty() {
        mistakes.push(format!("no zone is set on {}, although other nodes have one", missing.join(", ")));
    }

    let mut spellings: SortedMap<String, Vec<&str>> = SortedMap::new();
    for zone in zones.keys() {
        let letters: String = zone.0.chars().filter(char::is_ascii_alphanumeric).collect();
        spellings.entry(letters.to_ascii_lowercase()).or_default().push(&zone.0);
    }
    for similar in spellings.values().filter(|similar| similar.len() > 1) {
        mistakes.push(format!("the zones {} differ only in case or punctuation", similar.join(" and ")));
    }
    mistakes
}
