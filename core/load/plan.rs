//! Relieves the hosts that carry too much, with few moves.
//!
//! ```text
//!  the level that all could have ─▶ hosts clearly above it give ─▶ each item once, the heaviest first ─▶ is it worth its price?
//! ```

use crate::sorting::SharedSort;

/// A host gives items away once it exceeds its bound by this factor, beyond its noise.
const TOLERANCE: f64 = 1.08;
/// A host stops giving items away at this factor. The gap to `TOLERANCE` keeps the cluster from moving items all the
/// time.
const AIM: f64 = 1.03;
/// Replaces `AIM` for light items, because the last few percent would take many moves.
const AIM_OF_LIGHT: f64 = 1.06;
/// An item is light below this share of its host's bound.
const LIGHT: f64 = 0.01;
/// Price of a move, as a share of the load that it interrupts.
const PRICE: f64 = 0.25;
/// An item that exceeds the share of each host by this factor is too hot for any.
const TOO_HOT: f64 = 1.25;

/// A node.
#[derive(Clone, Debug)]
pub struct Host {
    /// Its size relative to the others, above 0.
    pub weight: f64,
    /// Its load besides the items.
    pub fixed: f64,
    /// The amount by which its load may be off by chance.
    pub noise: f64,
}

/// A child or a partition. Hosts are given by their index.
#[derive(Clone, Debug)]
pub struct Item<'a> {
    /// Its present host.
    pub host: usize,
    /// Its load.
    pub cost: f64,
    /// The hosts to which it may move.
    pub allowed: &'a [usize],
    /// Those of them that have a replica.
    pub preferred: Vec<usize>,
}

/// The result of [`plan`].
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// Items with their next hosts, the heaviest first.
    pub moves: Vec<(usize, usize)>,
    /// The present load of each host.
    pub before: Vec<f64>,
    /// Its load after the moves.
    pub after: Vec<f64>,
    /// The items that are too hot for any host.
    pub too_hot: Vec<usize>,
}

/// Returns the moves that gain more than they cost.
pub fn plan(hosts: &[Host], items: &[Item<'_>]) -> Plan {
    let problem = Problem::new(hosts, items);
    let mut best = problem.unchanged();
    if problem.level <= 0.0 {
        return best;
    }

    // Two heavy items can only be separated if lighter ones are displaced. Among equal items that would gain nothing.
    for may_displace in [false, true] {
        let candidate = problem.relieve(may_displace);
        if problem.penalty(&candidate) < problem.penalty(&best) {
            best = candidate;
        }
    }
    best.too_hot = problem.order.iter().copied().take_while(|at| items[*at].cost > problem.too_hot).collect();
    best
}

struct Problem<'a> {
    hosts: &'a [Host],
    items: &'a [Item<'a>],
    /// The items, the heaviest first.
    order: Vec<usize>,
    loads: Vec<f64>,
    /// The fair load per unit of weight, once each item that fills a host has a host of its own.
    level: f64,
    too_hot: f64,
    largest_weight: f64,
}

/// One host during a pass over the items.
struct Draft {
    weight: f64,
    load: f64,
    /// The part of the load that the pass has decided.
    settled: f64,
    /// The lowest load that can be expected: its share, or its heaviest item.
    bound: f64,
    gives: bool,
}

