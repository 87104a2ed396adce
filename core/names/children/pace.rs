//! Decides when the moves of a [plan](super::planner) begin. A child serves until its next node can start it.
//!
//! ```text
//!  queue ─ room in the window ─▶ ordered ─▶ stops ─▶ starts ─▶ runs ─┬ about as fast as the fastest: the window grows
//!      └── the deadline is near ─┘                                   └ it had to wait: the window shrinks
//! ```
//!
//! Each kind has one such *lane* to each node. As in TCP Vegas, a growing delay reveals a bottleneck before anything
//! fails.
//!
//! An *optional* move must do no harm. Its child stops only when it has no work in progress, and otherwise stays. One
//! child of a kind goes first, and no other follows while a moved child isn't running anywhere.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::SortedMap;
use crate::ids::{Kind, NodeBoot};
use crate::names::children::planner::{Move, MoveOrder};
use crate::names::{ChildStatus, FencingToken, Name};
use crate::time::MonotonicTime;

/// Bounds of the number of moves in progress in one lane.
const WINDOW_MIN: usize = 4;
const WINDOW_MAX: usize = 4096;
/// A move is late if it takes this much longer than the fastest of its lane.
const DELAY_MAX: Duration = Duration::from_millis(450);
/// Interval at which a move command is resent until its child has a next node, because a new primary doesn't know the
/// command.
const REPEAT_EVERY: Duration = Duration::from_millis(100);
/// Interval at which an optional move is offered to its child.
pub const OFFER_EVERY: Duration = Duration::from_millis(500);
/// Time for a directory to accept a move command, and for a child to accept an offer.
const ACCEPTED_WITHIN: Duration = Duration::from_secs(3);
/// Time for which a child whose start has failed holds back the next one.
const RECOVERS_WITHIN: Duration = Duration::from_secs(5);
/// Time for any other move.
const RUNS_WITHIN: Duration = Duration::from_secs(35);
/// Number of consecutive failures that close a lane. One failure may be the fault of its child.
const FAILURES_MAX: u32 = 3;
/// Number of consecutive busy children that close a lane. The next plan may find idle ones.
const STAYS_MAX: u32 = 4;

/// Returns the fencing token and the stage of a child's current instance.
pub type StatusOf<'a> = &'a dyn Fn(&Name) -> Option<(FencingToken, ChildStatus)>;

/// The time that a stopping node has for its children.
#[derive(Clone, Copy, Debug)]
pub struct StopTime {
    /// Start of the stop.
    pub begun: MonotonicTime,
    /// Time by which all children must have stopped.
    pub until: MonotonicTime,
}

/// The results of the moves so far.
#[derive(Clone, Debug, Default)]
pub struct MoveResults {
    /// Number of children that run again.
    pub moved: usize,
    /// Number of children that did not start on their planned nodes.
    pub failed: usize,
    /// Number of children that stayed, because they had work in progress.
    pub busy: usize,
    /// A child that did not run again in time.
    pub down: Option<Name>,
    /// A kind whose children stayed, because one of its handovers was lost.
    pub lossy: Option<Kind>,
    /// Kinds that keep failing on a node. Their other moves to it were dropped.
    pub unfit: Vec<(NodeBoot, Kind)>,
    /// Number of moves that began early, to meet the deadline.
    pub hurried: usize,
    /// Estimate of a `stop_deadline` that would have allowed for those.
    pub needed: Duration,
}

/// State machine of the moves of one plan.
#[derive(Debug)]
pub struct Pace {
    begun: MonotonicTime,
    lanes: SortedMap<(Option<NodeBoot>, Kind), Lane>,
    /// The kinds of which a child has arrived.
    proven: BTreeSet<Kind>,
    outcome: MoveResults,
}

impl Pace {
    /// Queues the moves in their order.
    pub fn new(now: MonotonicTime, moves: Vec<Move>) -> Self {
        let mut lanes: SortedMap<_, Lane> = SortedMap::new();
        for Move { order, kind, is_forced, .. } in moves {
            let lane = lanes.entry((order.to.clone(), kind)).or_default();
            lane.is_forced |= is_forced;
            lane.queue.push_back(order);
        }
        Self { begun: now, lanes, proven: BTreeSet::new(), outcome: MoveResults::default() }
    }

