//! The time that a request has waited in buffers, between two nodes that share no clock.

use tumen_core::MonotonicTime;
use tumen_core::cluster::transport::delays::Delays;

/// All times are in milliseconds.
fn read(delays: &mut Delays, now: u64, sent_at: u64) -> u128 {
    delays.handle_read(MonotonicTime::from_millis(now), MonotonicTime::from_millis(sent_at)).as_millis()
}

#[test]
fn a_request_that_is_read_late_has_that_delay() {
    let mut delays = Delays::default();
    assert_eq!(read(&mut delays, 0, 700), 0);
    assert_eq!(read(&mut delays, 8000, 1700), 6992);
    assert_eq!(read(&mut delays, 8000, 5700), 2992);
    assert_eq!(read(&mut delays, 8000, 8700), 0);
}

#[test]
fn a_slow_clock_is_no_delay() {
    let mut delays = Delays::default();
    read(&mut delays, 0, 0);
    assert_eq!(read(&mut delays, 100_000_000, 99_950_000), 0);
}

#[test]
fn a_clock_that_stood_still_is_forgotten() {
    let mut delays = Delays::default();
    read(&mut delays, 0, 0);
    assert_eq!(read(&mut delays, 5000, 4000), 995);
    assert_eq!(read(&mut delays, 10_000, 9000), 0);
}
