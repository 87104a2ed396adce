//! Storms over the replication: long random walks, each with a seed, through worlds that are too large to be explored
//! completely. Acknowledged entries survive every failure that leaves S members, and a calm period brings every
//! partition back that is not lost.
//!
//! A failing walk prints its seed, with which the failure can be reproduced: see `storms/mod.rs`. A single walk prints
//! its steps.

use std::mem::discriminant;

use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::partitions::replication::AckPolicy;
use tumen_core::random::SeededRng;

use super::mutant::Mutant;
use super::world::{Action, Budget, Message, State, World};
use stateright::Model;

/// Maximum number of messages in flight. Beyond it, one of them is lost.
const NET_LEN_MAX: usize = 24;
const STEPS: u32 = 250;

fn world(chance: &mut SeededRng, mutant: Mutant) -> World {
    let (mode, acks) = [
        (Mode::Sync, AckPolicy::WithoutDisk),
        (Mode::Sync, AckPolicy::WithoutDisk),
        (Mode::Strong, AckPolicy::WithoutDisk),
        (Mode::Strong, AckPolicy::AfterDisk),
        (Mode::Strong, AckPolicy::AfterDisk),
        (Mode::Sync, AckPolicy::BeforeDisk),
        (Mode::Sync, AckPolicy::BeforeDisk),
        (Mode::Async, AckPolicy::WithoutDisk),
        (Mode::Async, AckPolicy::BeforeDisk),
    ][chance.index(9)];
    let nodes = 3 + u8::try_from(chance.index(3)).unwrap();
    let members = u8::try_from(chance.index(4)).unwrap();
    let mut wanted_sets = vec![(0..members.max(1)).collect::<Vec<u8>>()];
    for _ in 0..8 {
        let mut all: Vec<u8> = (0..nodes).collect();
        let wanted = (0..1 + chance.index(3)).map(|_| all.swap_remove(chance.index(all.len()))).collect();
        wanted_sets.push(wanted);
    }
    let plenty = 120;
    let losses = if chance.index(3) == 0 { 3 } else { 0 };
    let leases = chance.index(4) > 0;
    let floor = if mode == Mode::Strong && chance.0.is_multiple_of(2) { 2 } else { 1 };
    // The floor never exceeds the number of wanted replicas.
    for wanted in wanted_sets.iter_mut().filter(|wanted| wanted.len() < floor as usize) {
        wanted.push((wanted[0] + 1) % nodes);
    }
    World {
        floor,
        nodes,
        members,
        wanted_sets,
        mode,
        acks,
        budget: Budget {
            appends: 100,
            promotions: plenty,
            crashes: plenty,
            lapses: plenty,
            releases: 20,
            wanted_sets: 8,
            gone: plenty,
            leaves: plenty,
            snapshots: plenty,
            wakes: plenty,
            changes: plenty,
            // With fewer than S sealed members, only leases prevent a previous primary from acknowledging further
            // writes.
            losses: if leases { losses } else { 0 },
            late: plenty,
        },
        candidates: (0..nodes).collect(),
        crashing_nodes: (0..nodes).collect(),
        leases,
        slow_disks: (0..nodes).collect(),
        is_open: chance.index(4) > 0,
        prelude: Vec::new(),
        sends_commit_updates: chance.index(2) > 0,
        survivors: mutant == Mutant::None,
        mutant,
    }
}

fn weight(action: &Action, mood: &[usize; 6]) -> usize {
    let (usual, factor) = match action {
        Action::Deliver(_) => (60, 4),
        Action::DeliverLate(_) => (8, mood[0]),
        Action::Learn(_) => (20, mood[1]),
        Action::Grant(_) => (10, 4),
        Action::Written(_) => (30, mood[2]),
        Action::Append(_) => (15, mood[3]),
        Action::Wake(_) => (10, 4),
        Action::SaveSnapshot(_) => (3, mood[4]),
        Action::Promote(_) | Action::Lapse(_) => (3, mood[5]),
        Action::Crash(_)
        | Action::Kill(_)
        | Action::Gone(_)
        | Action::Leave(_)
        | Action::Release(_)
        | Action::ChangeWanted => (2, mood[5]),
        Action::AcceptLoss(_) => (30, 4),
        Action::SnapshotFails(..) | Action::Swap(..) | Action::Retire(_) | Action::PermanentFailure(_) => {
            (1, 4)
        }
    };
    usual * factor
}

/// True if this crash leaves enough members. Beyond that there is no guarantee.
fn is_survivable(state: &State, at: u8) -> bool {
    let record = &state.register.record;
    let left = |node: &&super::world::Node| record.contains(node.replica_log().id());
    let count = state.nodes.iter().filter(left).count();
    let one = left(&&state.nodes[at as usize]);
    // A requested change may take effect at this moment.
    let changing = state.nodes.iter().filter_map(|node| node.primary()).any(|primary| primary.is_changing())
        || state.net.iter().any(|message| matches!(message, Message::RequestInSyncUpdate { .. }));
    !one || (count > record.seal_quorum() && !changing)
}

