//! Turns measured work into costs that an actor would have on any node.
//!
//! Handlers take longer where they compete for a pool or a thread. So an actor's time is divided by its node's *crowding*: the
//! time of the kind's typical actor there, compared with the quickest node.

use super::{LoadReport, Work};
use crate::SortedMap;
use crate::sorting::SharedSort;

/// Nothing on a node can be saturated while its handlers run for less than this share of the time.
const BUSY_FROM: f64 = 0.5;
/// Share of the threads' time from which a node counts as saturated.
const FULL_FROM: f64 = 0.7;
/// A node also counts as saturated from this ratio of the time that calls spend on it to the time that they need.
const DELAYED_FROM: f64 = 1.5;
/// Share of rejected calls from which a node counts as saturated.
const SHEDDING_FROM: f64 = 0.01;
/// Times within this factor of the kind's differ by chance. Those beyond twice the factor count as measured.
const ALIKE_WITHIN: f64 = 1.5;

/// The costs on one node.
pub(super) struct NodeCosts {
    /// One for each actor of the report.
    pub(super) actors: Vec<f64>,
    /// True if there is evidence that the node is saturated.
    pub(super) is_pressed: bool,
}

/// The median time of a handler among the actors of one kind on one node.
struct Typical {
    seconds: f64,
    actors: usize,
}

/// The sums over some actors of a node, each for one second.
#[derive(Default)]
struct Delays {
    /// Time that their calls spend in queues and handlers.
    spent: f64,
    /// Time that their handlers would take on any node.
    needed: f64,
    handled: f64,
    rejected: f64,
}

type ByKind<'a, T> = SortedMap<&'a str, T>;

/// Returns the costs for each report.
pub(super) fn of(reports: &[&LoadReport]) -> Vec<NodeCosts> {
    let typical: Vec<_> = reports.iter().map(|report| typical_times(report)).collect();
    let quickest = quickest_times(&typical);
    reports.iter().zip(&typical).map(|(report, typical)| of_node(report, typical, &quickest)).collect()
}

fn of_node(report: &LoadReport, typical: &ByKind<'_, Typical>, quickest: &ByKind<'_, f64>) -> NodeCosts {
    let busy = report.sum(|work| work.busy);
    let busiest = (0..report.actors.len())
        .max_by(|one, other| report.actors[*one].busy.total_cmp(&report.actors[*other].busy));

    let mut delays = Delays::default();
    let mut actors = Vec::new();
    for (at, work) in report.actors.iter().enumerate() {
        let mut seconds = quickest.get(work.kind.as_str()).copied().unwrap_or(0.0);
        // Without a measured time, all the actor's calls were rejected, or one handler has run all the time.
        let mut needed = work.busy;
        // An actor runs one handler at a time on any node, however many calls it rejects. A partition has many actors.
        let mut cost_max = work.busy.max(1.0);
        if let Some(measured) = seconds_of(work) {
            // A handler can only have waited for those that ran concurrently with it.
            let crowding_max = 1.0 + (busy - work.busy.min(1.0)).max(0.0);
            let crowding = (typical[work.kind.as_str()].seconds / seconds).max(1.0).min(crowding_max);
            let own_seconds = measured / crowding;
            seconds *= without_chance(own_seconds / seconds);
            needed = work.handled * seconds;

            // While all nodes are busy, the kind's time includes waits, and all costs are too high by one factor. The limit
            // needs that factor too, or the hottest actor would look lighter than it is, and keep its neighbours.
            cost_max *= (seconds / own_seconds).max(1.0);
        }

        let cost = (needed + work.rejected * seconds).min(cost_max);
        actors.push(work.reported.unwrap_or(cost));

        // The busiest actor may only wait for a slow service. The others show whether the node is at fault.
        if Some(at) != busiest {
            delays.add(work, needed);
        }
    }

    let is_pressed = (busy >= BUSY_FROM && delays.show_shortage())
        || report.fullness >= FULL_FROM
        || report.sum(|work| work.reported.unwrap_or(0.0)) >= BUSY_FROM;
    NodeCosts { actors, is_pressed }
}

