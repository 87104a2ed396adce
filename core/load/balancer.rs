//! Averages the surveys of the nodes, and puts the cluster's rules into a [plan](super::plan).

use std::time::Duration;

use super::plan::{Host, Item, plan};
use super::{LoadReport, MovableUnit, costs};
use crate::SortedMap;
use crate::cluster::placement::pins::{self, Pins};
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{NodeBoot, PartitionId};
use crate::names::Name;
use crate::names::children::commands::MemberFacts;
use crate::names::children::planner::{ChildFacts, movable_groups};

/// Interval between surveys. A report covers one to two such intervals.
pub const SURVEY_EVERY: Duration = Duration::from_secs(5);
/// Number of consecutive surveys in which a node must be saturated. A short burst shows in up to three.
const LASTING_FROM: u32 = 4;
/// Number of surveys for which that evidence counts, so that the balancer finishes its work.
const URGED_FOR: u32 = 12;
/// The averages follow about this many surveys.
const AVERAGED_MAX: u32 = 4;
/// The averages start over if a node's load changes by this share, beyond its noise.
const SHIFT_FROM: f64 = 0.2;
/// Base load of each actor, even if it is idle, as a share of the mean load.
const BASE_SHARE: f64 = 0.03;
/// A partition stays while its handlers take longer than this many seconds, because a handover would interrupt them.
const LONG_HANDLER: f64 = 0.5;
/// Share of the time from which an actor counts as always busy.
const SATURATED_FROM: f64 = 0.9;
/// Share of its node's load from which an actor's backlog can't be the fault of its neighbours.
const ALONE_FROM: f64 = 2.0 / 3.0;

/// What the surveys have shown.
#[derive(Debug, Default)]
pub struct Balancer {
    nodes: SortedMap<NodeBoot, NodeLoad>,
    /// Calls a second to the busiest keys in the last survey.
    keys: SortedMap<(MovableUnit, String), f64>,
    /// Number of surveys in the averages.
    surveys: u32,
    pressed_for: u32,
    urged_for: u32,
}

#[derive(Debug, Default)]
struct NodeLoad {
    subjects: SortedMap<MovableUnit, Load>,
    count: usize,
    is_pressed: bool,
}

#[derive(Debug, Default)]
struct Load {
    cost: f64,
    /// Variance of the cost in one survey, if calls arrive at random.
    variance: f64,
    /// Number of surveys since the last one that had it.
    age: u32,
    has_long_handlers: bool,
    is_saturated: bool,
    has_backlog: bool,
    /// Calls a second in the last survey.
    calls: f64,
}

/// The state of the cluster for which a plan is made.
pub struct Surroundings<'a> {
    /// The newest snapshot.
    pub snapshot: &'a Snapshot,
    /// Its members.
    pub members: &'a [MemberFacts],
    /// The children that [`Balancer::children`] names.
    pub children: &'a [ChildFacts],
    /// The pins in force.
    pub pins: &'a Pins,
    /// False if only an operator moves partitions.
    pub moves_primaries: bool,
}

/// The loads of the nodes, and the moves that would balance them.
#[derive(Clone, Debug, Default)]
pub struct Proposal {
    /// Each node with its load before and after the moves.
    pub loads: Vec<(NodeBoot, [f64; 2])>,
    /// The heaviest first.
    pub moves: Vec<LoadMove>,
    /// What no move can help.
    pub hot_spots: Vec<HotSpot>,
}

/// One move of a [`Proposal`].
#[derive(Clone, Debug)]
pub struct LoadMove {
    /// What moves.
    pub subject: MovableUnit,
    /// Its load.
    pub cost: f64,
    /// Its present node.
    pub from: NodeBoot,
    /// Its next node.
    pub to: NodeBoot,
}

/// A child or partition that is always busy. It has more load than any node's share, or a backlog without busy neighbours.
#[derive(Clone, Debug)]
pub struct HotSpot {
    /// The child or partition.
    pub subject: MovableUnit,
    /// The key that gets most of its calls.
    pub key: Option<String>,
    /// Its load.
    pub cost: f64,
    /// Its node.
    pub node: NodeBoot,
}

impl Balancer {
    /// Adds a survey. Only the hosts among its nodes give and take load. The reports are sorted by node.
    pub fn handle_survey(
        &mut self,
        mut reports: Vec<(NodeBoot, LoadReport)>,
        is_host: &dyn Fn(&NodeBoot) -> bool,
    ) {
        self.keys.clear();
        for counted in reports.iter_mut().flat_map(|(_, report)| report.keys.drain(..)) {
            *self.keys.entry((counted.subject, counted.key)).or_default() += counted.calls;
        }

        credit_rejections(&mut reports);
        reports.retain(|(node, _)| is_host(node));
        let costs = costs::of(&reports.iter().map(|(_, report)| report).collect::<Vec<_>>());
        let has_same_nodes = self.nodes.keys().eq(reports.iter().map(|(node, _)| node));
        if !has_same_nodes || (self.surveys == AVERAGED_MAX && self.has_shifted(&costs)) {
            self.forget_loads();
        }

        self.surveys = AVERAGED_MAX.min(self.surveys + 1);
        for ((node, report), costs) in reports.iter().zip(&costs) {
            self.nodes.entry(node.clone()).or_default().add(report, costs, 1.0 / f64::from(self.surveys));
        }

        self.pressed_for = if self.is_pressed() { self.pressed_for.saturating_add(1) } else { 0 };
        self.urged_for = self.urged_for.saturating_sub(1);
        if self.pressed_for >= LASTING_FROM {
            self.urged_for = URGED_FOR;
        }
    }

