//! The `balanced` strategy: equal shares by weight to within one replica, zones kept apart, and as few moves as
//! possible.
//!
//! ```text
//!   keep ─▶ fill ─▶ surplus ─▶ augment ─▶ cycles ──┬─────────────────▶ primaries ─▶ layout
//!   old rows  holes             chains             │ too far off             ▲
//!                                                  └─▶ keep ─▶ replica_flow ─┘
//! ```
//!
//! Each phase is a pure function of the draft that the previous one left. It uses whole numbers, breaks all ties by
//! names, and has no time limit. For nearly all events direct moves reach the lower bound immediately, and chains and
//! cycles correct the few remaining deviations. A layout with zones that is far from its shares is planned again, as
//! one flow problem. [`certify`](crate::assignment::certify) measures a result with separate code, for tests and reports.
//! The leader accepts a layout if it passes [`check`](fn@crate::assignment::check), whatever its certificate says.
//!
//! If goals conflict, the earlier one takes precedence: replicas on different nodes, zones apart (the fewest possible
//! replicas in one zone), shares by weight, fewest moves. Primaries are chosen afterwards and move no replica: as
//! evenly as the rows allow, then with as few cold primaries (which don't have the partition's state) as possible, then
//! with as few changes as possible. With [`warm_only`](crate::assignment::Problem::warm_only), warm primaries take
//! precedence over balance.
//!
//! Prior art: Garage's layout (maximum flow), Kafka's sticky assignor, Riak's claim.

mod augment;
mod cycles;
mod draft;
mod fill;
mod keep;
mod primaries;
mod primary_flow;
mod replica_flow;
mod surplus;
mod underfilled;

use crate::assignment::balanced::draft::LayoutDraft;
use crate::assignment::live_nodes::LiveNodes;
use crate::assignment::{AssignError, Layout, Problem, Strategy};

/// Number of chains above which computing the layout again is faster than further searches.
const CHAINS_MAX: u64 = 32;

/// The default strategy. It gives each node its share by weight to within one replica, spreads replicas
/// across zones, and moves as few replicas as possible.
#[derive(Clone, Copy, Debug, Default)]
pub struct Balanced;

impl Strategy for Balanced {
    fn name(&self) -> &str {
        "balanced"
    }

    fn assign(&self, problem: &Problem<'_>) -> Result<Layout, AssignError> {
        let live = LiveNodes::of(problem)?;
        let mut draft = LayoutDraft::new(&live, problem);
        if !solve_by_moves(&mut draft, problem) {
            draft = LayoutDraft::new(&live, problem);
            solve_as_flow(&mut draft);
        }
        let primaries = primaries::choose(&draft, problem);
        Ok(draft.to_layout(&primaries))
    }
}

/// Makes direct moves and small corrections. Returns true if the result is certainly the minimum.
fn solve_by_moves(draft: &mut LayoutDraft<'_>, problem: &Problem<'_>) -> bool {
    keep::keep_replicas(draft);
    fill::fill(draft);
    surplus::move_surplus(draft, problem.warm_only);
    augment::augment(draft, CHAINS_MAX) && cycles::cancel_cycles(draft)
}

/// Computes the minimum as one flow problem, without regard to primaries.
fn solve_as_flow(draft: &mut LayoutDraft<'_>) {
    keep::keep_replicas(draft);
    if !replica_flow::solve(draft) {
        // The search would take too long. A legal layout is better than none.
        draft.set_targets();
        fill::fill(draft);
        surplus::move_surplus(draft, false);
        augment::augment(draft, u64::MAX);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::assignment::{Candidate, certify, check};
    use crate::ids::Zone;

    fn candidates(nodes: &[(u8, u32)]) -> Vec<Candidate> {
        (0..)
            .zip(nodes)
            .map(|(number, (zone, weight))| Candidate {
                zone: (*zone < 4).then(|| Zone(format!("z{zone}").into())),
                weight: *weight,
                ..Candidate::new(format!("n{number}").parse().unwrap())
            })
            .collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        /// Small problems never need `solve_as_flow`, so the test calls it directly.
        #[test]
        fn solving_as_flow_finds_the_minimum_too(
            nodes in prop::collection::vec((0..6_u8, 1..5_u32), 1..9),
            rows in prop::collection::vec(prop::collection::vec(0..10_u32, 0..6), 0..14),
            partitions in 1..14_u32,
            replication in 1..5_u32,
        ) {
            let nodes = candidates(&nodes);
            let mut previous = Layout::new((0..10).map(|n| format!("n{n}").parse().unwrap()).collect());
            rows.iter().for_each(|row| previous.push_row(row));
            let problem = Problem::new(&nodes, partitions, replication).after(&previous);
            let live = LiveNodes::of(&problem).unwrap();
            let mut draft = LayoutDraft::new(&live, &problem);
            solve_as_flow(&mut draft);
            let layout = draft.to_layout(&primaries::choose(&draft, &problem));
            prop_assert_eq!(check(&problem, &layout), Ok(()));
            let certificate = certify(&problem, &layout);
            prop_assert!(certificate.is_minimal(), "{}", certificate);
        }
    }
}
