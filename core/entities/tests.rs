use std::time::Duration;

use super::*;
use crate::time::UnixMillis;

const SECOND: Duration = Duration::from_secs(1);

fn record(id: &str) -> EntityRecord {
    let mut reminders = Reminders::default();
    reminders.set(UnixMillis(1), "r", Duration::from_millis(2), true).unwrap();
    EntityRecord::new(id, 7, b"state", &reminders)
}

#[test]
fn the_stored_format_never_changes() {
    let stored = b"\x01\x03\0\x07\0\0\0\x05\0\0\0a/bstate\x03\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\0\x01r";
    assert_eq!(record("a/b").as_bytes(), stored);
    let read = EntityRecord::decode(stored).unwrap();
    assert_eq!((read.kind_and_key(), read.version(), read.state()), (("a", "b"), 7, &b"state"[..]));
    assert_eq!(read.reminders().get("r").unwrap().due, UnixMillis(3));
}

#[test]
fn a_repeating_reminder_keeps_its_rhythm_and_a_failing_one_backs_off() {
    let mut reminders = Reminders::default();
    reminders.set(UnixMillis(0), "tick", SECOND, true).unwrap();
    reminders.handle_fired(UnixMillis(7300));
    assert_eq!(reminders.first().unwrap().due, UnixMillis(8000));
    reminders.set(UnixMillis(0), "tick", SECOND, false).unwrap();
    let delays: Vec<u64> = (0..300)
        .map(|_| {
            reminders.handle_failed(UnixMillis(0));
            reminders.first().unwrap().due.0
        })
        .collect();
    assert_eq!((&delays[..3], delays[299]), (&[1000, 2000, 4000][..], 300_000));
}

#[test]
fn a_repeating_reminder_keeps_its_phase_through_any_failures_and_clock_jumps() {
    let day = 86_400_000;
    for period in [1, 200, 1000, 7001, 3_600_000, day, 31 * day] {
        let mut reminders = Reminders::default();
        let begun = 20_000 * day + 17;
        reminders.set(UnixMillis(begun), "tick", Duration::from_millis(period), true).unwrap();
        for step in 0..2000_u64 {
            let due = reminders.first().unwrap().due.0;
            let mut now = UnixMillis(due + step * step % 1500);
            if step % 301 < 299 {
                reminders.handle_failed(now);
            } else {
                reminders.handle_fired(now);
                assert_eq!(reminders.first().unwrap().due.0 % period, begun % period, "{period} {step}");
            }
            if step % 97 == 0 {
                now.0 -= 2 * period + step;
                reminders.handle_clock_behind(now, now);
            }
            let due = reminders.first().unwrap().due;
            assert!(now < due && due.0 <= now.0 + period, "{period} {step}");
            assert!(reminders.scheduled_at().unwrap() <= now);
        }
    }
}

#[test]
fn reminders_have_limits() {
    let mut reminders = Reminders::default();
    let mut set = |name: &str, delay| reminders.set(UnixMillis(5), name, delay, true);
    assert_eq!(set("", SECOND), Err(ReminderError::Name(0)));
    assert_eq!(set("a", Duration::ZERO), Err(ReminderError::Period));
    (0..REMINDERS_MAX).for_each(|n| set(&n.to_string(), Duration::MAX).unwrap());
    assert_eq!(set("a", SECOND), Err(ReminderError::TooMany));
    assert_eq!(set("7", SECOND), Ok(()));
    assert_eq!(EntityRecord::new("a/b", 0, b"x", &reminders).reminders(), reminders);
}