    /// Follows the moves in progress, and returns the commands to send.
    pub fn handle_tick(
        &mut self,
        now: MonotonicTime,
        stop: Option<StopTime>,
        status_of: StatusOf<'_>,
    ) -> Vec<MoveOrder> {
        self.follow(now, status_of);
        let has_failure = self.lanes.values().flat_map(|lane| &lane.flights).any(|flight| flight.has_failed);
        let is_halted = has_failure || self.outcome.down.is_some();
        if !is_halted {
            self.begin_first_move(now, status_of);
        }

        let mut orders = Vec::new();
        for ((_, kind), lane) in &mut self.lanes {
            if lane.is_forced || (!is_halted && self.proven.contains(kind)) {
                lane.fill(now, lane.window(), status_of);
            }

            if let Some(stop) = stop
                && !lane.queue.is_empty()
                && now + lane.time_for_hooks().max(stop.until.since(stop.begun) / 8) >= stop.until
            {
                // Moves in progress still need their turn at the next node.
                let ended = lane.ordered - lane.flights.len() as u32;
                let left = (lane.queue.len() + lane.flights.len()) as u32;
                let rest = now.since(self.begun) * left / ended.max(WINDOW_MIN as u32);
                // The children have about three quarters of the deadline, and the next stop may be slower.
                let needed = (now.since(stop.begun) + rest + lane.time_for_hooks()) * 3 / 2;
                self.outcome.needed = self.outcome.needed.max(needed);
                self.outcome.hurried += lane.queue.len();
                lane.fill(now, usize::MAX, status_of);
            }

            for flight in lane.flights.iter_mut().filter(|flight| flight.send_at <= now) {
                if flight.is_offer && is_halted {
                    continue;
                }
                let pause = if flight.is_offer { OFFER_EVERY } else { REPEAT_EVERY };
                flight.send_at = now + pause.max(now.since(flight.begun) / 2);
                orders.push(flight.order.clone());
            }
        }
        orders
    }

    /// Completes the moves that have a result, and closes the lanes that should take no further ones.
    fn follow(&mut self, now: MonotonicTime, status_of: StatusOf<'_>) {
        for ((to, kind), lane) in &mut self.lanes {
            lane.follow(now, status_of, &mut self.outcome);
            if lane.fastest.is_some() {
                self.proven.insert(kind.clone());
            }

            if lane.failures >= FAILURES_MAX
                && !lane.queue.is_empty()
                && let Some(to) = to
            {
                lane.queue.clear();
                self.outcome.unfit.push((to.clone(), kind.clone()));
            }
            if !lane.is_forced && (self.outcome.down.is_some() || lane.stays >= STAYS_MAX) {
                lane.queue.clear();
            }
        }
    }

    /// Begins the first move of a kind. Kinds may need the same database, so they take turns.
    fn begin_first_move(&mut self, now: MonotonicTime, status_of: StatusOf<'_>) {
        let mut next: Option<&mut Lane> = None;
        for ((_, kind), lane) in &mut self.lanes {
            if lane.is_forced || self.proven.contains(kind) {
                continue;
            }
            if !lane.flights.is_empty() {
                return;
            }
            if !lane.queue.is_empty() && next.as_ref().is_none_or(|next| lane.ordered < next.ordered) {
                next = Some(lane);
            }
        }
        if let Some(lane) = next {
            lane.fill(now, 1, status_of);
        }
    }

    /// Drops the moves that have not begun.
    pub fn cancel_queued(&mut self) {
        self.lanes.values_mut().for_each(|lane| lane.queue.clear());
    }

    /// Drops the moves of these kinds whose children may still stay, and takes them out of the last tick's commands.
    pub fn cancel_lossy(&mut self, kinds: &[String], orders: &mut Vec<MoveOrder>) {
        for ((_, kind), lane) in &mut self.lanes {
            if kinds.contains(&kind.to_string()) {
                orders.retain(|order| !lane.flights.iter().any(|flight| flight.order.name == order.name));
                lane.flights.retain(|flight| !flight.is_offer);
                lane.queue.clear();
                self.outcome.lossy = Some(kind.clone());
            }
        }
    }

    /// The number of kinds of which a child has arrived.
    pub fn proven_kinds(&self) -> usize {
        self.proven.len()
    }

    /// Returns whether all moves are optional. Their commands then go to the children's nodes first, as offers.
    pub fn is_optional(&self) -> bool {
        self.lanes.values().all(|lane| !lane.is_forced)
    }

    /// Returns whether a command may still have to be sent.
    pub fn has_orders(&self) -> bool {
        let is_open = |flight: &Flight| flight.send_at < MonotonicTime::MAX;
        self.lanes.values().any(|lane| !lane.queue.is_empty() || lane.flights.iter().any(is_open))
    }

    /// Returns whether all moves are complete.
    pub fn is_done(&self) -> bool {
        self.lanes.values().all(|lane| lane.queue.is_empty() && lane.flights.is_empty())
    }

    /// The results so far.
    pub const fn outcome(&self) -> &MoveResults {
        &self.outcome
    }
}

/// The moves of one kind to one node.
#[derive(Debug, Default)]
struct Lane {
    is_forced: bool,
    queue: VecDeque<MoveOrder>,
    flights: Vec<Flight>,
    /// Growth of the window, in quarters. One round of moves doubles the window, adds a quarter to it, or halves it.
    credit: usize,
    fastest: Option<Duration>,
    failures: u32,
    /// Number of children in a row that were busy.
    stays: u32,
    /// Number of moves that have begun, and the time that their instances have spent stopping.
    ordered: u32,
    stopping: Duration,
}

