//! Storms: long random walks through a world with three nodes and two partitions, each with a seed.

use std::mem::discriminant;
use std::ops::Range;

use stateright::Model;
use tumen_core::random::SeededRng;

use super::mutant::Mutant;
use super::world::{Action, Budget, State, World};

/// Maximum number of messages in flight. Beyond it, one of them is lost.
const NET_LEN_MAX: usize = 8;

/// Result of some walks.
#[derive(Debug, Default)]
pub struct Storm {
    pub steps: u64,
    /// The first walk that violated a property: its seed, the property and the actions.
    pub broken: Option<(u64, &'static str, Vec<Action>)>,
}

/// A world with all kinds of actions.
pub fn world(mutant: Mutant) -> World {
    let all = u8::MAX / 2;
    World {
        nodes: 3,
        partitions: 2,
        requesters: &[0, 1, 2],
        budget: Budget {
            ticks: all,
            drifts: 1,
            lease_requests: all,
            grants: all,
            acks: all,
            elections: 60,
            proposals: all,
            releases: 30,
            crashes: 20,
            stops: 5,
            reads: all,
        },
        slow_acks: true,
        slow_applies: true,
        heals: true,
        mutant,
    }
}

/// Walks once per seed, and stops at the first violation. At the end of a walk the calm period is tested.
pub fn run(world: &World, seeds: Range<u64>, steps_max: u32) -> Storm {
    let mut storm = Storm::default();
    for seed in seeds {
        let (steps, broken) = walk(world, seed, steps_max);
        storm.steps += steps.len() as u64;
        if let Some(property) = broken {
            storm.broken = Some((seed, property, steps));
            break;
        }
    }
    storm
}

/// Weight of each kind of action: leases mostly run, and faults are occasional. Each walk has a mood in which some
/// kinds are rare and others frequent. This finds faults that need a rare action often (swarm testing, after Groce and
/// others).
fn weight(action: &Action, mood: &[usize; 8]) -> usize {
    let (usual, factor) = match action {
        Action::Deliver(..) => (60, 4),
        Action::RequestLease(_) => (30, mood[0]),
        Action::ApplyToPartitions(..) => (30, mood[1]),
        Action::Commit | Action::Apply(_) | Action::FirstEntry { .. } => (30, mood[2]),
        Action::Ack(_) | Action::AckSeen(_) => (20, mood[3]),
        Action::Propose { .. } | Action::Proof(..) => (20, mood[4]),
        Action::Tick(_) => (15, mood[5]),
        Action::Read(..) | Action::Answer(_) => (10, 4),
        Action::Release(..) | Action::Unrelease(..) => (4, mood[6]),
        Action::Elect(_) | Action::Crash(_) => (3, mood[7]),
        Action::Stop(_) => (1, 4),
    };
    usual * factor
}

fn walk(world: &World, seed: u64, steps_max: u32) -> (Vec<Action>, Option<&'static str>) {
    let mut chance = SeededRng(seed);
    let mut draw = move |of: usize| chance.index(of);
    let mood = std::array::from_fn(|_| [1, 4, 16][draw(3)]);
    let mut state: State = world.init_states().remove(0);
    let mut steps = Vec::new();
    let mut actions = Vec::new();
    let properties = world.properties();
    for _ in 0..steps_max {
        actions.clear();
        world.actions(&state, &mut actions);
        // The walk selects a kind of action first and then an action of that kind, because there are many more possible
        // deliveries than ticks.
        let mut kinds: Vec<_> = actions.iter().map(|a| (discriminant(a), weight(a, &mood))).collect();
        kinds.dedup_by_key(|(kind, _)| *kind);
        let mut drawn = draw(kinds.iter().map(|(_, weight)| weight).sum());
        let kind =
            kinds.iter().find(|(_, weight)| drawn.checked_sub(*weight).map(|rest| drawn = rest).is_none());
        let kind = kind.expect("what is drawn is less than all weights").0;
        actions.retain(|action| discriminant(action) == kind);
        let action = actions.swap_remove(draw(actions.len()));
        let Some(next) = world.next_state(&state, action.clone()) else { continue };
        state = next;
        if let Action::Tick(_) = action
            && state.nodes[0].clock.is_multiple_of(8)
        {
            state.left.drifts = 1;
        }
        while state.net.len() > NET_LEN_MAX {
            let lost = state.net.iter().nth(draw(state.net.len())).cloned();
            state.net.remove(&lost.expect("there is one"));
        }
        steps.push(action);
        let safe = |p: &&stateright::Property<World>| p.name != super::world::HEALS;
        let broken = properties.iter().filter(safe).find(|p| !(p.condition)(world, &state));
        if let Some(property) = broken {
            return (steps, Some(property.name));
        }
    }
    let broken = properties.iter().find(|p| !(p.condition)(world, &state));
    (steps, broken.map(|p| p.name))
}