impl<'a> Problem<'a> {
    fn new(hosts: &'a [Host], items: &'a [Item<'a>]) -> Self {
        let mut order: Vec<usize> = (0..items.len()).collect();
        order.shared_sort_by(|one, other| items[*other].cost.total_cmp(&items[*one].cost));
        let mut loads: Vec<f64> = hosts.iter().map(|host| host.fixed).collect();
        for item in items {
            loads[item.host] += item.cost;
        }

        let mut weights: Vec<f64> = hosts.iter().map(|host| host.weight).collect();
        weights.shared_sort_by(|one, other| other.total_cmp(one));
        let largest_weight = weights.first().copied().unwrap_or(1.0);
        let mut load_left: f64 = loads.iter().sum();
        let mut weight_left = weights.iter().sum::<f64>().max(largest_weight);
        let too_hot = TOO_HOT * largest_weight * load_left / weight_left;
        for (at, weight) in order.iter().zip(&weights).take(hosts.len().saturating_sub(1)) {
            let cost = items[*at].cost;
            if cost / weight <= load_left / weight_left || cost >= load_left {
                break;
            }
            load_left -= cost;
            weight_left -= weight;
        }
        Self { hosts, items, order, loads, level: load_left / weight_left, too_hot, largest_weight }
    }

    fn unchanged(&self) -> Plan {
        Plan { before: self.loads.clone(), after: self.loads.clone(), ..Plan::default() }
    }

    fn relieve(&self, may_displace: bool) -> Plan {
        let mut drafts = self.drafts();
        let mut plan = self.unchanged();
        let stays = |at: &&usize| self.items[**at].allowed.is_empty();
        for at in self.order.iter().filter(stays).chain(self.order.iter().filter(|at| !stays(at))) {
            let item = &self.items[*at];
            let next = self.next_host(item, &drafts, may_displace);
            let host = &mut drafts[next.unwrap_or(item.host)];
            host.settled += item.cost;
            host.bound = host.bound.max(item.cost);

            if let Some(next) = next {
                host.load += item.cost;
                host.gives = true;
                drafts[item.host].load -= item.cost;
                plan.moves.push((*at, next));
            }
        }
        plan.after = drafts.iter().map(|draft| draft.load).collect();
        plan
    }

    fn drafts(&self) -> Vec<Draft> {
        let mut heaviest = vec![0.0; self.hosts.len()];
        for item in self.items {
            heaviest[item.host] = item.cost.max(heaviest[item.host]);
        }

        let mut drafts = Vec::new();
        for ((host, load), heaviest) in self.hosts.iter().zip(&self.loads).zip(heaviest) {
            let reachable = self.level.max(heaviest / self.largest_weight) * host.weight;
            drafts.push(Draft {
                weight: host.weight,
                load: *load,
                settled: host.fixed,
                bound: self.level * host.weight,
                gives: load - host.noise > TOLERANCE * reachable,
            });
        }
        drafts
    }

    fn next_host(&self, item: &Item<'_>, drafts: &[Draft], may_displace: bool) -> Option<usize> {
        let from = &drafts[item.host];
        let aim = if item.cost < LIGHT * from.bound { AIM_OF_LIGHT } else { AIM };
        if !from.gives || from.load <= aim * from.bound {
            return None;
        }

        // The item fits elsewhere, and lighter ones wouldn't do much better.
        if item.cost <= self.too_hot && item.cost <= 2.0 * (from.load - from.bound) {
            let relieved = from.load / from.weight / AIM;
            let fits = |to: &Draft| {
                let capacity = (AIM * to.bound).max(TOLERANCE * item.cost);
                to.load + item.cost <= capacity.min(relieved * to.weight)
            };
            if let Some(to) = emptiest(item, drafts, &fits) {
                return Some(to);
            }
        }

        // The host stays too full even if all lighter items leave.
        let kept = from.settled + item.cost;
        if kept <= TOLERANCE * from.bound {
            return None;
        }
        emptiest(item, drafts, &|to| {
            let makes_room = may_displace && to.settled + item.cost <= TOLERANCE * to.bound.max(item.cost);
            let there = if makes_room { to.settled } else { to.load };
            (there + (1.0 + PRICE) * item.cost) / to.weight < kept / from.weight
        })
    }

    /// The score that a plan should minimise: the price of its moves, plus each host's load above its fair share. That
    /// excess is weighted by the square of the host's relative load.
    fn penalty(&self, plan: &Plan) -> f64 {
        let mut penalty: f64 = plan.moves.iter().map(|(at, _)| PRICE * self.items[*at].cost).sum();
        for (host, load) in self.hosts.iter().zip(&plan.after) {
            let share = self.level * host.weight;
            penalty += (load - share).max(0.0) * (load / share).powi(2);
        }
        penalty
    }
}

/// Returns the emptiest fitting host, if possible one with a replica.
fn emptiest(item: &Item<'_>, drafts: &[Draft], fits: &dyn Fn(&Draft) -> bool) -> Option<usize> {
    let after = |host: usize| (drafts[host].load + item.cost) / drafts[host].weight;
    [&item.preferred[..], item.allowed].into_iter().find_map(|hosts| {
        let fitting = hosts.iter().copied().filter(|host| *host != item.host && fits(&drafts[*host]));
        fitting.min_by(|one, other| after(*one).total_cmp(&after(*other)))
    })
}
