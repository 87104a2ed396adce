//! Moves children, for whatever reason.
//!
//! ```text
//!  NameTable ─▶ planner (core) ─▶ Pace (core) ─ orders ─▶ DirectoryAgent ─▶ log ─┐
//!      ▲─────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! A node that [leaves](leaving) moves its own children. One node [rebalances the rest](balancing), and an operator's request
//! runs where it arrives. Nothing is stored: after a change of members the next plan starts from the table.
//!
//! An [optional] move is sent to the child's node as an offer, and that node orders the move between two handlers.
//!
//! # The way of a move
//!
//! Each directory sees only a sixteenth of the children, so a directory only places children that are waiting for a
//! node. Moves are planned by a *mover* (`actors/names/children/mover.rs`), which uses its node's table of all names.
//!
//! A node that is leaving moves its own children, because it knows its own shutdown deadline. All other automatic
//! moves are made by the oldest node that is the primary of a directory.
//!
//! | | File | Step |
//! |---|---|---|
//! | 1 | `core/names/children/planner.rs` | Picks the children and their target nodes, based on the children's costs and the nodes' weights. An automatic rebalance considers only long-lived children (`planner/lasting.rs`) |
//! | 2 | `core/names/children/pace.rs` | Runs as many moves concurrently as the target node can start without queueing. When a deadline is near, it begins all remaining moves |
//! | 3 | `core/names/children/commands.rs` | `handle_move` logs `Stopping`, and notes the target node. The move order identifies one instance, so the mover can resend the order until the child is assigned |
//! | 4 | `actors/names/children/start_gate.rs` | Delays the start if the child's kind has a limit on starts |
//!
//! An optional move must not interrupt work, so it has an extra step before step 3. The mover sends an *offer* to the
//! child's node. If the child has no work, it pauses between two handlers (`actors/names/children/child/offers.rs`),
//! and only then does its node send the move order. If no stop follows, the child resumes after 2 s.
//!
//! Partitions have optional moves too. The leader marks its request to release the partition as optional, and the node
//! postpones the release while the partition has work (`actors/node/placement/deferred_releases.rs`). The leader moves
//! one partition first, and moves the others once a node reports that the workers have started successfully
//! (`core/cluster/placement/coordinator/moves/first_move.rs`).
//!
//! The state that a child hands over to its successor normally travels in the directory's log. A handover above 16 KiB
//! bypasses the log, which then records only the node that has the data (`actors/names/children/handovers.rs`).
//!
//! Plans are never stored, and safety doesn't depend on them.

mod balancing;
mod by_load;
mod leaving;
mod optional;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{NodeBoot, NodeName};
use tumen_core::names::children::commands::MemberFacts;
use tumen_core::names::children::pace::{MoveResults, Pace, StopTime};
use tumen_core::names::children::planner::{self, ChildFacts, Goal, Move, MoveOrder};
use tumen_core::names::children::shards;
use tumen_core::names::{Name, directories, directory_of};

use self::optional::Memory;
use super::directory_agent::member_facts;
use super::requests::Children;
use super::supervision_link::{SupervisionLink, primary_for_orders};
use crate::clock::Clock;
use crate::cluster::config_store::ConfigStore;
use crate::names::registry::peer_requests::PeerRequests;
use crate::names::registry::table::NameTable;
use crate::restore_pause::RestorePause;
use crate::task;

/// Interval at which the progress of moves is checked.
const TICK_EVERY: Duration = Duration::from_millis(10);
/// Interval at which paused moves check whether a restore has finished.
const RESTORE_CHECK_EVERY: Duration = Duration::from_millis(500);
/// How long one step of an operator's rebalance keeps starting moves, after its first move has completed.
const STEP_FOR: Duration = Duration::from_secs(2);
/// Timeout for that first move. Busy children may decline it.
const FIRST_MOVE_WITHIN: Duration = Duration::from_secs(8);

/// The mover of one node. Cheap to clone.
#[derive(Clone)]
pub struct Mover {
    pub(crate) table: NameTable,
    pub(crate) configuration: ConfigStore,
    pub(crate) link: Arc<SupervisionLink>,
    pub(crate) children: Children,
    pub(crate) peers: PeerRequests,
    pub(crate) clock: Clock,
    pub(crate) restore_pause: RestorePause,
    /// The setting `rebalance_children_after`.
    pub(crate) rebalance_after: Option<Duration>,
    pub(crate) stop_time: Arc<Mutex<Option<StopTime>>>,
    pub(crate) memory: Arc<Mutex<Memory>>,
}

/// The distribution of the children.
#[derive(Clone, Debug, Default)]
pub struct Balance {
    /// The number of children on each node that accepts children or has some.
    pub counts: BTreeMap<NodeName, usize>,
    /// The moves that rebalance them.
    pub moves: Vec<Move>,
    /// A child that is not running anywhere, and so blocks some of these moves.
    pub waits_for: Option<Name>,
}

