//! One connection between two nodes stops delivering. `hosts::partial` has the whole table of such faults, and checks their times.

mod application;
pub(crate) mod trial;

use tumen_harness::{Direction, Options};

use self::trial::{Fault, Lane, Moment, Trial};

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: its proxies read /proc")]
fn a_dead_connection_is_replaced_and_that_of_a_blocked_node_is_not() {
    trial::play_node();
    let trial = Trial::prepare(Options::default().proxies().long_lease()).start();

    for lane in [Lane::Data, Lane::Control, Lane::Bulk] {
        let outcome = trial.run(Fault { lane, direction: Direction::Both, moment: Moment::MidMessage }, 1);
        assert_eq!(outcome.problems(), [""; 0], "{lane:?}");
    }

    assert_eq!(trial.sessions_ended_by(|| trial.request(1, "/block/2500").unwrap()), 0);
}
