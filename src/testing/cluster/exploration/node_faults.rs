//! The faults of whole nodes in one seed. Each waits for a moment of the application's code, and is repaired before the next.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tumen_actors::{maintenance_timer, task};
use tumen_core::cluster::placement::snapshot::Mode;

use super::cluster::{ExploredCluster, Phase};
use super::saboteur::Moments;

/// Longest pause before the first fault. It triples for each further one, so that a long test has time left for its own work.
const FIRST_PAUSE_MS: u64 = 300;
/// Longest wait for a moment. A fault then strikes without one.
const AIM_WITHIN_MS: u64 = 3000;
/// Longest time between the moment and the fault: none, the round trips of a commit and a reply, or any work that follows.
const DELAYS_MS: [u64; 4] = [0, 0, 6, 300];
/// Ranges for the length of a fault. Partitions fail over within the first, and children before the second begins.
const SHORT_MS: (u64, u64) = (0, 2500);
const LONG_MS: (u64, u64) = (4500, 7000);
/// One seed in so many begins with a series of long freezes. Only one of an instance's steps may write to another system, so a
/// single freeze rarely makes that write a late one.
const SERIES_ODDS: u64 = 3;
const SERIES_LEN: usize = 4;
/// Time for which the client still reaches an isolated node. The node's lease lasts about as long.
const CLIENT_STAYS_FOR: Duration = Duration::from_millis(500);
/// Smallest number of nodes and replicas with which a cluster survives the loss of a node's memory.
const SURVIVES_FROM: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Crash,
    Freeze,
    Isolated,
    BreakConnections,
    Stop,
    KillAll,
}

impl ExploredCluster {
    /// Never returns.
    pub(super) async fn cause_node_faults(&self) {
        loop {
            self.wait_for_phase(|phase| phase != Phase::Calm).await;
            if self.saboteur.has_instances() && self.saboteur.fixed("series", SERIES_ODDS) == 0 {
                self.freeze_instances().await;
            }

            let mut pause_max_ms = FIRST_PAUSE_MS;
            let mut pause_ms = self.saboteur.pick(&[0, 0, self.saboteur.draw(pause_max_ms)]);

            // A test that finishes before its first fault still gets one, which shows what was only in memory.
            let mut is_owed = true;
            loop {
                self.unless_ending(sleep(Duration::from_millis(pause_ms))).await;
                if self.phase() == Phase::Ending && !is_owed {
                    break;
                }

                let _turn = self.turn.lock().await;
                self.cause_node_fault(std::mem::take(&mut is_owed)).await;
                pause_max_ms = pause_max_ms.saturating_mul(3);
                pause_ms = self.saboteur.draw(pause_max_ms);
            }
            self.replace_unsaved_children().await;
            self.set_phase(Phase::Calm);
        }
    }

    /// Comes last, so that the test's checks see what a child has failed to save.
    async fn replace_unsaved_children(&self) {
        for number in self.saboteur.take_nodes_with_unsaved() {
            let _turn = self.turn.lock().await;
            if self.numbers().contains(&number) {
                self.freeze_for(number, self.draw_length(LONG_MS)).await;
                self.settle().await;
            }
        }
    }

    /// Continues after the test has stopped the faults, as long as children or workers keep running code.
    async fn freeze_instances(&self) {
        for _ in 0..SERIES_LEN {
            let _turn = self.turn.lock().await;
            let mut found = self.saboteur.aim(Moments::OfInstances, self.strike(Fault::Freeze));
            let aimed = maintenance_timer::timeout(Duration::from_millis(AIM_WITHIN_MS), &mut found).await;
            let Some(number) = aimed.map_or_else(|| found.try_recv().ok(), Result::ok) else { return };

            self.freeze_for(number, self.draw_length(LONG_MS)).await;
            self.settle().await;
        }
    }

    async fn cause_node_fault(&self, is_owed: bool) {
        let fault = self.saboteur.pick(&self.possible_faults());
        let delay_max_ms = if fault == Fault::Freeze { 0 } else { self.saboteur.pick(&DELAYS_MS) };

        let number = match self.aim(fault, delay_max_ms == 0).await {
            Some(number) => number,
            None if self.phase() == Phase::Faults => self.saboteur.pick(&self.numbers()),
            None => match self.saboteur.last_active() {
                Some(number) if is_owed && self.numbers().contains(&number) => number,
                _ => return,
            },
        };
        if delay_max_ms > 0 {
            sleep(Duration::from_millis(1 + self.saboteur.draw(delay_max_ms))).await;
        }

        self.carry_out(fault, number).await;
        self.settle().await;
    }

    /// The cluster survives each of them with all that its mode promises. Those that find more are listed more often.
    fn possible_faults(&self) -> Vec<Fault> {
        let has_disks = self.numbers().iter().all(|number| self.disk(*number).is_some());
        let mut possible =
            vec![Fault::Freeze, Fault::Freeze, Fault::Isolated, Fault::Isolated, Fault::BreakConnections];
        if self.any_node().config().mode == Mode::Async {
            possible.extend([Fault::Isolated; 3]);
        }
        if has_disks || self.survives_loss() {
            possible.extend([Fault::Crash, Fault::Crash, Fault::Stop]);
        }
        if has_disks {
            possible.push(Fault::KillAll);
        }
        possible
    }

