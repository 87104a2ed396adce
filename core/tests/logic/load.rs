//! The planner by load, on seeded loads. Run with `--nocapture` for the figures.

use tumen_core::load::plan::{Host, Item, Plan, plan};
use tumen_core::random::SeededRng;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Shape {
    Even,
    /// Zipf with this exponent.
    Skewed(f64),
    /// Zipf 1.1, and then other children become hot.
    Shifting,
    /// Zipf 1.1, and each measurement of a child is off by up to a tenth.
    Noisy,
}

const SHAPES: [Shape; 5] =
    [Shape::Even, Shape::Skewed(0.7), Shape::Skewed(1.1), Shape::Shifting, Shape::Noisy];

struct World {
    rng: SeededRng,
    nodes: usize,
    costs: Vec<f64>,
    places: Vec<usize>,
    error: f64,
    slowest_ms: u128,
}

impl World {
    /// The children are on three fifths of the nodes.
    fn new(seed: u64, nodes: usize, children: usize, shape: Shape) -> Self {
        let exponent = match shape {
            Shape::Even => 0.0,
            Shape::Skewed(exponent) => exponent,
            Shape::Shifting | Shape::Noisy => 1.1,
        };
        let costs = (1..=children).map(|rank| (rank as f64).powf(-exponent)).collect();
        let places = (0..children).map(|child| child % (nodes * 3 / 5)).collect();
        let error = if shape == Shape::Noisy { 0.1 } else { 0.0 };
        let mut world = Self { rng: SeededRng(seed), nodes, costs, places, error, slowest_ms: 0 };
        world.shuffle();
        world
    }

    fn shuffle(&mut self) {
        for at in 1..self.costs.len() {
            self.costs.swap(at, self.rng.index(at + 1));
        }
    }

    /// Carries out one plan, and returns the number of its moves.
    #[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "the time is only printed")]
    fn step(&mut self) -> usize {
        let all: Vec<usize> = (0..self.nodes).collect();
        let mut hosts = hosts(&vec![1.0; self.nodes]);
        let mut items = Vec::new();
        for (cost, host) in self.costs.iter().zip(&self.places) {
            let error = self.error * (self.rng.below(2001) as f64 / 1000.0 - 1.0);
            hosts[*host].noise = hosts[*host].noise.hypot(self.error * cost);
            items.push(Item {
                host: *host,
                cost: cost * (1.0 + error),
                allowed: &all,
                preferred: Vec::new(),
            });
        }

        let begun = std::time::Instant::now();
        let moves = plan(&hosts, &items).moves;
        self.slowest_ms = self.slowest_ms.max(begun.elapsed().as_millis());
        for (child, to) in &moves {
            self.places[*child] = *to;
        }
        moves.len()
    }

    fn steps(&mut self, count: usize) -> usize {
        (0..count).map(|_| self.step()).sum()
    }

    /// The busiest node's load, divided by the mean or by the heaviest child.
    fn ratio(&self) -> f64 {
        let mut loads = vec![0.0; self.nodes];
        for (cost, host) in self.costs.iter().zip(&self.places) {
            loads[*host] += cost;
        }
        let mean = loads.iter().sum::<f64>() / self.nodes as f64;
        loads.into_iter().fold(0.0, f64::max) / self.costs.iter().copied().fold(mean, f64::max)
    }
}

