//! Two searches for an overlap: all variations of a scenario, and random walks. Each returns the actions that lead to it.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tumen_core::cluster::consensus::lease::{Origin, Setting};

use super::action::{self, Action, FAILOVER, LONG, MEDIUM, SHORT};
use super::mutant::Mutant;
use super::world::{SERVERS, VOTERS, World};

/// Number of sequences in a walk.
const WALK_LEN: usize = 50;

pub struct Search {
    actions: Vec<Action>,
    /// Number of variations and walks that finished without an overlap.
    pub runs: u64,
}

impl Search {
    pub fn new() -> Self {
        Self { actions: action::all(), runs: 0 }
    }

    /// Runs `scenario` with every choice of up to `edits` inserted or omitted actions.
    pub fn vary(&mut self, mut world: World, scenario: &[Action], edits: usize) -> Result<(), Vec<Action>> {
        for at in 0..=scenario.len() {
            let (done, rest) = scenario.split_at(at);
            if world.has_overlap() {
                return Err(done.to_vec());
            }
            if edits > 0 {
                self.edit_first(&world, rest, edits - 1).map_err(|found| [done, &found].concat())?;
            }
            if let Some(action) = rest.first() {
                world.step(*action);
            }
        }
        self.runs += 1;
        Ok(())
    }

    fn edit_first(&mut self, world: &World, scenario: &[Action], edits: usize) -> Result<(), Vec<Action>> {
        let mut next = world.clone();
        for action in self.actions.clone() {
            if next.step(action).is_some() {
                self.vary(next, scenario, edits).map_err(|found| [vec![action], found].concat())?;
                next = world.clone();
            }
        }
        scenario.get(1..).map_or(Ok(()), |rest| self.vary(next, rest, edits))
    }

    /// Walks at random, and tries a failover after each sequence. Returns the world at the end.
    pub fn walk(&mut self, mutant: Mutant, seed: u64) -> Result<World, Vec<Action>> {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut world = World::new(mutant, Setting::new(Origin::Automatic, SHORT));
        // Each walk omits some kinds of sequence, so that the others meet more often.
        let kinds: Vec<Kind> =
            KINDS.into_iter().filter(|_| rng.random_bool(0.6)).chain(USUAL_KINDS).collect();
        let mut taken = Vec::new();
        let mut delayed = Vec::new();
        for _ in 0..WALK_LEN {
            let mut sequence = self.sequence(*kinds.choose(&mut rng).unwrap(), &world, &mut rng);
            if rng.random_bool(0.15) {
                delayed.extend(sequence.drain(rng.random_range(0..sequence.len())..));
            } else if rng.random_bool(0.5) {
                sequence.append(&mut delayed);
            }
            taken.extend(&sequence);
            if world.overlaps_during(&sequence) {
                return Err(taken);
            }
            if world.served_epochs().next().is_some() && world.clone().overlaps_during(&FAILOVER) {
                return Err([taken, FAILOVER.to_vec()].concat());
            }
        }
        self.runs += 1;
        Ok(world)
    }

    fn sequence(&self, kind: Kind, world: &World, rng: &mut SmallRng) -> Vec<Action> {
        let leader = world.settled.candidate;
        let any = rng.random_range(0..VOTERS);
        let offset = rng.random_range(1..VOTERS);
        let other_than = |voter| (voter + offset) % VOTERS;
        match kind {
            Kind::Wait => {
                let longest = *[300, 700, 3000].choose(rng).unwrap();
                vec![Action::Wait { millis: rng.random_range(1..longest), slow: rng.random() }]
            }
            Kind::Election => {
                let keeping = Action::FirstEntry { leader: any, keeps: rng.random() };
                let mut election = action::elect(any, other_than(any));
                election.insert(election.len() - 1, keeping);
                election
            }
            Kind::Grant => {
                let renewal = Action::Renew { leader, server: world.newest().primary().into() };
                [action::heartbeat(leader, other_than(leader)), vec![renewal]].concat()
            }
            Kind::StaleGrant => {
                let server = rng.random_range(0..SERVERS);
                let grant = Action::Grant { leader: any, server };
                vec![
                    Action::Apply(any),
                    Action::Request(server),
                    grant,
                    Action::Receive(server),
                    Action::Learn(server),
                ]
            }
            Kind::FirstStep => {
                let origin = *[Origin::Automatic, Origin::Set].choose(rng).unwrap();
                let target = *[SHORT, MEDIUM, LONG].choose(rng).unwrap();
                action::commit(leader, Action::ProposeFirstStep { origin, target })
            }
            Kind::SecondStep => action::complete(leader),
            Kind::Failover => [FAILOVER.to_vec(), vec![Action::Apply(leader)]].concat(),
            Kind::Restart => action::restart(any),
            Kind::SilentElection => {
                let mut election = action::elect(any, other_than(any));
                election.insert(2, Action::OmitReport(any));
                election
            }
            Kind::Any => self.actions.sample(rng, 4).copied().collect(),
        }
    }
}

/// A kind of sequence in a walk.
#[derive(Clone, Copy)]
enum Kind {
    Wait,
    Election,
    Grant,
    /// Any voter applies the newest snapshot and responds to a request.
    StaleGrant,
    FirstStep,
    SecondStep,
    Failover,
    Restart,
    /// The deciding vote has no report.
    SilentElection,
    Any,
}

/// The kinds that every walk has.
const USUAL_KINDS: [Kind; 5] = [Kind::Wait, Kind::Election, Kind::Grant, Kind::FirstStep, Kind::SecondStep];
/// The kinds that a walk may add.
const KINDS: [Kind; 7] = [
    Kind::Election,
    Kind::Grant,
    Kind::StaleGrant,
    Kind::Failover,
    Kind::Restart,
    Kind::SilentElection,
    Kind::Any,
];
