//! Clusters and events of given sizes, for benchmarks, tables and demonstrations.
//!
//! This module uses no clock. To measure the duration, time [`Strategy::assign`] with [`Scenario::problem`].

use serde::{Deserialize, Serialize};

use crate::assignment::weights::WEIGHT_DEFAULT;
use crate::assignment::{AssignError, Candidate, Certificate, Layout, Problem, Strategy, certify};
use crate::ids::{NodeName, Zone};
use crate::random::mix;

/// Size of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    /// Number of nodes before the event.
    pub nodes: u32,
    /// Number of partitions.
    pub partitions: u32,
    /// Number of replicas of each partition.
    pub replication: u32,
    /// Number of zones, assigned to the nodes in turn. Zero: no node has a zone.
    pub zones: u32,
    /// Number of different weights, assigned to the nodes in turn: 100, 200 and so on.
    pub weights: u32,
}

/// Size of a typical cluster.
pub const SMALL: Size = Size { nodes: 64, partitions: 1_024, replication: 3, zones: 0, weights: 1 };

/// Largest supported size.
pub const LARGE: Size = Size { nodes: 1_000, partitions: 65_536, replication: 3, zones: 0, weights: 1 };

/// An event in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    /// A first placement.
    Fresh,
    /// A node joins.
    Join,
    /// A node leaves.
    Leave,
    /// A node leaves and another one joins, in one step.
    Replace,
    /// The previous layout has all replicas on one percent of the nodes, or on as few as can hold them.
    ImportCrowded,
    /// The previous layout was selected at random.
    ImportRandom,
    /// The previous layout has balanced replicas, but a few nodes have all primaries.
    ImportLed,
}

impl Event {
    /// All events.
    pub const ALL: [Self; 7] = [
        Self::Fresh,
        Self::Join,
        Self::Leave,
        Self::Replace,
        Self::ImportCrowded,
        Self::ImportRandom,
        Self::ImportLed,
    ];

    /// Name of the event in tables.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Fresh => "fresh",
            Self::Join => "join",
            Self::Leave => "leave",
            Self::Replace => "replace",
            Self::ImportCrowded => "import-crowded",
            Self::ImportRandom => "import-random",
            Self::ImportLed => "import-led",
        }
    }
}

/// A cluster after an event.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// Size before the event.
    pub size: Size,
    /// The event.
    pub event: Event,
    /// The nodes after the event.
    pub nodes: Vec<Candidate>,
    /// The layout before the event.
    pub previous: Option<Layout>,
}

impl Scenario {
    /// Number of replicas that every strategy must move if it is balanced before and after the event, without zones and
    /// with equal weights: the replicas on the node that left, or the share of the new one. `None` if the previous
    /// layout is missing or not the strategy's own.
    pub fn unavoidable(&self) -> Option<u64> {
        let previous = self.previous.as_ref()?;
        let replicas =
            u64::from(self.size.partitions) * u64::from(self.size.replication.min(self.size.nodes));
        match self.event {
            Event::Join => Some(replicas / (u64::from(self.size.nodes) + 1)),
            Event::Leave | Event::Replace => {
                let gone = |name: &NodeName| self.nodes.iter().all(|node| node.name != *name);
                let held = previous.nodes().iter().zip(previous.copies_per_node());
                Some(held.filter(|(name, _)| gone(name)).map(|(_, held)| u64::from(held)).sum())
            }
            _ => None,
        }
    }

    /// Cost of a layout, computed by independent code.
    pub fn figures(&self, layout: &Layout) -> Figures {
        let certificate = certify(&self.problem(), layout);
        Figures { size: self.size, event: self.event, unavoidable: self.unavoidable(), certificate }
    }

    /// The problem that the strategy has to solve after the event.
    pub fn problem(&self) -> Problem<'_> {
        let problem = Problem::new(&self.nodes, self.size.partitions, self.size.replication);
        Problem { previous: self.previous.as_ref(), ..problem }
    }
}

impl Size {
    /// The nodes `node-0000`, `node-0001` and so on.
    pub fn members(self) -> Vec<Candidate> {
        (0..self.nodes).map(|number| self.member(number)).collect()
    }

