//! Tests of a node's own lease.

use super::*;

#[test]
fn a_lease_lasts_from_the_sending_of_its_request() {
    let mut holder = holder_with_snapshot();
    let request = sent_request(&holder.handle_wake(at(0)));
    let actions = holder.handle_reply(at(900), grant_reply(&request, 1, ms(1000), 1));
    assert_eq!(actions, [Action::PublishLeaseEnd { lease_end: at(1000) }, Action::Resume]);
    assert!(holder.holds(at(999)));
    assert!(!holder.holds(at(1000)));
    assert_eq!(holder.lease_end(), at(1000));
}

#[test]
fn a_grant_longer_than_a_lease_is_cut() {
    let mut holder = holder_with_snapshot();
    let request = sent_request(&holder.handle_wake(at(0)));
    holder.handle_reply(at(1), grant_reply(&request, 1, ms(90_000), 1));
    assert_eq!(holder.lease_end(), at(1500));
}

#[test]
fn a_lease_that_runs_out_pauses_and_one_that_returns_resumes() {
    let mut holder = leased_holder();
    let actions = holder.handle_wake(at(1500));
    assert_eq!(actions[0], Action::Pause);
    let actions = holder.handle_reply(at(1510), grant_reply(&sent_request(&actions), 1, ms(1500), 1));
    assert_eq!(actions, [Action::PublishLeaseEnd { lease_end: at(3000) }, Action::Resume]);
}

#[test]
fn a_thawed_primary_regains_its_lease_only_after_it_applied_the_snapshot_that_deposed_it() {
    let mut holder = leased_holder();
    let woken = holder.handle_wake(at(9000));
    assert_eq!(woken[0], Action::Pause);
    assert_eq!(holder.handle_reply(at(9001), grant_reply(&sent_request(&woken), 1, ms(1500), 2)), []);
    let deposed = snapshot(2, [1, 1], "a", 2);
    let actions = holder.handle_snapshot_applied(at(9002), &deposed);
    assert_eq!(actions, [Action::PublishLeaseEnd { lease_end: at(10_500) }, Action::Resume]);
}

#[test]
fn a_holder_whose_clock_stood_still_believes_the_leader_that_its_lease_is_over() {
    let mut holder = leased_holder();
    let early = sent_request(&holder.handle_wake(at(500)));
    let late = sent_request(&holder.handle_wake(at(1000)));
    // Minutes have passed, but this clock counted none of them.
    let ended = LeaseDenial::Expired { after: Some(snapshot_id(2)) };
    let actions = holder.handle_reply(at(1001), rejection_reply(&late, ended));
    assert_eq!(actions, [Action::PublishLeaseEnd { lease_end: MonotonicTime::ZERO }, Action::Pause]);
    assert_eq!(
        holder.handle_reply(at(1002), grant_reply(&early, 1, ms(1500), 1)),
        [],
        "an old grant opens nothing"
    );
    holder.handle_snapshot_applied(at(1003), &snapshot(2, [1, 1], "a", 2));
    let again = sent_request(&holder.handle_wake(at(1003)));
    holder.handle_reply(at(1004), grant_reply(&again, 1, ms(1500), 2));
    assert!(holder.holds(at(1005)));
}

#[test]
fn outdated_replies_grant_nothing() {
    let mut holder = leased_holder();
    let request = sent_request(&holder.handle_wake(at(500)));
    let lease = |holder: &mut Holder, reply| {
        holder.handle_reply(at(501), reply);
        holder.lease_end()
    };
    let never_sent = Request { number: 77, ..request.clone() };
    assert_eq!(lease(&mut holder, grant_reply(&never_sent, 1, ms(1500), 1)), at(1500));
    let previous = Request { from: boot("b", 0), ..request.clone() };
    assert_eq!(lease(&mut holder, grant_reply(&previous, 1, ms(1500), 1)), at(1500));
    assert_eq!(lease(&mut holder, grant_reply(&request, 2, ms(1500), 1)), at(2000));
    let next = sent_request(&holder.handle_wake(at(1000)));
    assert_eq!(lease(&mut holder, grant_reply(&next, 1, ms(1500), 1)), at(2000), "from an older term");
    assert_eq!(lease(&mut holder, grant_reply(&request, 2, ms(1500), 1)), at(2000), "for the second time");
}