/// The work of this node's mover while the members stay the same.
#[derive(PartialEq, Eq)]
enum Duty {
    Idle,
    Leave(Vec<MemberFacts>),
    Balance(Vec<MemberFacts>),
}

impl Mover {
    /// Runs for as long as the node.
    pub(crate) async fn run(self) {
        let mut snapshots = self.link.snapshots.subscribe();
        loop {
            let duty = self.duty();
            let changed = async { while snapshots.changed().await.is_ok() && self.duty() == duty {} };
            tokio::select! {
                biased;
                () = changed => {}
                () = self.perform(&duty) => {}
            }
        }
    }

    /// Returns how the children are spread over the nodes.
    pub fn balance(&self) -> Balance {
        let Some(snapshot) = self.link.snapshots.newest() else { return Balance::default() };
        let members = member_facts(&snapshot);
        let children = pin_unmovable_shards(&snapshot, self.table.child_facts(|_| true));

        let mut counts = BTreeMap::new();
        for member in &members {
            if member.accepts_children && member.weight > 0 && !member.kinds.is_empty() {
                counts.insert(member.node.node.clone(), 0);
            }
        }
        for node in children.iter().filter_map(|child| child.node.as_ref()) {
            *counts.entry(node.node.clone()).or_default() += 1;
        }

        let mut moves = planner::plan_around(&members, &children, Goal::Even, &self.pins());
        moves.retain(|planned| !planned.is_forced);
        let waits_for = self.children_down(&moves).into_iter().next().map(|(name, _)| name);
        Balance { counts, moves, waits_for }
    }

    /// Starts the moves of [`Self::balance`] for a few seconds, and waits for the started moves.
    pub async fn take_rebalance_step(&self) -> MoveResults {
        let Some(snapshot) = self.link.snapshots.newest() else { return MoveResults::default() };
        let members = member_facts(&snapshot);
        let children = pin_unmovable_shards(&snapshot, self.table.child_facts(|_| true));
        let mut moves = self
            .plan_idle_first(children, &|all| planner::plan_around(&members, all, Goal::Even, &self.pins()))
            .await;
        moves.retain(|planned| !planned.is_forced);
        let lossy = self.hold_back_lossy(&mut moves).await;
        let down = self.hold_back(&mut moves).await;
        if moves.is_empty() {
            return MoveResults { down, lossy, ..MoveResults::default() };
        }

        let mut until = Instant::now() + FIRST_MOVE_WITHIN;
        let mut pace = Pace::new(self.clock.now(), moves);
        while !pace.is_done() {
            self.tick(&mut pace, None).await;
            if pace.outcome().moved > 0 {
                until = until.min(Instant::now() + STEP_FOR);
            }
            if Instant::now() >= until {
                pace.cancel_queued();
            }
        }
        pace.outcome().clone()
    }

    /// Begins to move a child to a node, even if it is busy. Returns false if it has no node, or its directory takes no orders.
    pub fn move_to(&self, name: &Name, to: NodeBoot) -> bool {
        self.begin_move(name, to, true)
    }

    /// Like `move_to`, but as an optional move, which a busy child may decline.
    pub fn offer_move_to(&self, name: &Name, to: NodeBoot) -> bool {
        self.begin_move(name, to, false)
    }

    fn begin_move(&self, name: &Name, to: NodeBoot, is_forced: bool) -> bool {
        let Some(claim) = self.table.claim(name) else { return false };
        let Some(kind) = claim.kind() else { return false };
        let Some(from) = claim.node() else { return false };
        if !self.link.snapshots.newest().is_some_and(|snapshot| takes_orders(&snapshot, name)) {
            return false;
        }

        let order = MoveOrder { name: name.clone(), number: claim.number, to: Some(to) };
        let moves = vec![Move { order, kind: kind.clone(), from: from.clone(), is_forced }];
        let mover = self.clone();
        task::spawn(async move { drop(mover.follow(moves).await) });
        true
    }

    /// Moves a shard, and swaps other shards if the sets would otherwise be unbalanced. Returns true once the directory
    /// has recorded the move, and false if the directory has not responded.
    ///
    /// # Errors
    /// A readable reason why no move was ordered.
    pub async fn swap_shard(&self, name: &Name) -> Result<bool, &'static str> {
        let snapshot = self.link.snapshots.newest().ok_or("this node is in no cluster")?;
        if !takes_orders(&snapshot, name) {
            return Err("its name directory has no primary; retry when it has one");
        }
        if self.restore_pause.blocks_timers() {
            return Err("a restore is under way; retry after it");
        }
        let before = self.table.child_status(name);
        if before.as_ref().is_none_or(|(_, status)| status.holder().is_none()) {
            return Err("it does not run at present; retry when it does");
        }
        let shards = pin_unmovable_shards(&snapshot, self.table.shard_facts());
        let mut moves = planner::plan_swap(&member_facts(&snapshot), &shards, name, &self.pins())
            .ok_or("no other node can take it while the sets stay balanced; add a node, or drain this one")?;
        // Force all moves, because rebalancing would undo a half-finished swap.
        moves.iter_mut().for_each(|planned| planned.is_forced = true);

