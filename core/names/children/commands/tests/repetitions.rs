//! Commands without a report are repeated, ever more rarely, and only to a node that has confirmed the last ones.

use super::*;

/// Returns a primary that has sent its only node the command to start a child.
fn starting() -> TestPrimary {
    let mut primary = TestPrimary::new(&[]);
    primary.members(at(0), 1, 1, 1);
    primary.start(at(0), "uniform");
    primary
}

/// Lets this time pass, and returns when the command was repeated, and the number of audits.
fn repetitions(
    primary: &mut TestPrimary,
    millis: std::ops::Range<u64>,
    responses: bool,
) -> (Vec<u64>, usize) {
    let mut starts = Vec::new();
    let mut audits = 0;
    for now in millis.step_by(100) {
        let mut actions = primary.commands.handle_tick(at(now), &primary.directory);
        while let Some(action) = actions.pop() {
            let Action::Send { to, batch } = action else { continue };
            for command in batch.commands {
                if matches!(command, ChildCommand::Start { .. }) {
                    starts.push(now);
                    continue;
                }
                audits += 1;
                if responses {
                    actions.extend(primary.commands.handle_report(
                        at(now),
                        &primary.directory,
                        &to,
                        NodeReport::Audited,
                    ));
                }
            }
        }
    }
    (starts, audits)
}

#[test]
fn the_pauses_of_a_slow_start_double() {
    let (starts, _) = repetitions(&mut starting(), 0..20_000, true);
    assert_eq!(starts, [200, 600, 1_400, 3_000, 6_200, 11_200, 16_200]);
}

#[test]
fn a_node_that_does_not_answer_gets_one_copy_and_the_next_when_it_answers() {
    let mut primary = starting();
    let (starts, audits) = repetitions(&mut primary, 0..60_000, false);
    assert_eq!((starts, audits), (vec![200], 62));

    let (starts, _) = repetitions(&mut primary, 60_000..61_000, true);
    assert_eq!(starts, [60_600]);
    primary.report_started(at(61_000));
    assert_eq!(repetitions(&mut primary, 61_000..80_000, true), (Vec::new(), 1));
}

#[test]
fn a_command_that_waits_for_a_response_outlasts_a_skipped_snapshot() {
    let mut primary = starting();
    repetitions(&mut primary, 0..5_000, false);
    primary.snapshot_version += 1;
    primary.members(at(5_000), 1, 1, 1);
    assert_eq!(repetitions(&mut primary, 5_000..5_500, true).0, [5_200]);
}
