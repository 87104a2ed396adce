//! The table of partial faults: each kind of connection stops delivering, in each direction, while idle and in mid-message.
//!
//! A firewall drops the packets. A proxy acknowledges them and forwards nothing, so TCP notices no fault.

use std::process::Command;
use std::thread;
use std::time::Duration;

use tumen_harness::{Direction, Options, hosts};

use super::env_number;
use super::failover::keep_busy;
use crate::dead_connections::trial::{self, Fault, Lane, Moment, Trial};

const LANES: [Lane; 3] = [Lane::Data, Lane::Control, Lane::Bulk];

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn a_firewall_forgets_a_connection() {
    try_all(&LANES, behind_firewall);
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn a_firewall_forgets_a_tls_connection() {
    try_all(&LANES, || behind_firewall().with_tls());
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn a_firewall_forgets_a_connection_of_nodes_with_process_groups() {
    try_all(&[Lane::Bypass, Lane::Control], || behind_firewall().with_bypass());
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn a_proxy_stops_forwarding_a_connection() {
    try_all(&LANES, behind_proxies);
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn a_proxy_stops_forwarding_a_tls_connection() {
    try_all(&LANES, || behind_proxies().with_tls());
}

fn behind_firewall() -> Trial {
    Trial::prepare(Options::default().hosts())
}

fn behind_proxies() -> Trial {
    assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
    Trial::prepare(Options::default().proxies().automatic_lease())
}

fn try_all(lanes: &[Lane], prepare: fn() -> Trial) {
    trial::play_node();
    if hosts::has_passed() {
        return;
    }
    let trial = prepare().start();

    let mut problems = Vec::new();
    let mut followers = [1, 2].into_iter().cycle();
    for &lane in lanes {
        for moment in [Moment::Idle, Moment::MidMessage] {
            for direction in [Direction::Both, Direction::FromDialler, Direction::ToDialler] {
                let fault = Fault { lane, direction, moment };
                let outcome = trial.run(fault, followers.next().unwrap());
                let found = [outcome.problems(), outcome.delays()].concat();
                problems.extend(found.iter().map(|problem| format!("{fault:?}: {problem}")));
            }
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

/// The end of a session would fail the calls that can't be repeated.
#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn short_cuts_loss_and_a_busy_processor_end_no_session() {
    trial::play_node();
    if hosts::has_passed() {
        return;
    }
    let trial = Trial::prepare(Options::default().hosts().medium_lease()).start();
    let hosts = trial.cluster.hosts();
    let lasting = Duration::from_secs(env_number("TUMEN_HOSTS_SECONDS", 15));
    let cut_for = Duration::from_millis(env_number("TUMEN_HOSTS_CUT_MS", 600));

    let after_cuts = trial.sessions_ended_by(|| {
        for _ in 0..3 {
            thread::sleep(Duration::from_millis(1600));
            hosts.cut(0, 1);
            thread::sleep(cut_for);
            hosts.heal();
        }
        thread::sleep(Duration::from_secs(2));
    });
    let after_loss = trial.sessions_ended_by(|| {
        hosts.lose(env_number("TUMEN_HOSTS_LOSS", 3) as u32);
        thread::sleep(lasting);
        hosts.heal();
    });
    let when_busy = trial.sessions_ended_by(|| keep_busy(4, || thread::sleep(Duration::from_secs(5))));

    assert_eq!([after_cuts, after_loss, when_busy], [0; 3]);
}