    /// Returns whether a node's load has changed so much that a plan from the averages would move the wrong actors.
    fn has_shifted(&self, costs: &[costs::NodeCosts]) -> bool {
        self.nodes.values().zip(costs).any(|(node, costs)| {
            let average: f64 = node.subjects.values().map(|load| load.cost).sum();
            let present: f64 = costs.actors.iter().sum();
            (present - average).abs() > SHIFT_FROM * average + node.noise(1)
        })
    }

    /// Actors have moved, so the averages no longer hold.
    pub fn forget_loads(&mut self) {
        self.nodes.clear();
        self.surveys = 0;
    }

    /// Returns whether a node was saturated in the last survey.
    pub fn is_pressed(&self) -> bool {
        self.nodes.values().any(|node| node.is_pressed)
    }

    /// Returns whether the evidence suffices to carry out a proposal.
    pub const fn may_move(&self) -> bool {
        self.urged_for > 0 && self.surveys > 1
    }

    /// The children that have a load.
    pub fn children(&self) -> impl Iterator<Item = &Name> {
        self.nodes.values().flat_map(|node| node.subjects.keys()).filter_map(|subject| match subject {
            MovableUnit::Child(name) => Some(name),
            MovableUnit::Partition(_) | MovableUnit::Others => None,
        })
    }

    /// Plans with the present averages.
    pub fn propose(&self, around: &Surroundings<'_>) -> Proposal {
        let nodes: Vec<&NodeBoot> = self.nodes.keys().collect();
        let rules = Rules::new(around, &nodes);
        let total: f64 = self.nodes.values().flat_map(|node| node.subjects.values()).map(|it| it.cost).sum();
        let count: usize = self.nodes.values().map(|node| node.count).sum();
        let base = BASE_SHARE * total / count.max(1) as f64;

        let mut hosts = Vec::new();
        let mut items = Vec::new();
        let mut subjects = Vec::new();
        for (host, (id, node)) in self.nodes.iter().enumerate() {
            let mut fixed = base * node.count.saturating_sub(node.subjects.len()) as f64;
            for (subject, load) in &node.subjects {
                if *subject == MovableUnit::Others || load.cost <= base {
                    fixed += load.cost + base;
                } else {
                    items.push(Item { cost: load.cost + base, ..rules.item(subject, load, host) });
                    subjects.push((subject, load, node.is_pressed));
                }
            }
            let weight = around.snapshot.member(id.node.as_str()).map_or(1, |it| it.info.weight.max(1));
            hosts.push(Host { weight: f64::from(weight), fixed, noise: node.noise(self.surveys) });
        }

        let plan = plan(&hosts, &items);
        let mut proposal = Proposal::default();
        for (host, node) in self.nodes.keys().enumerate() {
            proposal.loads.push((node.clone(), [plan.before[host], plan.after[host]]));
        }
        for (at, to) in plan.moves {
            let subject = subjects[at].0.clone();
            let from = nodes[items[at].host].clone();
            proposal.moves.push(LoadMove { subject, cost: items[at].cost, from, to: nodes[to].clone() });
        }
        for (at, (subject, load, is_pressed)) in subjects.into_iter().enumerate() {
            if !load.is_saturated || !(is_pressed || load.has_backlog) {
                continue;
            }
            let key = self.keys.iter().find(|((it, _), calls)| it == subject && 2.0 * **calls > load.calls);
            let is_one_actor = key.is_some() || matches!(subject, MovableUnit::Child(_));
            let is_alone = load.cost >= ALONE_FROM * plan.before[items[at].host];
            if plan.too_hot.contains(&at) || (is_one_actor && is_alone && load.has_backlog) {
                let node = nodes[items[at].host].clone();
                let key = key.map(|((_, key), _)| key.clone());
                proposal.hot_spots.push(HotSpot { subject: subject.clone(), key, cost: load.cost, node });
            }
        }
        proposal
    }
}