    fn survives_loss(&self) -> bool {
        let replicas = self.any_node().snapshot().map_or(0, |snapshot| snapshot.users().spec.replication);
        self.numbers().len().min(replicas as usize) >= SURVIVES_FROM
    }

    /// Waits for a moment of the application's code, and returns its node.
    async fn aim(&self, fault: Fault, is_at_once: bool) -> Option<usize> {
        let strike = is_at_once.then(|| self.strike(fault));
        let mut found = self.saboteur.aim(Moments::Any, |number| {
            if let Some(strike) = strike {
                strike(number);
            }
        });

        // This wait stands still while the test skips time, so the fault hits the work that is due next.
        let within = Duration::from_millis(self.saboteur.draw(AIM_WITHIN_MS));
        let aimed = self.unless_ending(maintenance_timer::timeout(within, &mut found)).await.flatten();
        aimed.map_or_else(|| found.try_recv().ok(), Result::ok)
    }

    /// Returns the part of a fault that happens immediately. A process that dies or freezes runs no further step and
    /// sends nothing more, and an isolated node reaches only the client.
    fn strike(&self, fault: Fault) -> impl FnOnce(usize) + Send + use<> {
        let names: Vec<_> = (0..self.count()).map(|number| self.node(number).name().clone()).collect();
        let network = self.network.clone();
        let saboteur = Arc::downgrade(&self.saboteur);

        move |number| match fault {
            Fault::Crash | Fault::Freeze | Fault::KillAll => {
                saboteur.upgrade().inspect(|saboteur| saboteur.freeze(number));
                network.freeze(&names[number]);
            }
            Fault::Isolated => {
                let mut others = names;
                network.cut(&[others.remove(number)], &others);
            }
            Fault::BreakConnections | Fault::Stop => {}
        }
    }

    fn draw_length(&self, (shortest, longest): (u64, u64)) -> Duration {
        Duration::from_millis(shortest + self.saboteur.draw(longest - shortest))
    }

    async fn carry_out(&self, fault: Fault, number: usize) {
        let length = self.draw_length(match fault {
            Fault::Freeze => self.saboteur.pick(&[SHORT_MS, LONG_MS, LONG_MS]),
            Fault::Isolated => self.saboteur.pick(&[SHORT_MS, SHORT_MS, LONG_MS]),
            Fault::Crash | Fault::BreakConnections | Fault::Stop | Fault::KillAll => SHORT_MS,
        });

        self.saboteur.note_hit_code(number);
        match fault {
            Fault::Crash => self.crash_for(number, length).await,
            Fault::Freeze => self.freeze_for(number, length).await,
            Fault::Isolated => self.isolated_for(number, length).await,
            Fault::BreakConnections => self.break_connections(number),
            Fault::Stop => {
                task::for_node(Some(self.node(number).name().as_str().into()), self.stop(number)).await;
                self.restart(number).await;
            }
            Fault::KillAll => {
                self.kill_all().await;
                self.saboteur.end_freeze();
                sleep(length).await;
                self.restart_all().await;
            }
        }
    }

    async fn crash_for(&self, number: usize, length: Duration) {
        // With fewer replicas, a power cut may lose writes in `sync` too.
        if self.survives_loss() {
            self.crash(number).await;
        } else {
            self.kill(number).await;
        }
        self.saboteur.end_freeze();

        sleep(length).await;
        self.restart(number).await;
    }

    async fn freeze_for(&self, number: usize, length: Duration) {
        self.saboteur.freeze(number);
        self.freeze(number);
        sleep(length).await;

        // The steps run before the node learns anything.
        self.record(format_args!("the steps that stand still on {number} run now"));
        self.saboteur.end_freeze().inspect(|thaw| thaw.cancel());
        sleep(Duration::from_millis(1)).await;
        self.heal();
    }

    /// Until its lease expires, a primary in the mode `async` acknowledges writes that no replica receives.
    async fn isolated_for(&self, number: usize, length: Duration) {
        self.note(format_args!("cut {number} off from all but the client"));
        let others = self.numbers().into_iter().filter(|other| *other != number);
        let others: Vec<_> = others.map(|other| self.node(other).name().clone()).collect();
        self.state.lock().has_broken_links = true;
        self.network.cut(&[self.node(number).name().clone()], &others);
        sleep(CLIENT_STAYS_FOR).await;

        self.split(&[number]);
        sleep(length).await;
        self.heal();
    }

    fn break_connections(&self, number: usize) {
        self.note(format_args!("break the connections of {number}"));
        let node = self.node(number);
        let others = self.numbers().into_iter().map(|other| self.node(other));
        for other in others.chain([self.client()]) {
            self.network.break_session(node.name(), other.name());
        }
    }
}
