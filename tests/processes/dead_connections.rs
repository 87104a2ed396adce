//! One connection between two nodes stops delivering. `hosts::partial` has the whole table of such faults, and checks their times.

mod application;
pub(crate) mod trial;

use std::time::Duration;

use tumen_harness::{Direction, Options};

use self::trial::{Fault, Lane, Moment, Trial};
use crate::supervised_children::tumen;

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: its proxies read /proc")]
fn a_dead_connection_is_replaced_and_that_of_a_blocked_node_is_not() {
    trial::play_node();
    let mut options = Options::default().proxies();
    // The longest lease that leaves the limits of silence as they are by default.
    options.lease = Some("3s");
    let trial = Trial::prepare(options).with_long_deadline().start();
    let is_link_named = || {
        String::from_utf8_lossy(&tumen(&trial.cluster, 0, &["doctor", "--json"]).stdout)
            .contains("link_unstable")
    };

    for lane in [Lane::Data, Lane::Control, Lane::Bulk] {
        assert!(!is_link_named(), "before {lane:?}");
        break_connection(&trial, lane);
    }
    // Each fault hits a link of the leader, and a busy machine may have changed that. One of three links has three of seven.
    for _ in 3..7 {
        if !is_link_named() {
            break_connection(&trial, Lane::Bulk);
        }
    }
    assert!(is_link_named());

    assert_eq!(trial.sessions_ended_by(|| trial.request(1, "/block/2500").unwrap()), 0);
}

fn break_connection(trial: &Trial, lane: Lane) {
    let outcome = trial.run(Fault { lane, direction: Direction::Both, moment: Moment::MidMessage }, 1);
    assert_eq!(outcome.problems(), [""; 0], "{lane:?}");
    assert!(
        outcome.closed_after > Some(Duration::from_millis(2500)),
        "TCP could have repaired it: {outcome:?}"
    );
}
