//! Clients start, terminate and call children under a few names, while nodes are killed, frozen and isolated.
//!
//! Each start has arguments of its own, its *claim*, which the child includes in its replies. So a name is a register,
//! and the checker of the key-value store shows that it has one holder and loses no acknowledged operation:
//!
//! | Request | Operation on the register |
//! |---|---|
//! | start | swaps no value for the claim |
//! | terminate | deletes the value |
//! | call | reads the value |
//!
//! A claim outlasts its instances, so [`instances`] checks those. The variables of `replicated_history` extend this test too.

mod client;
mod instances;

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tumen_core::random::SeededRng;
use tumen_harness::{Cluster, Options, PATIENCE, check, serving_log, wait_until};

use self::client::{Client, Log};
use crate::history::{self, Stops, env_number, nemesis};

const NODES: usize = 3;
const CLIENTS: usize = 6;
/// No client terminates the first name. So it has to move, and no unanswered termination can explain its loss.
const NAMES: [&str; 4] = ["kept", "a", "b", "c"];
const KEPT: &str = NAMES[0];
/// Number of requests with each result that the test waits for, before the first fault and after each.
const PROGRESS: usize = 10;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Freeze,
    Cut,
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: its proxies read /proc")]
fn a_name_has_one_holder_through_faults() {
    let first = env_number("TUMEN_HISTORY_SEED", 1);
    let runs = env_number("TUMEN_HISTORY_RUNS", 1);
    let lasting = Duration::from_secs(env_number("TUMEN_HISTORY_SECONDS", 6));

    for seed in first..first + runs {
        // The default grace would add seconds to each fault.
        let flags = ["--partitions", "8", "--silence-grace", "500ms"];
        let options = Options::default().flags(&flags).proxies().disks().automatic_lease();
        let mut cluster = Cluster::start(NODES, options);
        let log = record(&mut cluster, seed, lasting);

        let explained = history::explain(&log.history, seed);
        eprintln!("seed {seed}: {explained:?}, {:?}", log.counts);
        for (name, answers) in &log.answers {
            assert_eq!(instances::check(answers), Ok(()), "seed {seed}, name {name}");
        }
        serving_log::check(&cluster);

        let moves = instances::moves(&log.answers[KEPT]);
        assert!(moves >= 3, "seed {seed}: {KEPT} has moved only {moves} times");
    }
}

/// Runs the clients through each kind of fault, and then through random ones until `lasting` has passed.
fn record(cluster: &mut Cluster, seed: u64, lasting: Duration) -> Log {
    let begun = Instant::now();
    let log = Mutex::default();
    let stop = AtomicBool::new(false);
    let mut chance = SeededRng(seed);
    let mut observer = Client::new(cluster, &log);

    thread::scope(|scope| {
        let _stops = Stops(&stop);
        for _ in 0..CLIENTS {
            let client = Client::new(cluster, &log);
            let chance = SeededRng(chance.below(u64::MAX));
            let stop = &stop;
            scope.spawn(move || send_requests(client, chance, stop));
        }
        wait_for_progress(&log);

        let mut faults = [Fault::Kill, Fault::Freeze, Fault::Cut];
        faults.rotate_left(chance.index(3));
        for fault in faults {
            displace_holder(cluster, &mut observer, fault);
            eprintln!("seed {seed}: {fault:?} has ended after {:?}", begun.elapsed());
            wait_for_progress(&log);
        }

        let random = nemesis::rage(cluster, seed, lasting.saturating_sub(begun.elapsed()));
        eprintln!("seed {seed}: {random:#?}");
    });

    // These requests show that the last acknowledged operations hold, at every node.
    for name in NAMES {
        for at in 0..NODES {
            wait_for_holder(&mut observer, at, name);
        }
    }
    log.into_inner().unwrap()
}

fn send_requests(mut client: Client<'_>, mut chance: SeededRng, stop: &AtomicBool) {
    while !stop.load(Ordering::SeqCst) {
        let at = chance.index(NODES);
        let name = *chance.pick(&NAMES);
        match chance.below(10) {
            0..3 => client.start(at, name),
            3..5 if name != KEPT => client.terminate(at, name),
            _ => drop(client.call(at, name)),
        }
        thread::sleep(Duration::from_millis(chance.below(20)));
    }
}

/// Injects a fault into the node of the kept name, and heals it once an instance on another node has answered.
fn displace_holder(cluster: &mut Cluster, observer: &mut Client<'_>, fault: Fault) {
    let victim = cluster.number_of(&wait_for_holder(observer, 0, KEPT));
    let others: Vec<usize> = (0..NODES).filter(|other| *other != victim).collect();
    match fault {
        Fault::Kill => cluster.kill9(victim),
        Fault::Freeze => cluster.freeze(victim),
        Fault::Cut => cluster.cut(victim, &others),
    }

    wait_until(&format!("{KEPT} moves after the {fault:?} of {victim}"), PATIENCE, || {
        let node = observer.call(others[0], KEPT)?;
        check(cluster.number_of(&node) != victim, || format!("it runs on {node}"))
    });

    // The victim may still have the replaced instance, which must answer neither now nor right after the fault.
    drop(observer.call(victim, KEPT));
    match fault {
        Fault::Kill => cluster.launch(victim),
        Fault::Freeze => cluster.thaw(victim),
        Fault::Cut => cluster.heal(),
    }
    drop(observer.call(victim, KEPT));

    cluster.wait_until_settled();
}

/// Starts a child if the name is free, and returns the node on which it replies.
fn wait_for_holder(observer: &mut Client<'_>, at: usize, name: &'static str) -> String {
    wait_until(&format!("{name} answers at node {at}"), PATIENCE, || {
        observer.start(at, name);
        observer.call(at, name)
    })
}

fn wait_for_progress(log: &Mutex<Log>) {
    let counts = || log.lock().unwrap().counts.clone();
    let before = counts();

    for result in ["started", "taken", "terminated", "free", "answered"] {
        let wanted = before.get(result).unwrap_or(&0) + PROGRESS;
        wait_until(&format!("{wanted} requests end as {result}"), PATIENCE, || {
            let counts = counts();
            check(counts.get(result).is_some_and(|count| *count >= wanted), || format!("{counts:?}"))
        });
    }
}
