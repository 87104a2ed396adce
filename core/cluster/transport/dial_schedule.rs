//! Chooses the addresses that a node dials, and the time of each dial.
//!
//! ```text
//!  seed:  Due ─dial─▶ Dialling ─found a node─▶ session with that node ─▶ forgotten
//!          ▲              │                     or none after a while: Due again
//!          └──── wait ────┘ no node there: the wait doubles, up to DIAL_INTERVAL_MAX; refused: up to the backoff's longest
//!
//!  known: Connected ─session ends─▶ Due ─dial─▶ Dialling ─session─▶ Connected
//!                    the smaller name immediately, the larger after `dial_delay`
//! ```
//!
//! Seeds and members are dialled several times a second. The wait for any other node keeps growing.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Backoff;
use super::reachability::{DialAttempts, UnreachableAddress};
use crate::SortedMap;
use crate::ids::NodeName;
use crate::time::MonotonicTime;
use crate::wire::StableHasher;

/// Longest wait between two dials of an address where no node responds. A restarted node listens for a second before it
/// bootstraps a new cluster, and must receive several dials from its members in that time (see
/// [`founding`](crate::cluster::membership::bootstrap)).
pub const DIAL_INTERVAL_MAX: Duration = Duration::from_millis(200);
/// Number of known addresses for which the wait grows by another [`DIAL_INTERVAL_MAX`]. So a node that returns to a
/// large cluster is dialled at most 80 times a second.
const ADDRESSES_PER_INTERVAL: u32 = 16;
/// Number of failed dials after which the wait for a node that is no member grows further. They take about 10 s.
const QUICK_DIALS: u32 = 50;
/// That wait doubles after this many further failures.
const DIALS_PER_DOUBLING: u32 = 5;
const ABSENT_WAIT: Backoff = Backoff::new(Duration::from_millis(400), Duration::from_secs(10));

/// Target of a dial.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// Any node that responds at a seed address.
    Seed(String),
    /// A node that this one knows.
    Node(NodeName),
}

/// One dial to make now. Report its result through [`DialSchedule::handle_found`] or [`DialSchedule::handle_failed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dial {
    /// The target.
    pub target: Target,
    /// Its address.
    pub address: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// A session is open, so there is nothing to do.
    Connected,
    /// The next dial is due at this time.
    Due(MonotonicTime),
    /// A dial is in progress.
    Dialling,
}

impl State {
    /// Longest time until the next dial. Zero while one is in progress.
    fn time_to_dial(self, now: MonotonicTime) -> Duration {
        match self {
            Self::Due(due) => due.since(now),
            Self::Connected | Self::Dialling => Duration::ZERO,
        }
    }
}

#[derive(Clone, Debug)]
struct Entry {
    address: String,
    failures: u32,
    state: State,
    /// The node that was last found there, for seeds.
    found_node: Option<NodeName>,
    attempts: DialAttempts,
}

impl Entry {
    fn new(address: &str, state: State) -> Self {
        Self {
            address: address.to_owned(),
            failures: 0,
            state,
            found_node: None,
            attempts: DialAttempts::default(),
        }
    }
}

impl Entry {
    fn unreached(&self, now: MonotonicTime, cause: &str) -> UnreachableAddress {
        let next_try = self.state.time_to_dial(now);
        UnreachableAddress { address: self.address.clone(), cause: cause.to_owned(), next_try }
    }
}

/// The addresses that one node dials, and their state.
#[derive(Clone, Debug)]
pub struct DialSchedule {
    me: NodeName,
    backoff: Backoff,
    dial_delay: Duration,
    entries: SortedMap<Target, Entry>,
    connected: BTreeSet<NodeName>,
    /// The nodes of the newest snapshot.
    members: BTreeSet<NodeName>,
    /// The node that was last found at each seed. It outlasts the seed's entry.
    seed_nodes: SortedMap<String, NodeName>,
}

