//! One connection between two nodes stops delivering. `hosts::partial` has the whole table of such faults.

mod application;
pub(crate) mod trial;

use std::thread;
use std::time::Duration;

use tumen_harness::{Direction, Options};

use self::trial::{Fault, Lane, Moment, Trial};

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: its proxies read /proc")]
fn a_dead_connection_is_replaced_and_that_of_a_blocked_node_is_not() {
    trial::play_node();
    let trial = Trial::prepare(Options::default().proxies().medium_lease()).start();

    for lane in [Lane::Data, Lane::Control, Lane::Bulk] {
        let outcome = trial.run(Fault { lane, direction: Direction::Both, moment: Moment::MidMessage }, 1);
        assert_eq!(outcome.problems(), [""; 0], "{lane:?}");
    }

    let before = trial.count_in_logs("node disconnected");
    thread::scope(|scope| {
        scope.spawn(|| trial.request(1, "/block/2500").unwrap());
        thread::sleep(Duration::from_millis(200));
        trial.request(0, "/round/Calls/500000").unwrap();
    });
    assert_eq!(trial.count_in_logs("node disconnected"), before);
}