/// Attributes the calls that were shed on their senders' nodes to the actors for which they were meant.
fn credit_rejections(reports: &mut [(NodeBoot, LoadReport)]) {
    let mut at_senders: SortedMap<(MovableUnit, String), Vec<&mut f64>> = SortedMap::new();
    let mut receivers = Vec::new();
    for work in reports.iter_mut().flat_map(|(_, report)| &mut report.actors) {
        let actor = (work.subject.clone(), work.kind.clone());
        if work.handled <= 0.0 {
            at_senders.entry(actor).or_default().push(&mut work.rejected);
        } else if work.subject != MovableUnit::Others {
            receivers.push((actor, &mut work.rejected));
        }
    }
    for (actor, rejected) in receivers {
        *rejected += at_senders.remove(&actor).into_iter().flatten().map(std::mem::take).sum::<f64>();
    }
}

impl NodeLoad {
    /// Adds a report, which gets this `share` of the averages.
    fn add(&mut self, report: &LoadReport, costs: &costs::NodeCosts, share: f64) {
        self.count = report.count;
        self.is_pressed = costs.is_pressed;
        self.subjects.retain(|_, load| {
            let cost = load.cost * (1.0 - share);
            let variance = load.variance * (1.0 - share);
            *load = Load { cost, variance, age: load.age + 1, ..Load::default() };
            load.age <= 2 * AVERAGED_MAX
        });

        for (work, cost) in report.actors.iter().zip(&costs.actors) {
            let load = self.subjects.entry(work.subject.clone()).or_default();
            load.age = 0;
            load.cost += share * cost;
            if work.reported.is_none() {
                let calls = (work.handled + work.rejected) * SURVEY_EVERY.as_secs_f64();
                load.variance += share * cost * cost / calls.max(1.0);
            }
            load.has_long_handlers |= work.busy > LONG_HANDLER * work.handled && work.rejected <= 0.0;
            load.is_saturated |= work.reported.unwrap_or(work.busy) >= SATURATED_FROM;
            load.has_backlog |= work.waiting >= 1.0 || work.rejected > 0.0;
            load.calls += work.handled + work.rejected;
        }
    }

    /// One and a half standard deviations of the node's load.
    fn noise(&self, surveys: u32) -> f64 {
        let variance: f64 = self.subjects.values().map(|load| load.variance).sum();
        1.5 * (variance / f64::from(surveys)).sqrt()
    }
}

/// Determines where each child or partition may go.
struct Rules<'a> {
    around: &'a Surroundings<'a>,
    nodes: &'a [&'a NodeBoot],
    /// The hosts of each group of children.
    groups: Vec<Vec<usize>>,
    /// The group of each child that may move.
    group_of: SortedMap<&'a Name, usize>,
    node_of: SortedMap<&'a Name, &'a NodeBoot>,
    for_primaries: Vec<usize>,
}

impl<'a> Rules<'a> {
    fn new(around: &'a Surroundings<'a>, nodes: &'a [&'a NodeBoot]) -> Self {
        let mut groups = Vec::new();
        let mut group_of = SortedMap::new();
        for (hosts, children) in movable_groups(around.members, around.children, around.pins) {
            group_of.extend(children.into_iter().map(|name| (name, groups.len())));
            groups.push(hosts.iter().filter_map(|host| nodes.binary_search(host).ok()).collect());
        }
        let node_of = around.children.iter().filter_map(|it| Some((&it.name, it.node.as_ref()?))).collect();

        let may_lead = |host: &usize| pins::check_primary(around.snapshot, &nodes[*host].node).is_ok();
        let for_primaries =
            (0..nodes.len()).filter(|host| around.moves_primaries && may_lead(host)).collect();
        Self { around, nodes, groups, group_of, node_of, for_primaries }
    }

    /// A subject that has moved since its report counts on its new node, and stays there. So does one that is moving
    /// now.
    fn item(&self, subject: &MovableUnit, load: &Load, host: usize) -> Item<'_> {
        let Surroundings { snapshot, pins, .. } = self.around;
        let mut item = Item { host, cost: load.cost, allowed: &[], preferred: Vec::new() };
        match subject {
            MovableUnit::Child(name) => {
                item.host = self.node_of.get(name).and_then(|node| self.host(node)).unwrap_or(host);
                if let Some(group) = self.group_of.get(name)
                    && item.host == host
                {
                    item.allowed = &self.groups[*group];
                }
            }
            MovableUnit::Partition(index) => {
                let Some(assignment) = snapshot.assignment(PartitionId::user(*index)) else { return item };
                let primary = pins.primary(*index, &snapshot.members).or(snapshot.primary(assignment));
                let Some(present) = primary.and_then(|member| self.host(member.id())) else { return item };
                item.host = present;
                if present == host && !load.has_long_handlers && !pins.is_by_operator(*index) {
                    item.allowed = &self.for_primaries;
                    let replicas = snapshot.replicas(assignment).filter_map(|member| self.host(member.id()));
                    item.preferred = replicas.filter(|host| self.for_primaries.contains(host)).collect();
                }
            }
            MovableUnit::Others => {}
        }
        item
    }

    fn host(&self, node: &NodeBoot) -> Option<usize> {
        self.nodes.binary_search(&node).ok()
    }
}