impl Lane {
    fn fill(&mut self, now: MonotonicTime, window: usize, status_of: StatusOf<'_>) {
        while self.flights.len() < window
            && let Some(order) = self.queue.pop_front()
        {
            if status_of(&order.name).is_some_and(|(number, _)| number == order.number) {
                self.ordered += 1;
                self.flights.push(Flight {
                    order,
                    is_offer: !self.is_forced,
                    has_failed: false,
                    ordered_at: now,
                    begun: now,
                    seen_at: now,
                    send_at: now,
                });
            }
        }
    }

    fn follow(&mut self, now: MonotonicTime, status_of: StatusOf<'_>, outcome: &mut MoveResults) {
        // Quick children must not widen the window while slow ones pile up in it.
        let late = self.flights.iter().filter(|flight| self.is_late(now.since(flight.begun))).count();
        let may_grow = late < WINDOW_MIN + self.window() / 8;

        for mut flight in std::mem::take(&mut self.flights) {
            let Some((number, status)) = status_of(&flight.order.name) else { continue };
            let age = now.since(flight.begun);
            let is_successor = number != flight.order.number;
            let is_on_target = status.node().is_some_and(|node| flight.order.to.iter().all(|to| to == node));
            if is_successor {
                flight.send_at = MonotonicTime::MAX;
            } else if matches!(status, ChildStatus::Stopping { .. }) {
                self.stopping += now.since(flight.seen_at);
            }
            flight.seen_at = now;
            flight.has_failed |= is_successor && !is_on_target;

            let has_not_stopped =
                !is_successor && matches!(status, ChildStatus::Running { .. } | ChildStatus::Starting { .. });
            if flight.is_offer && has_not_stopped {
                // The wait for the child's handler doesn't reflect the speed of the next node.
                flight.begun = now;
            } else if std::mem::take(&mut flight.is_offer) && !is_successor {
                flight.send_at = now + REPEAT_EVERY;
            }
            let is_overdue = has_not_stopped && now.since(flight.ordered_at) >= ACCEPTED_WITHIN;

            let limit = if is_successor && !is_on_target { RECOVERS_WITHIN } else { RUNS_WITHIN };
            match status {
                ChildStatus::Running { .. } if is_successor && is_on_target => {
                    outcome.moved += 1;
                    self.handle_arrived(age, may_grow);
                }
                ChildStatus::Running { .. } if is_successor => {
                    outcome.moved += 1;
                    self.handle_failed(outcome);
                }
                _ if is_overdue && flight.is_offer => {
                    outcome.busy += 1;
                    self.stays += 1;
                }
                // The child's directory has not accepted the command. The next plan retries it.
                _ if is_overdue => {}
                _ if age >= limit => {
                    outcome.down = Some(flight.order.name);
                    self.handle_failed(outcome);
                }
                _ => self.flights.push(flight),
            }
        }
    }

    fn handle_arrived(&mut self, age: Duration, may_grow: bool) {
        self.failures = 0;
        self.stays = 0;
        let fastest = self.fastest.map_or(age, |fastest| fastest.min(age));
        self.fastest = Some(fastest);

        if self.is_late(age) {
            self.credit = self.credit.saturating_sub(2);
        } else if may_grow && self.window() < WINDOW_MAX {
            // A small delay may only be that of a busy machine.
            self.credit += if age - fastest < DELAY_MAX / 3 { 4 } else { 1 };
        }
    }

    const fn handle_failed(&mut self, outcome: &mut MoveResults) {
        outcome.failed += 1;
        self.failures += 1;
        self.credit /= 2;
    }

    const fn window(&self) -> usize {
        let is_doubtful = self.fastest.is_none() || self.failures > 0;
        if is_doubtful && !self.is_forced { 1 } else { WINDOW_MIN + self.credit / 4 }
    }

    fn is_late(&self, age: Duration) -> bool {
        self.fastest.is_some_and(|fastest| age > fastest + DELAY_MAX)
    }

    /// Time that the last children get for their stop. It is generous, because the first hooks may not have finished
    /// yet.
    fn time_for_hooks(&self) -> Duration {
        self.stopping * 8 / self.ordered.max(1)
    }
}

/// A move in progress.
#[derive(Debug)]
struct Flight {
    order: MoveOrder,
    /// True while the child may still stay.
    is_offer: bool,
    /// True once its start on the planned node has failed.
    has_failed: bool,
    ordered_at: MonotonicTime,
    begun: MonotonicTime,
    seen_at: MonotonicTime,
    send_at: MonotonicTime,
}