#[test]
fn a_release_stands_until_a_newer_epoch_is_seen() {
    let mut holder = leased_holder();
    holder.record_releases(at(10), [release(1)]);
    assert_eq!(sent_request(&holder.handle_wake(at(10))).releases, [release(1)]);
    // The move was abandoned, and the next snapshot changes something else. The release stands.
    let unmoved = snapshot(2, [1, 1], "b", 1);
    holder.handle_snapshot_applied(at(20), &unmoved);
    assert_eq!(sent_request(&holder.handle_wake(at(1000))).releases, [release(1)]);
    let answered = snapshot(3, [1, 1], "b", 2);
    holder.handle_snapshot_applied(at(1010), &answered);
    assert_eq!(sent_request(&holder.handle_wake(at(2000))).releases, []);
}

#[test]
fn an_older_snapshot_is_ignored() {
    let mut holder = leased_holder();
    holder.handle_snapshot_applied(at(10), &snapshot(3, [1, 1], "b", 2));
    holder.record_releases(at(11), [release(2)]);
    assert_eq!(holder.handle_snapshot_applied(at(12), &snapshot(2, [1, 1], "a", 9)), []);
    assert_eq!(holder.applied_snapshot(), snapshot_id(3));
    assert_eq!(holder.releases().collect::<Vec<_>>(), [release(2)]);
}

#[test]
fn a_returned_lease_is_never_granted_again() {
    let mut holder = leased_holder();
    let pending = sent_request(&holder.handle_wake(at(500)));
    let actions = holder.handle_stopping(at(510));
    assert_eq!(actions[..2], [Action::PublishLeaseEnd { lease_end: MonotonicTime::ZERO }, Action::Pause]);
    assert!(sent_request(&actions).returned);
    assert_eq!(holder.handle_reply(at(520), grant_reply(&pending, 1, ms(1500), 1)), []);
    assert!(!holder.holds(at(520)));
    assert!(sent_request(&holder.handle_wake(at(600))).returned);
}

#[test]
fn a_holder_renews_at_a_third_and_hurries_when_it_runs_short() {
    let mut holder = leased_holder();
    assert_eq!(holder.wake_at(), at(500));
    assert_eq!(holder.handle_wake(at(499)), []);
    let lost = sent_request(&holder.handle_wake(at(500)));
    assert_eq!(lost.number, 2);
    assert_eq!(holder.wake_at(), at(1000), "more than half is left");
    holder.handle_wake(at(1000));
    assert_eq!(holder.wake_at(), at(1050), "less than half is left");
    let refused_for = sent_request(&holder.handle_wake(at(1050)));
    holder.handle_reply(at(1060), rejection_reply(&refused_for, LeaseDenial::NoQuorum));
    assert_eq!(holder.rejection(), Some(&LeaseDenial::NoQuorum));
    assert_eq!(holder.wake_at(), at(1100));
}

#[test]
fn a_holder_turns_to_a_new_leader_at_once() {
    let mut holder = leased_holder();
    let actions = holder.handle_leader(at(100), name("a"));
    let [Action::SendRequest { to, .. }] = &actions[..] else { panic!("it asks once: {actions:?}") };
    assert_eq!(to.as_ref(), Some(&name("a")));
    assert_eq!(holder.handle_leader(at(101), name("a")), [], "the same again");
    let again = holder.handle_leader(at(160), name("a"));
    let [Action::SendRequest { request, .. }] = &again[..] else { panic!("it was met again: {again:?}") };
    holder
        .handle_reply(at(161), rejection_reply(request, LeaseDenial::NotLeader { leader: Some(name("b")) }));
    let actions = holder.handle_wake(holder.wake_at());
    assert!(
        matches!(&actions[..], [Action::SendRequest { to: Some(to), .. }] if *to == name("b")),
        "{actions:?}"
    );
}