impl DialSchedule {
    /// Creates the state of a node named `me` that knows no other node. Of two nodes that know each other, the larger name
    /// waits for `dial_delay`, because the smaller one dials.
    pub const fn new(me: NodeName, backoff: Backoff, dial_delay: Duration) -> Self {
        Self {
            me,
            backoff,
            dial_delay,
            entries: SortedMap::new(),
            connected: BTreeSet::new(),
            members: BTreeSet::new(),
            seed_nodes: SortedMap::new(),
        }
    }

    /// Adds a seed address.
    pub fn handle_seed_added(&mut self, now: MonotonicTime, address: &str) {
        let seed = || Entry::new(address, State::Due(now));
        self.entries.entry(Target::Seed(address.to_owned())).or_insert_with(seed);
    }

    /// Removes a seed address. A node that was found there stays known.
    pub fn handle_seed_removed(&mut self, address: &str) {
        self.entries.remove(&Target::Seed(address.to_owned()));
        self.seed_nodes.remove(address);
    }

    /// The node that was last found at a seed. It may advertise another address.
    pub fn node_at_seed(&self, address: &str) -> Option<NodeName> {
        self.seed_nodes.get(address).cloned()
    }

    /// `node` is known to be at `address`.
    pub fn handle_node_known(&mut self, now: MonotonicTime, node: &NodeName, address: &str) {
        if *node == self.me {
            return;
        }
        let target = Target::Node(node.clone());
        if self.entries.get(&target).is_some_and(|entry| entry.address == address) {
            return;
        }
        let state = if self.connected.contains(node) {
            State::Connected
        } else {
            State::Due(self.first_dial(now, node))
        };
        self.entries.insert(target, Entry::new(address, state));
    }

    /// These are the members of the cluster. It needs them back, so their dials stay frequent.
    pub fn handle_members(&mut self, members: BTreeSet<NodeName>) {
        self.members = members;
    }

    /// Returns whether this node knows the members of a cluster.
    pub fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    /// Forgets `node`, and stops dialling it.
    pub fn handle_node_forgotten(&mut self, node: &NodeName) {
        self.entries.remove(&Target::Node(node.clone()));
    }

    /// A session with `node` opened.
    pub fn handle_session_up(&mut self, node: &NodeName) {
        self.connected.insert(node.clone());
        // Seed addresses of this node have done their part, because the node itself is known now.
        self.entries.retain(|_, entry| entry.found_node.as_ref() != Some(node));
        if let Some(entry) = self.entries.get_mut(&Target::Node(node.clone())) {
            entry.state = State::Connected;
            entry.failures = 0;
            entry.attempts = DialAttempts::default();
        }
    }

    /// The session with `node` was closed.
    pub fn handle_session_down(&mut self, now: MonotonicTime, node: &NodeName) {
        self.connected.remove(node);
        let due = self.first_dial(now, node);
        if let Some(entry) = self.entries.get_mut(&Target::Node(node.clone())) {
            entry.state = State::Due(due);
        }
    }

    /// A dial found `node`, which is or will become a peer. A seed address has done its part once there is a session. If
    /// none opens for a while, or if another node was expected there, the target is dialled again.
    pub fn handle_found(&mut self, now: MonotonicTime, target: &Target, node: &NodeName) {
        if let Target::Seed(address) = target
            && self.entries.contains_key(target)
        {
            self.seed_nodes.insert(address.clone(), node.clone());
        }

        match target {
            Target::Seed(_) if self.connected.contains(node) => drop(self.entries.remove(target)),
            Target::Seed(_) => {
                if let Some(entry) = self.entries.get_mut(target) {
                    entry.found_node = Some(node.clone());
                }
                self.retry(target, now + self.dial_delay);
            }
            Target::Node(_) => self.retry(target, now + self.dial_delay),
        }
    }

    /// A dial found this very node. Its address may be in the list of seeds, and needs no further dial.
    pub fn handle_found_self(&mut self, target: &Target) {
        self.entries.remove(target);
    }

    /// No node responded. Returns the number of consecutive failures.
    pub fn handle_failed(&mut self, now: MonotonicTime, target: &Target) -> u32 {
        // Nodes that disappeared long ago must not slow down the dials of the others.
        let wanted =
            self.entries.iter().filter(|(target, entry)| self.long_wait(target, entry).is_none()).count();
        let wanted = u32::try_from(wanted).unwrap_or(u32::MAX);
        self.record_failure(
            now,
            target,
            DIAL_INTERVAL_MAX.saturating_mul(1 + wanted / ADDRESSES_PER_INTERVAL),
        )
    }