struct Walk {
    steps: u64,
    broken: Option<String>,
    opened: usize,
    promised: usize,
    accepted: u8,
    given_up: usize,
}

fn walk(seed: u64, mutant: Mutant) -> Walk {
    let mut chance = SeededRng(seed);
    let world = world(&mut chance, mutant);
    let is_traced = std::env::var("TUMEN_SEEDS").is_ok_and(|count| count == "1");
    if is_traced {
        eprintln!("{world:?}");
    }
    let mood = std::array::from_fn(|_| [1, 4, 16][chance.index(3)]);
    // Some walks lose everything. There is no guarantee then, except that replicas do not contradict each other.
    let ruins = chance.index(8) == 0;
    let mut state: State = world.init_states().remove(0);
    let mut steps = 0;
    let mut actions = Vec::new();
    for _ in 0..STEPS {
        actions.clear();
        world.actions(&state, &mut actions);
        let mut kinds: Vec<_> = actions.iter().map(|a| (discriminant(a), weight(a, &mood))).collect();
        kinds.sort_by_key(|(_, weight)| *weight);
        kinds.dedup_by_key(|(kind, _)| *kind);
        let total: usize = kinds.iter().map(|(_, weight)| weight).sum();
        if total == 0 {
            break;
        }
        let mut drawn = chance.index(total);
        let kind =
            kinds.iter().find(|(_, weight)| drawn.checked_sub(*weight).map(|rest| drawn = rest).is_none());
        let kind = kind.unwrap().0;
        actions.retain(|action| discriminant(action) == kind);
        let action = actions.swap_remove(chance.index(actions.len()));
        if let Action::Crash(at) = action
            && world.acks != AckPolicy::AfterDisk
            && !is_survivable(&state, at)
        {
            if !ruins {
                continue;
            }
            state.renewed = true;
        }
        let before = state.clone();
        if world.step(&mut state, &action).is_none() {
            state = before;
            continue;
        }
        steps += 1;
        if is_traced {
            eprintln!("{action:?}\n  {:?}", state.register.record);
        }
        if let Action::Deliver(message) | Action::DeliverLate(message) = &action
            && chance.index(8) > 0
        {
            state.net.remove(message);
        }
        while state.net.len() > NET_LEN_MAX {
            let lost = state.net.iter().nth(chance.index(state.net.len())).cloned();
            state.net.remove(&lost.unwrap());
        }
        if let Some(broken) = state.broken {
            let broken = Some(broken.to_owned());
            let opened = state.served.len();
            return Walk { steps, broken, opened, promised: 0, accepted: 0, given_up: 0 };
        }
    }
    let promised = state.promised.len();
    let broken = world.heals(&mut state).err();
    let opened = state.served.len();
    let accepted = state.accepted;
    let given_up = state.given_up.len();
    Walk { steps, broken, opened, promised, accepted, given_up }
}

#[test]
fn random_walks_keep_all_rules() {
    let mut steps = 0;
    let mut opened = 0;
    let mut promised = 0;
    let mut accepted = 0;
    let mut given_up = 0;
    let seeds = crate::storms::seeds(1000);
    let storms = seeds.end - seeds.start;
    for seed in seeds {
        let walk = walk(seed, Mutant::None);
        assert_eq!(walk.broken, None, "seed {seed}, after {} steps", walk.steps);
        steps += walk.steps;
        opened += walk.opened;
        promised += walk.promised;
        accepted += u64::from(walk.accepted);
        given_up += walk.given_up;
    }
    eprintln!("{storms} walks, {steps} steps, {opened} epochs opened, {promised} entries promised");
    eprintln!("{accepted} losses accepted, {given_up} entries given up with them");
    assert!(
        storms < 100 || opened as u64 > 2 * storms && promised as u64 > storms,
        "these storms prove little"
    );
    assert!(storms < 1000 || accepted > storms / 20 && given_up > 0, "these storms accept too little");
}

/// All mutants except `AdoptsTheLongest`. That one needs three epochs in a particular order, which the model finds and
/// random walks do not.
#[test]
fn storms_find_broken_rules_too() {
    for mutant in [
        Mutant::KeepsItsStoreIdWithoutItsBytes,
        Mutant::PromotesOverALease,
        Mutant::ServesWhatItAdopted,
        Mutant::SealsAmongJoiners,
        Mutant::SwapsBeforeAdoption,
        Mutant::RetiresWhoeverLeaves,
        Mutant::LeaseReturnsFirst,
        Mutant::ServesUnderItsOldEpoch,
        Mutant::TakesAnyFence,
        Mutant::AnswersBeforeTheDisk,
        Mutant::TakesTheChangeForGranted,
        Mutant::LeavesReleasesUnanswered,
    ] {
        // A partition without a primary is a different failure than a broken guarantee.
        let unserved = mutant == Mutant::LeavesReleasesUnanswered;
        let shows = |broken: &String| broken.starts_with("not healed") == unserved;
        let found = (0..10_000).find(|seed| walk(*seed, mutant).broken.as_ref().is_some_and(shows));
        eprintln!("{mutant:?}: seed {found:?}");
        assert!(found.is_some(), "{mutant:?} was never caught");
    }
}
