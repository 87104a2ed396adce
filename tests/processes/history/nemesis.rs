//! Injects faults into one node at a time, determined by a seed. Enough replicas always remain.

use std::thread;
use std::time::{Duration, Instant};

use tumen_core::random::SeededRng;
use tumen_harness::Cluster;

/// The possible faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    /// The node is killed and restarted after a pause.
    Kill,
    /// The node is killed and restarted immediately.
    Restart,
    /// The process is frozen and resumed later.
    Freeze,
    /// The node is disconnected from all others for a while.
    Cut,
    /// The node is disconnected from one other node for a while.
    CutOne,
}

/// Injects faults for the given time, then waits until all nodes run and serve everything. Returns a list of the faults.
pub fn rage(cluster: &mut Cluster, seed: u64, lasting: Duration) -> Vec<String> {
    let mut chance = SeededRng(seed);
    let begun = Instant::now();
    let mut done = Vec::new();
    while begun.elapsed() < lasting {
        done.push(format!("{:?}: {}", begun.elapsed(), strike(cluster, &mut chance)));
    }
    cluster.wait_until_settled();
    done
}

/// Injects one fault, heals it, and returns its description.
pub fn strike(cluster: &mut Cluster, chance: &mut SeededRng) -> String {
    thread::sleep(Duration::from_millis(chance.below(400)));
    let victim = chance.below(cluster.len() as u64) as usize;
    let trouble = *chance.pick(&[
        Trouble::Kill,
        Trouble::Restart,
        Trouble::Freeze,
        Trouble::Freeze,
        Trouble::Cut,
        Trouble::CutOne,
    ]);
    // The pauses are shorter than a lease, about as long, or long enough for other nodes to take over.
    let pause = Duration::from_millis(*chance.pick(&[30, 300, 550, 700, 1200, 1700, 2500, 3500]));
    let others: Vec<usize> = (0..cluster.len()).filter(|other| *other != victim).collect();
    match trouble {
        Trouble::Kill => {
            cluster.kill9(victim);
            thread::sleep(pause);
            cluster.launch(victim);
        }
        Trouble::Restart => cluster.restart(victim),
        Trouble::Freeze => {
            cluster.freeze(victim);
            thread::sleep(pause);
            cluster.thaw(victim);
        }
        Trouble::Cut => {
            cluster.cut(victim, &others);
            thread::sleep(pause);
            cluster.heal();
        }
        Trouble::CutOne => {
            cluster.cut(victim, &[*chance.pick(&others)]);
            thread::sleep(pause);
            cluster.heal();
        }
    }
    // A node that lost its memory must recover before the next one may lose its own. After other faults the next one may
    // follow earlier.
    let forgot = matches!(trouble, Trouble::Kill | Trouble::Restart);
    if forgot || chance.below(2) == 0 {
        cluster.wait_until_settled();
    }
    format!("{trouble:?} of {victim} for {pause:?}")
}