    /// The wait for a node that is not a member, and has not responded for a while. `None` for all other targets.
    fn long_wait(&self, target: &Target, entry: &Entry) -> Option<Duration> {
        let Target::Node(node) = target else { return None };
        let further = entry.failures.checked_sub(QUICK_DIALS)?;
        (!self.members.contains(node)).then(|| ABSENT_WAIT.after(1 + further / DIALS_PER_DOUBLING))
    }

    /// Two nodes exchanged greetings, but do not become peers. Returns the number of consecutive failures.
    pub fn handle_rejected(&mut self, now: MonotonicTime, target: &Target) -> u32 {
        self.record_failure(now, target, self.backoff.longest)
    }

    /// Records why the last dial led to no node. Returns the report, if it should be logged now. If the address belongs
    /// to a known node, the loss of that node was reported instead.
    pub fn handle_cause(
        &mut self,
        now: MonotonicTime,
        target: &Target,
        cause: &str,
    ) -> Option<UnreachableAddress> {
        let entry = self.entries.get_mut(target)?;
        if !entry.attempts.handle_failed(now, cause) {
            return None;
        }
        let reported = entry.unreached(now, cause);
        let is_known =
            matches!(target, Target::Seed(_)) && self.node_addresses().contains(&*reported.address);
        (!is_known).then_some(reported)
    }
    /// Wait until the next dial of a target, for the log.
    pub fn retry_in(&self, now: MonotonicTime, target: &Target) -> Duration {
        self.entries.get(target).map_or(Duration::ZERO, |entry| entry.state.time_to_dial(now))
    }

    /// A dial led to a node. Returns whether to report that.
    pub fn handle_reached(&mut self, target: &Target) -> bool {
        self.entries.get_mut(target).is_some_and(|entry| entry.attempts.handle_reached())
    }

    /// The addresses that were dialled to find other nodes and led to none at the last try, sorted.
    pub fn unreached(&self, now: MonotonicTime) -> Vec<UnreachableAddress> {
        let known = self.node_addresses();
        let failing = |(target, entry): (&Target, &Entry)| {
            let is_known = matches!(target, Target::Seed(_)) && known.contains(&*entry.address);
            if is_known {
                return None;
            }
            Some(entry.unreached(now, entry.attempts.cause()?))
        };
        self.entries.iter().filter_map(failing).collect()
    }

    /// Addresses of the known nodes.
    fn node_addresses(&self) -> BTreeSet<&str> {
        let nodes = self.entries.iter().filter(|(target, _)| matches!(target, Target::Node(_)));
        nodes.map(|(_, entry)| &*entry.address).collect()
    }

    fn record_failure(&mut self, now: MonotonicTime, target: &Target, longest: Duration) -> u32 {
        let long_wait = self.entries.get(target).and_then(|entry| self.long_wait(target, entry));
        let backoff =
            Backoff { longest: long_wait.unwrap_or(self.backoff.longest.min(longest)), ..self.backoff };
        let Some(entry) = self.entries.get_mut(target) else { return 1 };
        entry.failures = entry.failures.saturating_add(1);
        let failures = entry.failures;
        // Every node hashes differently, so that they do not dial at the same moments.
        let mut hash = StableHasher::new();
        hash.write_str(self.me.as_str());
        hash.write_str(&entry.address);
        hash.write_u64(u64::from(failures));
        let wait = backoff.delay(failures, hash.finish());
        self.retry(target, now + wait);
        failures
    }

    /// Returns the dials to make now.
    pub fn take_due_dials(&mut self, now: MonotonicTime) -> Vec<Dial> {
        let mut dials = Vec::new();
        for (target, entry) in &mut self.entries {
            if matches!(entry.state, State::Due(due) if due <= now) {
                entry.state = State::Dialling;
                entry.attempts.handle_started(now);
                dials.push(Dial { target: target.clone(), address: entry.address.clone() });
            }
        }
        dials
    }