fn check_shapes(nodes: usize, children: usize, seeds: u64) {
    for shape in SHAPES {
        let mut worst: f64 = 0.0;
        let mut moves = 0;
        let mut later = 0;
        let mut slowest_ms = 0;
        for seed in 0..seeds {
            let mut world = World::new(seed, nodes, children, shape);
            if shape == Shape::Shifting {
                world.steps(3);
                world.shuffle();
            }
            moves += world.steps(3);
            worst = worst.max(world.ratio());
            later += world.steps(3);
            slowest_ms = slowest_ms.max(world.slowest_ms);
        }

        let percent = |count: usize| 100.0 * count as f64 / (seeds as f64 * children as f64);
        let figures = format!(
            "{nodes} nodes, {children} children, {shape:?}: at most {worst:.3} of the bound, {:.2} % moved, {:.3} % later, {slowest_ms} ms",
            percent(moves),
            percent(later)
        );
        eprintln!("{figures}");
        assert!(worst <= 1.15, "{figures}");
        // The empty nodes' share is 40 %.
        assert!(percent(moves) <= if shape == Shape::Shifting { 15.0 } else { 50.0 }, "{figures}");
        assert!(percent(later) <= if shape == Shape::Noisy { 0.5 } else { 0.0 }, "{figures}");
    }
}

#[test]
fn small_clusters_balance_and_rest() {
    check_shapes(5, 300, 50);
    check_shapes(20, 3_000, 3);
}

#[test]
#[ignore = "a million children need an optimised build: .ci/full runs it"]
fn large_clusters_balance_and_rest() {
    check_shapes(100, 10_000, 5);
    check_shapes(100, 1_000_000, 1);
}

fn hosts(weights: &[f64]) -> Vec<Host> {
    weights.iter().map(|weight| Host { weight: *weight, fixed: 0.0, noise: 0.0 }).collect()
}

/// Returns items for three hosts.
fn items(costs: [&[f64]; 3]) -> Vec<Item<'static>> {
    let mut items = Vec::new();
    for (host, costs) in costs.into_iter().enumerate() {
        items.extend(costs.iter().map(|cost| Item {
            host,
            cost: *cost,
            allowed: &[0, 1, 2],
            preferred: Vec::new(),
        }));
    }
    items
}

fn plan_equal(items: &[Item<'_>]) -> Plan {
    plan(&hosts(&[1.0; 3]), items)
}

#[test]
fn a_hot_item_stays_and_its_neighbours_leave() {
    let plan = plan_equal(&items([&[10.0, 1.0, 1.0], &[1.0], &[1.0]]));
    assert_eq!(plan.after, [10.0, 2.0, 2.0]);
    assert_eq!(plan.too_hot, [0]);
}

#[test]
fn two_hot_items_part() {
    assert_eq!(plan_equal(&items([&[10.0, 10.0], &[1.0], &[1.0]])).after, [10.0, 10.0, 2.0]);
}

#[test]
fn a_move_without_gain_is_left_out() {
    assert_eq!(plan_equal(&items([&[1.1, 1.0, 1.0], &[1.0; 2], &[1.0; 2]])).moves, []);
    assert_eq!(plan_equal(&items([&[5.0], &[], &[]])).moves, []);
    assert_eq!(plan_equal(&[]).moves, []);
    assert_eq!(plan(&[], &[]).moves, []);
}

#[test]
fn loads_follow_the_weights() {
    assert_eq!(plan(&hosts(&[1.0, 2.0, 3.0]), &items([&[1.0; 12], &[], &[]])).after, [2.0, 4.0, 6.0]);
}

#[test]
fn items_keep_to_their_hosts() {
    let mut items = items([&[1.0; 12], &[], &[]]);
    items.iter_mut().for_each(|item| item.allowed = &[0, 1]);
    assert_eq!(plan_equal(&items).after, [6.0, 6.0, 0.0]);
}

#[test]
fn items_that_cannot_move_count_first() {
    let mut items = items([&[2.0, 1.0, 1.0, 1.0, 1.0, 1.0], &[2.5], &[2.5]]);
    items[1..].iter_mut().for_each(|item| item.allowed = &[]);
    assert_eq!(plan_equal(&items).moves, [(0, 1)]);
}

#[test]
fn a_host_with_a_replica_comes_first() {
    let mut items = items([&[1.0; 3], &[], &[]]);
    items[0].preferred = vec![2];
    assert_eq!(plan_equal(&items).moves, [(0, 2), (1, 1)]);
}
