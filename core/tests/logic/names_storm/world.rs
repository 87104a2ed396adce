//! One directory with its log and commit index, nodes with their instances, snapshots, and a network.

mod clients;
mod invariants;
mod network;
mod nodes;
mod primary;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tumen_core::MonotonicTime;
use tumen_core::ids::{Boot, Epoch, GroupId, Kind, NodeBoot, NodeName, PartitionId, Version};
use tumen_core::names::children::commands::Config;
use tumen_core::names::children::running_children::RunningChildren;
use tumen_core::names::children::specification::Specification;
use tumen_core::names::name::Name;
use tumen_core::names::registry::directory::{Change, Directory};

use network::Message;
use nodes::Node;
use primary::Primary;

/// A rule that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    None,
    /// A node accepts commands at any time.
    PositionsIgnored,
    /// The primary sends commands that depend on uncommitted changes.
    SentBeforeCommitted,
    /// A removed node returns with its old instances.
    KeepsWhenRemoved,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Seen {
    pub(crate) started: usize,
    pub(crate) failed: usize,
    pub(crate) crashes: usize,
    pub(crate) removed: usize,
    pub(crate) returned: usize,
    pub(crate) failovers: usize,
    pub(crate) cut_off: usize,
    pub(crate) moved: usize,
}

impl Seen {
    pub(crate) fn add(&mut self, other: &Self) {
        self.started += other.started;
        self.failed += other.failed;
        self.crashes += other.crashes;
        self.removed += other.removed;
        self.returned += other.returned;
        self.failovers += other.failovers;
        self.cut_off += other.cut_off;
        self.moved += other.moved;
    }
}

pub(crate) struct World {
    rng: SmallRng,
    flaw: Flaw,
    now: MonotonicTime,
    epoch: Epoch,
    log: Vec<Change>,
    commit_index: usize,
    /// State of the newest primary's worker.
    working: Directory,
    primary: Option<Primary>,
    /// A previous primary that does not know of its successor. Its commit index no longer moves.
    previous: Option<Primary>,
    nodes: Vec<Node>,
    boots: u64,
    snapshots: Vec<BTreeMap<NodeBoot, bool>>,
    network: Vec<Message>,
    wanted: BTreeMap<Name, Arc<Specification>>,
    seen: Seen,
}

const NODES: usize = 4;
const DIRECTORY: PartitionId = PartitionId { group: GroupId::Names, index: 0 };

fn kind() -> Kind {
    Kind::new("child").unwrap()
}

fn name(number: usize) -> Name {
    Name::new(format!("name-{number}")).unwrap()
}

fn config() -> Config {
    Config { audit_every: Duration::from_millis(1500), ..Config::default() }
}

impl World {
    pub(crate) fn new(seed: u64, flaw: Flaw) -> Self {
        let mut world = Self {
            rng: SmallRng::seed_from_u64(seed),
            flaw,
            now: MonotonicTime::from_millis(1_000),
            epoch: Epoch::ZERO,
            log: Vec::new(),
            commit_index: 0,
            working: Directory::default(),
            primary: None,
            previous: None,
            nodes: Vec::new(),
            boots: 0,
            snapshots: vec![BTreeMap::new()],
            network: Vec::new(),
            wanted: BTreeMap::new(),
            seen: Seen::default(),
        };
        for at in 0..NODES {
            let id = world.next_boot(at);
            world.nodes.push(Node {
                id,
                children: RunningChildren::default(),
                instances: BTreeMap::new(),
                held: BTreeMap::new(),
                leased: true,
                frozen: false,
                snapshot: Version::ZERO,
                actors: 0,
            });
        }
        let everybody = world.nodes.iter().map(|node| (node.id.clone(), true)).collect();
        world.snapshots.push(everybody);
        (0..NODES).for_each(|at| world.learn_snapshot(at));
        world.fail_over();
        world
    }

    fn next_boot(&mut self, at: usize) -> NodeBoot {
        self.boots += 1;
        NodeBoot::new(NodeName::new(&format!("n{at}")).unwrap(), Boot(self.boots))
    }

    pub(crate) fn run(mut self, steps: usize) -> Result<Seen, String> {
        for _ in 0..steps {
            self.step();
            self.check()?;
        }
        self.end_faults()?;
        Ok(self.seen)
    }

    fn chance(&mut self, of: u32) -> bool {
        self.rng.random_range(0..of) == 0
    }

    fn pick(&mut self) -> usize {
        self.rng.random_range(0..NODES)
    }

    fn step(&mut self) {
        self.now += Duration::from_millis(self.rng.random_range(0..60));
        match self.rng.random_range(0..100) {
            0..46 => self.deliver(),
            46..58 => self.advance_commit_index(),
            58..68 => self.tick(),
            68..76 => self.advance_instance(),
            76..82 => self.send_client_request(),
            82..85 => self.freeze_or_thaw(),
            85..88 => self.remove_or_return(),
            88..90 => self.crash(),
            90..95 => {
                let at = self.pick();
                self.learn_snapshot(at);
            }
            95..98 => self.primary_learns_snapshot(),
            _ => self.fail_over(),
        }
    }
}