#[test]
fn a_holder_without_a_lease_sends_a_request_once_it_applied_a_snapshot() {
    let mut holder = leased_holder();
    let request = sent_request(&holder.handle_wake(at(2000)));
    holder.handle_reply(
        at(2001),
        rejection_reply(&request, LeaseDenial::Expired { after: Some(snapshot_id(2)) }),
    );
    holder.handle_snapshot_applied(at(2002), &snapshot(2, [1, 1], "a", 2));
    assert_eq!(holder.wake_at(), at(2002));
    assert_eq!(sent_request(&holder.handle_wake(at(2002))).applied_snapshot, snapshot_id(2));
}

#[test]
fn a_forced_generation_is_newer_whatever_its_version() {
    let mut holder = leased_holder();
    holder.handle_snapshot_applied(at(10), &snapshot(9, [1, 1], "b", 4));
    holder.record_releases(at(11), [release(4)]);
    let forced = Snapshot { generation: Generation(1), ..snapshot(2, [1, 1], "b", 4) };
    holder.handle_snapshot_applied(at(12), &forced);
    assert_eq!(holder.applied_snapshot(), SnapshotId::from(&forced));
    assert_eq!(holder.releases().count(), 0);
}

#[test]
fn unanswered_requests_are_remembered_for_a_lease_at_most() {
    let mut holder = holder_with_snapshot();
    let first = sent_request(&holder.handle_wake(at(0)));
    for millis in 1..1000 {
        holder.record_releases(at(millis), [release(millis)]);
        holder.handle_wake(at(millis));
    }
    holder.handle_reply(at(1000), grant_reply(&first, 1, ms(1500), 1));
    assert!(!holder.holds(at(1000)), "long forgotten, and as if lost");
}

#[test]
fn a_release_is_known_before_it_is_sent() {
    let mut holder = leased_holder();
    holder.record_releases(at(10), [release(1)]);
    assert_eq!(holder.releases().collect::<Vec<_>>(), [release(1)]);
    assert_eq!(holder.wake_at(), at(10));
    assert_eq!(sent_request(&holder.handle_wake(at(11))).releases, [release(1)]);
}

#[test]
fn releases_recorded_while_a_request_is_in_flight_are_sent_after_its_reply() {
    let mut holder = leased_holder();
    holder.record_releases(at(100), [release(1)]);
    let first = sent_request(&holder.handle_wake(at(100)));
    let other = Release { partition: PartitionId::user(9), epoch: Epoch(1) };
    holder.record_releases(at(101), [other]);
    // The answer to the first request is handled before the wake-up that would send the new release.
    holder.handle_reply(at(102), grant_reply(&first, 1, ms(1500), 1));
    assert_eq!(holder.wake_at(), at(101));
    let second = sent_request(&holder.handle_wake(at(102)));
    assert_eq!((first.releases, second.releases.clone()), (vec![release(1)], vec![release(1), other]));
    holder.handle_reply(at(103), grant_reply(&Request { releases: Vec::new(), ..second }, 1, ms(1500), 1));
    assert!(holder.wake_at() > at(500), "all is told");
}

#[test]
fn a_late_grant_of_a_cluster_that_was_left_grants_nothing() {
    let mut holder = leased_holder();
    let late = sent_request(&holder.handle_wake(at(500)));
    let actions = holder.handle_cluster_left(at(510));
    assert_eq!(actions[..2], [Action::PublishLeaseEnd { lease_end: MonotonicTime::ZERO }, Action::Pause]);
    let first = sent_request(&actions);
    assert_eq!((first.number, first.applied_snapshot), (late.number + 1, SnapshotId::ZERO));
    assert_eq!(holder.handle_snapshot_applied(at(515), &snapshot(1, [1, 1], "a", 1)), []);
    assert_eq!(holder.handle_reply(at(520), grant_reply(&late, 9, ms(1500), 1)), []);
    // The other cluster's terms and versions can start anywhere.
    let actions = holder.handle_reply(at(530), grant_reply(&first, 1, ms(1500), 1));
    assert_eq!(actions, [Action::PublishLeaseEnd { lease_end: at(2010) }, Action::Resume]);
}
