//! Plans of children's moves, and their pace.

use std::collections::BTreeSet;
use std::sync::Arc;

use tumen_core::MonotonicTime;
use tumen_core::ids::{Boot, Kind, NodeBoot, NodeName};
use tumen_core::names::children::commands::MemberFacts;
use tumen_core::names::children::pace::Pace;
use tumen_core::names::children::planner::lasting::{Ages, confirmed_by};
use tumen_core::names::children::planner::{ChildFacts, Goal, Move, plan};
use tumen_core::names::{ActorAddress, ChildStatus, FencingToken, Name, Specification};
use tumen_core::supervision::Restart;

fn node(number: u64) -> NodeBoot {
    NodeBoot::new(NodeName::new(&format!("n{number}")).unwrap(), Boot(number + 1))
}

fn member(number: u64, weight: u32, kinds: &[&str]) -> MemberFacts {
    MemberFacts {
        node: node(number),
        weight,
        kinds: kinds.iter().map(|kind| Kind::new(kind).unwrap()).collect(),
        traits: Default::default(),
        serves: true,
        accepts_children: true,
        unbalanced_kinds: Vec::new(),
    }
}

fn children(kind: &str, count: usize, host: u64, cost: u32) -> Vec<ChildFacts> {
    let spec = Arc::new(Specification::new(Kind::new(kind).unwrap(), Default::default(), Restart::Permanent));
    let children = (0..count).map(|number| ChildFacts {
        name: Name::new(format!("{kind}/{host}/{number}")).unwrap(),
        number: FencingToken(1),
        spec: Arc::clone(&spec),
        node: Some(node(host)),
        cost,
        is_pinned: false,
        is_busy: false,
    });
    children.collect()
}

fn arrivals(moves: &[Move]) -> [usize; 3] {
    [0, 1, 2].map(|host| moves.iter().filter(|it| it.order.to == Some(node(host))).count())
}

#[test]
fn loads_follow_costs_and_weights() {
    let members = [member(0, 100, &["a"]), member(1, 100, &["a"]), member(2, 200, &["a"])];
    let mut all = [children("a", 30, 0, 1), children("a", 1, 1, 10)].concat();
    let moves = plan(&members, &all, Goal::Even);
    assert_eq!(arrivals(&moves), [0, 0, 20]);
    assert_eq!(plan(&members, &all, Goal::Placed), []);

    all.reverse();
    assert_eq!(plan(&members, &all, Goal::Even), moves);
}

#[test]
fn children_make_room_for_those_with_less_choice() {
    let members = [member(0, 100, &["a", "b"]), member(1, 100, &["a", "b"]), member(2, 100, &["b"])];
    let all = [children("a", 20, 0, 1), children("b", 10, 1, 1)].concat();
    // That leaves 11, 10 and 9, which no single move makes more even.
    assert_eq!(arrivals(&plan(&members, &all, Goal::Even)), [0, 9, 9]);
}

#[test]
fn many_cheap_children_move_in_few_rounds() {
    let members = [member(0, 100, &["a"]), member(1, 100, &["a"])];
    let mut pace = Pace::new(MonotonicTime::ZERO, plan(&members, &children("a", 100_000, 0, 1), Goal::Even));

    let mut moved = BTreeSet::new();
    for round in 0..25 {
        let orders = pace.handle_tick(MonotonicTime::from_millis(round * 10), None, &|name| {
            let host = u64::from(moved.contains(name));
            let holder = ActorAddress { node: node(host), actor: 1 };
            Some((FencingToken(1 + host), ChildStatus::Running { holder }))
        });
        moved = orders.into_iter().map(|order| order.name).collect::<BTreeSet<Name>>();
    }
    assert_eq!(pace.outcome().moved, 50_000);
}

#[test]
fn a_child_lasts_from_a_change_of_members_or_after_a_minute() {
    let all = children("job", 2, 0, 1);
    let mut ages = Ages::new(&all[..1]);
    let mut lasting = |seconds: u64, present: &[ChildFacts]| {
        let now = MonotonicTime::from_millis(1000 * seconds);
        ages.handle_check(now, present);
        present.iter().map(|child| ages.lasts(now, child)).collect::<Vec<_>>()
    };

    assert_eq!(lasting(10, &all), [true, false]);
    assert_eq!(lasting(69, &all), [true, false]);
    assert_eq!(lasting(70, &all[1..]), [true]);
    assert_eq!(lasting(80, &all), [false, true], "the first one has ended in between");
}

#[test]
fn lasting_children_make_no_capacity_that_new_ones_have_filled() {
    let members = [0, 1].map(|number| member(number, 100, &["job"]));
    let lasting = children("job", 20, 0, 1);
    for (new, expected) in [(0, 10), (12, 4), (20, 0), (40, 0)] {
        let all = [lasting.clone(), children("job", new, 1, 1)].concat();
        let moves = confirmed_by(plan(&members, &lasting, Goal::Even), &plan(&members, &all, Goal::Even));
        assert_eq!(moves.len(), expected, "{new} new children");
    }
}