        let mover = self.clone();
        let moving = task::spawn(async move { drop(mover.follow(moves).await) });
        while self.table.child_status(name) == before {
            if moving.is_finished() {
                return Ok(false);
            }
            sleep(TICK_EVERY).await;
        }
        Ok(true)
    }

    fn duty(&self) -> Duty {
        let Some(snapshot) = self.link.snapshots.newest() else { return Duty::Idle };
        let me = &self.link.me;
        let members = member_facts(&snapshot);
        self.memory.lock().handle_members(&members);
        if members.iter().any(|it| it.node == *me && it.serves && !it.accepts_children) {
            return Duty::Leave(members);
        }

        // The balancer is a directory's primary instead of the leader, because such a node has a mover as soon as any
        // directory relies on one.
        let primaries = directories()
            .filter_map(|id| primary_for_orders(&snapshot, id))
            .filter(|it| it.status.may_lead());
        // Pick the oldest node, which knows best which members have stayed.
        let balancer = primaries.min_by_key(|it| it.id().boot);
        let is_balancer = balancer.is_some_and(|it| it.id() == me);
        let has_silent = snapshot.servers().any(|it| snapshot.is_silent(it));
        if !is_balancer || has_silent {
            return Duty::Idle;
        }
        Duty::Balance(balancing::hosts_among(members))
    }

    async fn perform(&self, duty: &Duty) {
        match duty {
            Duty::Idle => std::future::pending().await,
            Duty::Leave(members) => self.leave(members).await,
            Duty::Balance(members) => self.rebalance(members).await,
        }
    }

    /// Leaves out the directories that have no primary.
    fn plan(&self, members: &[MemberFacts], children: &[ChildFacts], goal: Goal) -> Vec<Move> {
        let Some(snapshot) = self.link.snapshots.newest() else { return Vec::new() };
        let open: Vec<_> = directories().filter(|id| primary_for_orders(&snapshot, *id).is_some()).collect();
        let mut moves = planner::plan_around(members, children, goal, &self.pins());
        moves.retain(|planned| open.contains(&directory_of(&planned.order.name)));
        moves
    }

    /// Performs those optional moves that do no harm, and waits for them.
    pub async fn carry_out(&self, mut moves: Vec<Move>) -> MoveResults {
        let lossy = self.hold_back_lossy(&mut moves).await;
        let down = self.hold_back(&mut moves).await;
        // This comes last, because starts may have failed on a planned node during those waits.
        self.hold_back_unfit(&mut moves);
        let outcome = self.follow(moves).await;
        MoveResults { down: outcome.down.clone().or(down), lossy: outcome.lossy.clone().or(lossy), ..outcome }
    }

    async fn follow(&self, moves: Vec<Move>) -> MoveResults {
        let mut pace = Pace::new(self.clock.now(), moves);
        while !pace.is_done() {
            // Wait for the restore, because a child's hooks could neither save nor send during it.
            while self.restore_pause.blocks_timers() {
                sleep(RESTORE_CHECK_EVERY).await;
            }
            self.tick(&mut pace, None).await;
        }
        pace.outcome().clone()
    }

    /// Sends the next move orders, and sleeps. Returns the orders that no primary accepts.
    async fn tick(&self, pace: &mut Pace, stop: Option<StopTime>) -> Vec<MoveOrder> {
        let mut begun = Instant::now();
        let proven = pace.proven_kinds();
        let status_of =
            |name: &Name| self.table.child_status(name).filter(|_| !self.children.is_withheld(name));
        let mut orders = pace.handle_tick(self.clock.now(), stop, &status_of);
        if pace.is_optional() {
            self.memory.lock().handle_outcome(pace.outcome());
            // The first child of a kind runs, but it may have arrived without its state.
            if pace.proven_kinds() > proven && !pace.is_done() {
                let lossy = self.lossy_kinds().await;
                pace.cancel_lossy(&lossy, &mut orders);
                begun = Instant::now();
            }
            orders = self.offer(orders);
        }
        let unsent = self.link.send_orders(orders);

        // Sleep longer if this tick was slow, so that tracking many moves leaves CPU time for the moves themselves.
        sleep(TICK_EVERY.max(begun.elapsed() * 2)).await;
        unsent
    }
}

fn takes_orders(snapshot: &Snapshot, name: &Name) -> bool {
    primary_for_orders(snapshot, directory_of(name)).is_some()
}

/// Pins the shards whose directory has no primary, because nobody would take an order to move them.
fn pin_unmovable_shards(snapshot: &Snapshot, mut children: Vec<ChildFacts>) -> Vec<ChildFacts> {
    for child in &mut children {
        child.is_pinned |= shards::parse(&child.name).is_some() && !takes_orders(snapshot, &child.name);
    }
    children
}
