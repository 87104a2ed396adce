use std::time::Duration;

use super::*;
use crate::time::UnixMillis;

const SECOND: Duration = Duration::from_secs(1);

/// Its cron expressions are periods in milliseconds that count from 1970.
fn at(now: u64) -> Calendar {
    let read_cron = |text: &str| {
        let period: u64 = text.parse().ok()?;
        Some(Box::new(move |time: u64| (time / period + 1) * period) as Cron)
    };
    Calendar { now: UnixMillis(now), read_cron }
}

fn cron(expression: &str) -> ReminderRule {
    ReminderRule { cron: Some(expression.into()), ..ReminderRule::every(Duration::ZERO) }
}

/// Does what a primary does at this time, and returns the run for which the handler is called.
fn run_at(reminders: &mut Reminders, now: u64, succeeds: bool) -> Option<u64> {
    reminders.handle_clock_behind(UnixMillis(now), at(now));
    while reminders.first()?.due.0 <= now {
        *reminders = EntityRecord::new("a/b", 0, b"x", reminders).reminders();
        if reminders.take_turn(at(now)) == ReminderTurn::Runs {
            let run = reminders.first()?.run_time().0;
            if succeeds {
                reminders.handle_fired(at(now));
            } else {
                reminders.handle_failed(at(now));
            }
            return Some(run);
        }
    }
    None
}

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
fn a_repeating_reminder_keeps_its_rhythm() {
    let mut reminders = Reminders::default();
    reminders.set(UnixMillis(0), "tick", SECOND, true).unwrap();
    reminders.handle_fired(at(7300));
    assert_eq!(reminders.first().unwrap().due, UnixMillis(8000));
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

#[test]
fn the_long_form_never_changes() {
    let mut reminders = Reminders::default();
    reminders.set_rule(at(1), "r", None, cron("5")).unwrap();
    reminders.handle_fired(at(6));

    let numbers =
        |numbers: &[u64]| numbers.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<u8>>();
    let parts: [&[u8]; 10] = [
        b"\x01\x03\0\0\0\0\0\x01\0\0\0a/bx",
        &numbers(&[10, 0]),
        b"\0\x01r",
        &numbers(&[0, 62]),
        b"\0\0",
        &numbers(&[6, u64::MAX, 5, 10]),
        &[0; 12],
        b"\x01",
        &numbers(&[5, 5]),
        b"5",
    ];
    assert_eq!(EntityRecord::new("a/b", 0, b"x", &reminders).as_bytes(), parts.concat());
    assert_eq!(EntityRecord::decode(&parts.concat()).unwrap().reminders(), reminders);

    let sent = crate::encoding::encode(&reminders).unwrap();
    assert_eq!(crate::encoding::decode::<Reminders>(&sent).unwrap(), reminders);
}

#[test]
fn a_run_keeps_its_time_through_its_retries_until_the_next_one_replaces_it() {
    let mut reminders = Reminders::default();
    reminders.set(UnixMillis(0), "tick", SECOND, true).unwrap();
    let runs: Vec<_> = (0..5000).filter_map(|now| Some((now, run_at(&mut reminders, now, false)?))).collect();
    assert_eq!(runs, [(1000, 1000), (1250, 1000), (1750, 1000), (2750, 1000), (4750, 1000), (4751, 2000)]);
    // One success covers all runs that are due.
    assert_eq!(run_at(&mut reminders, 7300, true), Some(2000));
    assert_eq!(reminders.first().unwrap().due, UnixMillis(8000));

    reminders.set(UnixMillis(0), "tick", SECOND, false).unwrap();
    assert!((1..1000).all(|retry| run_at(&mut reminders, retry * 300_000, false) == Some(1000)));
}

#[test]
fn a_step_of_the_clock_neither_repeats_a_run_nor_stalls_the_reminder() {
    const DAY: u64 = 86_400_000;
    for rule in [ReminderRule::every(Duration::from_millis(DAY)), cron("86400000")] {
        let runs = |days: &[u64]| {
            let mut reminders = Reminders::default();
            reminders.set_rule(at(10 * DAY), "mail", None, rule.clone()).unwrap();
            let runs = days.iter().filter_map(|day| run_at(&mut reminders, day * DAY + 17, true));
            runs.map(|run| run / DAY).collect::<Vec<_>>()
        };
        assert_eq!(runs(&[11, 12, 13, 14, 11, 14, 15]), [11, 12, 13, 14, 15]);
        assert_eq!(runs(&[11, 7, 11, 12]), [11, 12]);
        assert_eq!(runs(&[11, 400, 12, 13, 14]), [11, 12, 13, 14]);
    }
}

#[test]
fn setting_a_rule_again_neither_skips_a_run_nor_repeats_one() {
    let rule = ReminderRule { runs_immediately: true, ..cron("1000") };
    let mut reminders = Reminders::default();
    let mut runs = Vec::new();
    for now in [500, 600, 1001, 990, 1002, 2003] {
        let replaced = reminders.first().map(|_| "mail");
        reminders.set_rule(at(now), "mail", replaced, rule.clone()).unwrap();
        runs.extend(run_at(&mut reminders, now, true));
    }
    assert_eq!(runs, [500, 1000, 2000]);

    assert_eq!(reminders.take_turn(Calendar { read_cron: |_| None, ..at(3000) }), ReminderTurn::LacksCron);
}

#[test]
fn a_run_that_is_too_late_is_skipped() {
    let mut reminders = Reminders::default();
    let rule = ReminderRule { lateness_max: SECOND / 10, ..cron("1000") };
    reminders.set_rule(at(0), "mail", None, rule).unwrap();
    assert_eq!([1500, 5050].map(|now| run_at(&mut reminders, now, true)), [None, Some(5000)]);
}