    /// The node with this number.
    fn member(self, number: u32) -> Candidate {
        Candidate {
            zone: (self.zones > 0).then(|| Zone(format!("zone-{}", number % self.zones).into())),
            weight: WEIGHT_DEFAULT * (1 + number % self.weights.max(1)),
            ..Candidate::new(name(number))
        }
    }
}

fn name(number: u32) -> NodeName {
    NodeName::new(&format!("node-{number:04}")).expect("letters, digits and a hyphen are legal in a name")
}

/// Creates the cluster after an event. The previous layout, if there is one, was computed by the same strategy, except
/// for imports.
///
/// # Errors
/// The strategy returned an error.
pub fn scenario(strategy: &dyn Strategy, size: Size, event: Event) -> Result<Scenario, AssignError> {
    let mut members = size.members();
    let own = |members: &[Candidate]| {
        strategy.assign(&Problem::new(members, size.partitions, size.replication)).map(Some)
    };
    let previous = match event {
        Event::Fresh => None,
        Event::ImportCrowded => Some(crowded(size)),
        Event::ImportRandom => Some(random(size)),
        Event::ImportLed => own(&members)?.map(|layout| with_few_primaries(&layout)),
        Event::Join | Event::Leave | Event::Replace => own(&members)?,
    };
    if matches!(event, Event::Leave | Event::Replace) && members.len() > 1 {
        // Any node would do. This one is in the middle of the list of names.
        members.remove(members.len() / 2);
    }
    if matches!(event, Event::Join | Event::Replace) {
        members.push(size.member(size.nodes));
    }
    Ok(Scenario { size, event, nodes: members, previous })
}

fn crowded(size: Size) -> Layout {
    let few = (size.nodes / 100).max(size.replication).min(size.nodes).max(1);
    let mut layout = Layout::new((0..few).map(name).collect());
    for partition in 0..size.partitions {
        let row: Vec<u32> = (0..size.replication.min(few)).map(|offset| (partition + offset) % few).collect();
        layout.push_row(&row);
    }
    layout
}

fn random(size: Size) -> Layout {
    let mut layout = Layout::new((0..size.nodes).map(name).collect());
    for partition in 0..size.partitions {
        let mut row: Vec<u32> = Vec::new();
        let mut draw = 0;
        while row.len() < size.replication.min(size.nodes) as usize {
            // The smaller of two draws, so that low numbers hold far more replicas than high ones.
            let random_node = |side| mix(u64::from(partition) << 8 | draw, side) % u64::from(size.nodes);
            let node = random_node(1).min(random_node(2)) as u32;
            draw += 1;
            if !row.contains(&node) {
                row.push(node);
            }
        }
        layout.push_row(&row);
    }
    layout
}

fn with_few_primaries(layout: &Layout) -> Layout {
    let mut concentrated = Layout::new(layout.nodes().to_vec());
    for row in layout.rows() {
        let mut row = row.to_vec();
        row.sort_unstable();
        concentrated.push_row(&row);
    }
    concentrated
}

/// Cost of an event with a strategy, and the unavoidable part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
    /// Size of the cluster.
    pub size: Size,
    /// The event.
    pub event: Event,
    /// See [`Scenario::unavoidable`].
    pub unavoidable: Option<u64>,
    /// Cost of the change, computed by independent code.
    pub certificate: Certificate,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assignment::strategies;

    #[test]
    fn every_strategy_handles_every_event() {
        for strategy in strategies::NAMES.map(|name| strategies::by_name(name).unwrap()) {
            for event in Event::ALL {
                let size = Size { nodes: 7, partitions: 32, ..SMALL };
                let scenario = scenario(&*strategy, size, event).unwrap();
                let layout = strategy.assign(&scenario.problem()).unwrap();
                let figures = scenario.figures(&layout);
                if strategy.name() == "balanced" {
                    assert!(figures.certificate.is_minimal(), "{figures:?}");
                    assert!(figures.certificate.imbalance_copies <= 1, "{figures:?}");
                    assert!(figures.certificate.imbalance_primaries <= 1, "{figures:?}");
                }
            }
        }
    }
}