    /// Time at which [`DialSchedule::take_due_dials`] will return the next dial.
    pub fn next_due(&self) -> Option<MonotonicTime> {
        let due = |entry: &Entry| match entry.state {
            State::Due(due) => Some(due),
            State::Connected | State::Dialling => None,
        };
        self.entries.values().filter_map(due).min()
    }

    fn first_dial(&self, now: MonotonicTime, node: &NodeName) -> MonotonicTime {
        if self.me < *node { now } else { now + self.dial_delay }
    }

    fn retry(&mut self, target: &Target, at: MonotonicTime) {
        if let Some(entry) = self.entries.get_mut(target)
            && entry.state == State::Dialling
        {
            entry.state = State::Due(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    fn name(name: &str) -> NodeName {
        NodeName::new(name).unwrap()
    }

    fn schedule_of(me: &str) -> DialSchedule {
        DialSchedule::new(name(me), Backoff::default(), Duration::from_millis(300))
    }

    fn addresses(dials: &[Dial]) -> Vec<&str> {
        dials.iter().map(|dial| dial.address.as_str()).collect()
    }

    #[test]
    fn a_seed_is_dialled_until_somebody_is_known_there() {
        let mut schedule = schedule_of("b");
        schedule.handle_seed_added(at(0), "x:1");
        let dials = schedule.take_due_dials(at(0));
        assert_eq!(addresses(&dials), ["x:1"]);
        assert!(schedule.take_due_dials(at(10_000)).is_empty(), "one dial at a time");
        assert_eq!(schedule.handle_failed(at(0), &dials[0].target), 1);
        assert!(schedule.next_due().unwrap() <= at(10));
        assert_eq!(schedule.take_due_dials(at(10)).len(), 1);
        assert_eq!(schedule.handle_failed(at(10), &dials[0].target), 2);
        assert_eq!(schedule.take_due_dials(at(30)).len(), 1);
        schedule.handle_found(at(30), &dials[0].target, &name("a"));
        assert_eq!(
            schedule.next_due(),
            Some(at(330)),
            "whoever was met may vanish before there is a session"
        );
        schedule.handle_session_up(&name("a"));
        assert_eq!(schedule.next_due(), None);
    }

    #[test]
    fn a_silent_address_is_dialled_several_times_a_second_and_one_that_rejects_is_not() {
        let mut schedule = schedule_of("b");
        schedule.handle_seed_added(at(0), "x:1");
        let target = schedule.take_due_dials(at(0))[0].target.clone();
        let mut waits = |rejected: bool| {
            let wait = |now: u64| {
                if rejected {
                    schedule.handle_rejected(at(now), &target)
                } else {
                    schedule.handle_failed(at(now), &target)
                };
                let due = schedule.next_due().unwrap();
                assert_eq!(schedule.take_due_dials(due).len(), 1);
                due.since(at(now))
            };
            (0..100).map(wait).max().unwrap()
        };
        assert!((DIAL_INTERVAL_MAX * 3 / 4..=DIAL_INTERVAL_MAX).contains(&waits(false)));
        assert!(waits(true) > DIAL_INTERVAL_MAX * 3);
    }

    #[test]
    fn only_the_dials_of_a_node_that_is_no_member_become_rare() {
        let mut schedule = schedule_of("a");
        schedule.handle_seed_added(at(0), "seed:1");
        schedule.handle_members([name("member")].into());
        schedule.handle_node_known(at(0), &name("member"), "member:1");
        for nth in 0..100 {
            schedule.handle_node_known(at(0), &name(&format!("pod-{nth}")), "pod:1");
        }

        let mut last_minute = Vec::new();
        while let Some(now) = schedule.next_due().filter(|due| *due < at(240_000)) {
            for dial in schedule.take_due_dials(now) {
                schedule.handle_failed(now, &dial.target);
                last_minute.extend((now >= at(180_000)).then_some(dial.address));
            }
        }
        let count = |address: &str| last_minute.iter().filter(|it| *it == address).count();
        assert!(count("seed:1") >= 300, "{}", count("seed:1"));
        assert!(count("member:1") >= 300, "{}", count("member:1"));
        assert!((600..=800).contains(&count("pod:1")), "{}", count("pod:1"));
    }

    #[test]
    fn a_seed_that_was_removed_is_dialled_no_more() {
        let mut schedule = schedule_of("b");
        schedule.handle_seed_added(at(0), "x:1");
        schedule.handle_seed_added(at(0), "y:1");
        let dials = schedule.take_due_dials(at(0));
        schedule.handle_seed_removed("x:1");
        schedule.handle_seed_removed("z:1");
        assert!(dials.iter().all(|dial| schedule.handle_failed(at(0), &dial.target) == 1));
        assert_eq!(
            addresses(&schedule.take_due_dials(at(100_000))),
            ["y:1"],
            "a dial under way comes to nothing more"
        );
    }

    #[test]
    fn the_smaller_name_dials_a_known_node_at_once_and_the_larger_after_a_delay() {
        for (me, due) in [("a", 5), ("c", 305)] {
            let mut schedule = schedule_of(me);
            schedule.handle_session_up(&name("b"));
            schedule.handle_node_known(at(0), &name("b"), "b:1");
            assert_eq!(schedule.next_due(), None);
            schedule.handle_session_down(at(5), &name("b"));
            assert_eq!(schedule.next_due(), Some(at(due)));
            let dials = schedule.take_due_dials(at(due));
            schedule.handle_found(at(due), &dials[0].target, &name("b"));
            schedule.handle_session_up(&name("b"));
            assert_eq!(schedule.next_due(), None);
        }
    }

    #[test]
    fn a_forgotten_or_moved_node_is_not_dialled_at_its_old_address() {
        let mut schedule = schedule_of("a");
        schedule.handle_node_known(at(0), &name("b"), "b:1");
        schedule.handle_node_known(at(0), &name("b"), "b:2");
        assert_eq!(addresses(&schedule.take_due_dials(at(0))), ["b:2"]);
        schedule.handle_node_forgotten(&name("b"));
        schedule.handle_failed(at(0), &Target::Node(name("b")));
        assert!(schedule.take_due_dials(at(100_000)).is_empty());
        schedule.handle_node_known(at(0), &name("a"), "a:1");
        assert!(schedule.take_due_dials(at(100_000)).is_empty(), "nobody dials itself");
    }

    #[test]
    fn an_address_without_a_node_is_listed_until_a_node_answers() {
        let mut schedule = schedule_of("b");
        schedule.handle_seed_added(at(0), "x:1");
        schedule.handle_seed_added(at(0), "y:1");
        let dials = schedule.take_due_dials(at(0));
        assert_eq!(schedule.unreached(at(0)), [], "nothing is known yet");
        for now in [5, 2_000] {
            schedule.handle_failed(at(now), &dials[0].target);
            let reported = schedule.handle_cause(at(now), &dials[0].target, "refused");
            assert_eq!(reported.is_some(), now == 2_000);
            let listed = schedule.unreached(at(now));
            assert_eq!((&*listed[0].address, &*listed[0].cause, listed.len()), ("x:1", "refused", 1));
            assert!(!listed[0].next_try.is_zero());
            schedule.take_due_dials(at(now + 1_000));
        }
        assert!(schedule.handle_reached(&dials[0].target));
        assert_eq!(schedule.unreached(at(3_000)), []);
        assert!(!schedule.handle_reached(&dials[1].target), "it never was missed");
    }

    #[test]
    fn the_address_of_a_known_node_is_not_reported_as_a_seed() {
        let mut schedule = schedule_of("b");
        schedule.handle_node_known(at(0), &name("a"), "a:1");
        schedule.handle_seed_added(at(0), "a:1");
        let seed = Target::Seed("a:1".into());
        schedule.take_due_dials(at(400));
        assert_eq!(schedule.handle_cause(at(5_000), &seed, "refused"), None);
        assert_eq!(schedule.unreached(at(5_000)), []);
        let known = schedule.handle_cause(at(5_000), &Target::Node(name("a")), "another cookie");
        assert_eq!(known.map(|one| one.address), Some("a:1".into()), "one that refuses is");
    }
}