impl Delays {
    fn add(&mut self, work: &Work, needed: f64) {
        self.spent += work.busy + work.waiting;
        self.needed += needed;
        self.handled += work.handled;
        self.rejected += work.rejected;
    }

    fn show_shortage(&self) -> bool {
        self.spent > DELAYED_FROM * self.needed || self.rejected > SHEDDING_FROM * self.handled
    }
}

fn seconds_of(work: &Work) -> Option<f64> {
    (work.handled > 0.0 && work.busy > 0.0).then(|| work.busy / work.handled)
}

/// Draws a ratio towards 1, without a jump at which a cost would flap.
fn without_chance(ratio: f64) -> f64 {
    let distance = ratio.max(1.0 / ratio);
    let trust = (distance / ALIKE_WITHIN - 1.0).clamp(0.0, 1.0);
    1.0 + trust * (ratio - 1.0)
}

fn typical_times(report: &LoadReport) -> ByKind<'_, Typical> {
    let mut times: ByKind<'_, Vec<f64>> = SortedMap::new();
    for work in &report.actors {
        if let Some(seconds) = seconds_of(work) {
            times.entry(&work.kind).or_default().push(seconds);
        }
    }

    let mut typical = SortedMap::new();
    for (kind, mut times) in times {
        times.shared_sort_by(f64::total_cmp);
        typical.insert(kind, Typical { seconds: times[(times.len() - 1) / 2], actors: times.len() });
    }
    typical
}

/// Leaves out a node with far fewer actors of a kind than another, because those may be unusual ones.
fn quickest_times<'a>(nodes: &[ByKind<'a, Typical>]) -> ByKind<'a, f64> {
    let mut most: ByKind<'_, usize> = SortedMap::new();
    for (kind, typical) in nodes.iter().flatten() {
        let most = most.entry(*kind).or_default();
        *most = typical.actors.max(*most);
    }

    let mut quickest = SortedMap::new();
    for (kind, typical) in nodes.iter().flatten() {
        if typical.actors >= most[kind].isqrt() {
            let seconds = quickest.entry(*kind).or_insert_with(|| typical.seconds);
            *seconds = typical.seconds.min(*seconds);
        }
    }
    quickest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn work(handled: f64, rejected: f64, seconds: f64) -> Work {
        Work { handled, rejected, busy: handled * seconds, ..Work::default() }
    }

    /// Returns the costs on a node with this actor and three light ones. The handlers of another node take 20 ms.
    fn costs_with(hot: Work, light_seconds: f64) -> Vec<f64> {
        let light = work(5.0, 0.0, light_seconds);
        let own =
            LoadReport { actors: vec![hot, light.clone(), light.clone(), light], ..LoadReport::default() };
        let other = LoadReport { actors: vec![work(5.0, 0.0, 0.02); 12], ..LoadReport::default() };
        of(&[&own, &other]).remove(0).actors
    }

    #[test]
    fn on_busy_nodes_a_hot_actor_weighs_as_much_as_its_calls() {
        // Its handlers are the quickest, because only the others wait for it at the pool.
        for hot in [work(70.0, 0.0, 0.014), work(65.0, 5.0, 0.015)] {
            let costs = costs_with(hot, 0.022);
            assert!((13.0..14.1).contains(&(costs[0] / costs[1])), "{costs:?}");
        }
    }

    #[test]
    fn rejected_calls_add_nothing_to_an_actor_that_is_always_busy() {
        for seconds in [0.001, 0.02, 0.5] {
            let costs = costs_with(work(1.0 / seconds, 8.0 / seconds, seconds), 0.02);
            assert!((0.99..1.01).contains(&costs[0]), "{seconds} s: {costs:?}");
        }
    }
}
