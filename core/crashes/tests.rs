use std::time::Duration;

use super::*;
use crate::partitions::request::MessageId;
use crate::supervision::HandlerKind;
use crate::{MonotonicTime, UnixMillis};

fn message(content: u64) -> Work<'static> {
    Work::of_entity("cart/a|\"%\n/é", HandlerKind::Message(MessageId(7)), content)
}

fn found(work: &Work<'_>, at: u64) -> Finding {
    let attempt = Attempt { work, is_suspect: false }.to_string();
    Finding::of_attempt(&attempt, UnixMillis(at), "n1", true).unwrap()
}

fn found_again(work: &Work<'_>, at: u64) -> Finding {
    Finding { was_suspect: true, ..found(work, at) }
}

#[test]
fn a_finding_reads_back_from_its_json_string() {
    let finding = found_again(&message(1), 5);
    assert_eq!(finding.work.as_work(), message(1));
    let text: String = serde_json::from_str(finding.value().as_str()).unwrap();
    assert_eq!(Finding::parse(&text), Some(finding));
}

#[test]
fn only_a_suspect_that_is_found_alone_or_often_is_blocked() {
    let work = message(1);
    let is_blocked = |findings: &[Finding]| Verdicts::new(findings).check(&work).is_err();
    assert!(!is_blocked(&[found(&work, 1), found(&work, 2), found(&work, 3)]));
    assert!(is_blocked(&[found(&work, 1), found_again(&work, 2)]));
    let in_company = [1, 2, 3].map(|at| Finding { was_alone: false, ..found_again(&work, at) });
    assert!(!is_blocked(&in_company[..2]));
    assert!(is_blocked(&in_company));
}

#[test]
fn other_messages_run_until_many_of_their_type_are_blocked() {
    let findings: Vec<_> = (1..=8).map(|content| found_again(&message(content), content)).collect();
    assert_eq!(Verdicts::new(&findings[..7]).check(&message(9)), Ok(()));
    assert_eq!(Verdicts::new(&findings).check(&message(9)), Err(Suspension::SameCode(8)));
    assert_eq!(Verdicts::new(&findings).check(&Work { kind: "stock", ..message(9) }), Ok(()));
}

#[test]
fn suspects_expire_and_culprits_do_not() {
    let findings = [found_again(&message(1), 1), found(&message(2), 2)];
    let verdicts = Verdicts::new(&findings);
    assert_eq!(outdated(&findings, &verdicts, UnixMillis(9)), None);
    assert_eq!(outdated(&findings, &verdicts, UnixMillis(u64::MAX)), Some(&findings[1]));
    assert_eq!(outdated(&findings[..1], &verdicts, UnixMillis(u64::MAX)), None);
}

#[test]
fn suspects_take_turns_once_the_cluster_is_whole_and_never_wait_for_ever() {
    let at = |seconds| MonotonicTime::ZERO + Duration::from_secs(seconds);
    let mut caution = Caution::begin(at(0), UnixMillis(0));
    assert!(caution.holds_suspect(at(29), 0) && !caution.holds_suspect(at(30), 0));
    caution.handle_cluster(at(3), Presence::Whole);
    assert!(!caution.holds_suspect(at(4), 0) && caution.holds_suspect(at(4), 1));
}
