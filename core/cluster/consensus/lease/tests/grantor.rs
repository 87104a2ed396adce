//! Tests of the leader's side.

use super::*;

#[test]
fn a_follower_rejects_and_names_the_leader() {
    let mut grantor = Grantor::new(Config::default());
    grantor.handle_not_leading(Some(name("a")));
    let denial = decide(&mut grantor, at(0), &request(boot("b", 1), 1), &snapshot(1, [1, 1], "b", 1));
    assert_eq!(denial, Decision::Rejected(LeaseDenial::NotLeader { leader: Some(name("a")) }));
    assert!(!grantor.is_lease_over(MonotonicTime::MAX, &boot("b", 1)));
}

#[test]
fn a_leader_grants_what_its_acknowledgement_has_left() {
    let mut grantor = leading_grantor();
    let current = snapshot(1, [1, 1], "b", 1);
    let granted = Decision::Granted { term: Term(1), length: ms(1400), newest: snapshot_id(1) };
    assert_eq!(decide(&mut grantor, at(100), &request(boot("b", 1), 1), &current), granted);
    assert_eq!(grantor.lease_end(&boot("b", 1)), Some(at(100) + ms(1400) + ms(140)));
    let denial = decide(&mut grantor, at(1500), &request(boot("b", 1), 1), &current);
    assert_eq!(denial, Decision::Rejected(LeaseDenial::NoQuorum));
}

#[test]
fn acknowledgements_of_other_terms_and_older_ones_change_nothing() {
    let mut grantor = leading_grantor();
    let current = snapshot(1, [1, 1], "b", 1);
    grantor.handle_quorum_ack(Term(2), at(1000));
    grantor.handle_quorum_ack(Term(1), MonotonicTime::from_millis(5));
    let granted = Decision::Granted { term: Term(1), length: ms(1400), newest: snapshot_id(1) };
    assert_eq!(decide(&mut grantor, at(100), &request(boot("b", 1), 1), &current), granted);
}

#[test]
fn a_new_leader_assumes_that_every_node_holds_a_lease() {
    let mut grantor = leading_grantor();
    let known = snapshot(1, [1, 1], "b", 1);
    grantor.handle_elected(at(0), Term(2));
    grantor.handle_quorum_ack(Term(2), at(10));
    let from_b = request(boot("b", 1), 1);
    let settling = Decision::Rejected(LeaseDenial::NotReady);
    assert_eq!(decide(&mut grantor, at(20), &from_b, &known), settling);
    grantor.handle_first_entry_applied(Term(1), snapshot_id(1));
    assert_eq!(decide(&mut grantor, at(21), &from_b, &known), settling, "another term's entry");
    grantor.handle_first_entry_applied(Term(2), snapshot_id(2));
    assert_eq!(decide(&mut grantor, at(22), &from_b, &known), settling, "a plan older than the entry");
    assert_eq!(grantor.handle_request(at(23), &from_b, None).reply.decision, settling, "no plan");
    assert!(matches!(
        decide(&mut grantor, at(24), &from_b, &snapshot(2, [1, 1], "b", 1)),
        Decision::Granted { term: Term(2), .. }
    ));
    assert!(!grantor.is_lease_over(at(1649), &boot("a", 1)));
    assert!(grantor.is_lease_over(at(1650), &boot("a", 1)));
    assert!(!grantor.is_lease_over(at(1650), &boot("b", 1)), "granted by itself");
}

#[test]
fn a_repeated_election_event_changes_nothing() {
    let mut grantor = leading_grantor();
    grantor.handle_elected(at(50), Term(1));
    let current = snapshot(1, [1, 1], "b", 1);
    assert!(matches!(
        decide(&mut grantor, at(60), &request(boot("b", 1), 1), &current),
        Decision::Granted { .. }
    ));
}

#[test]
fn only_members_are_leased_and_only_their_boots() {
    let mut grantor = leading_grantor();
    let current = snapshot(1, [1, 1], "b", 1);
    for stranger in [boot("b", 2), boot("z", 1)] {
        let denial = decide(&mut grantor, at(1), &request(stranger, 1), &current);
        assert_eq!(denial, Decision::Rejected(LeaseDenial::NotMember));
    }
}

#[test]
fn a_node_with_an_expired_lease_waits_until_the_snapshot_is_committed_and_applied() {
    let mut grantor = leading_grantor();
    let before = snapshot(1, [1, 1], "b", 1);
    let after = snapshot(2, [1, 1], "a", 2);
    decide(&mut grantor, at(0), &request(boot("b", 1), 1), &before);
    let held = ProposalError::Partition { holder: boot("b", 1), partition: PARTITION, epoch: Epoch(1) };
    assert_eq!(grantor.approve_proposal(at(1649), &before, &after), Err(held));
    grantor.approve_proposal(at(1650), &before, &after).unwrap();
    grantor.handle_quorum_ack(Term(1), at(1660));
    let ended = Decision::Rejected(LeaseDenial::Expired { after: Some(snapshot_id(2)) });
    assert_eq!(decide(&mut grantor, at(1670), &request(boot("b", 1), 1), &before), ended, "not known");
    assert!(matches!(
        decide(&mut grantor, at(1670), &request(boot("a", 1), 1), &before),
        Decision::Granted { .. }
    ));
    assert_eq!(decide(&mut grantor, at(1680), &request(boot("b", 1), 1), &after), ended, "not acted on");
    assert!(matches!(
        decide(&mut grantor, at(1690), &request(boot("b", 1), 2), &after),
        Decision::Granted { .. }
    ));
    assert!(!grantor.is_lease_over(at(1690), &boot("b", 1)));
}

#[test]
fn a_failed_proposal_lets_nodes_with_expired_leases_renew_them() {
    let mut grantor = leading_grantor();
    let before = snapshot(1, [1, 1], "b", 1);
    let after = snapshot(2, [1, 1], "a", 2);
    let first = grantor.approve_proposal(at(1650), &before, &after).unwrap();
    let second = grantor.approve_proposal(at(1651), &before, &after).unwrap();
    grantor.handle_quorum_ack(Term(1), at(1660));
    // Only the second proposal is known to have failed. The first may still be committed.
    grantor.handle_proposal_failed(second);
    let ended = Decision::Rejected(LeaseDenial::Expired { after: Some(snapshot_id(2)) });
    assert_eq!(decide(&mut grantor, at(1670), &request(boot("b", 1), 1), &before), ended);
    grantor.handle_proposal_failed(first);
    assert!(matches!(
        decide(&mut grantor, at(1671), &request(boot("b", 1), 1), &before),
        Decision::Granted { .. }
    ));
}

#[test]
fn a_release_frees_one_epoch_of_one_boot() {
    let mut grantor = leading_grantor();
    let current = snapshot(1, [1, 1], "b", 3);
    let mut from_b = request(boot("b", 1), 1);
    from_b.releases = vec![release(2), release(4)];
    assert!(!grantor.handle_request(at(1), &from_b, Some(&current)).releases_changed, "other epochs");
    from_b.releases = vec![release(3)];
    let mut other = from_b.clone();
    other.from = boot("a", 1);
    assert!(!grantor.handle_request(at(2), &other, Some(&current)).releases_changed, "another node");
    assert!(!grantor.allows_new_epoch(at(3), &boot("b", 1), PARTITION, Epoch(3)));
    assert!(grantor.handle_request(at(3), &from_b, Some(&current)).releases_changed);
    assert!(!grantor.handle_request(at(4), &from_b, Some(&current)).releases_changed, "known");
    assert!(grantor.allows_new_epoch(at(5), &boot("b", 1), PARTITION, Epoch(3)));
    assert!(!grantor.allows_new_epoch(at(5), &boot("b", 1), PARTITION, Epoch(2)));
    assert!(
        !grantor.allows_new_epoch(MonotonicTime::from_millis(2), &boot("a", 1), PARTITION, Epoch(3)),
        "it was not its word"
    );
    assert!(!grantor.is_lease_over(at(5), &boot("b", 1)), "its lease goes on");
    let unanswered: Vec<_> = grantor.unanswered_releases().collect();
    assert_eq!(unanswered, [(&boot("b", 1), release(3))]);
    // The release is answered with a newer epoch for the same node.
    let answered = snapshot(2, [1, 1], "b", 4);
    grantor.approve_proposal(at(6), &current, &answered).unwrap();
    assert!(
        matches!(decide(&mut grantor, at(7), &from_b, &current), Decision::Granted { .. }),
        "it holds other partitions"
    );
    grantor.handle_applied(&answered);
    assert_eq!(grantor.unanswered_releases().count(), 0);
    assert!(!grantor.handle_request(at(8), &from_b, Some(&answered)).releases_changed, "a late repetition");
    assert!(!grantor.allows_new_epoch(at(8), &boot("b", 1), PARTITION, Epoch(4)));
}

#[test]
fn a_member_is_removed_or_marked_lost_only_when_its_lease_is_over() {
    let mut grantor = leading_grantor();
    let current = snapshot(1, [1, 1], "a", 1);
    decide(&mut grantor, at(0), &request(boot("b", 1), 1), &current);
    let held = Err(ProposalError::Member { holder: boot("b", 1) });
    let mut lost = snapshot(2, [1, 1], "a", 1);
    lost.members[1].status = Status::Lost;
    assert_eq!(grantor.approve_proposal(at(100), &current, &lost), held);
    assert_eq!(
        grantor.approve_proposal(at(100), &current, &snapshot(2, [1, 2], "a", 1)),
        held,
        "replaced by its next boot"
    );
    let mut leaving = snapshot(2, [1, 1], "a", 1);
    leaving.members[1].status = Status::Leaving;
    assert!(grantor.approve_proposal(at(100), &current, &leaving).is_ok());
    grantor.handle_crash_proof(boot("b", 1));
    assert!(grantor.approve_proposal(at(100), &current, &lost).is_ok());
}

#[test]
fn a_returned_lease_or_a_proven_crash_ends_the_lease() {
    let mut grantor = leading_grantor();
    let current = snapshot(1, [1, 1], "b", 1);
    let from_b = request(boot("b", 1), 1);
    decide(&mut grantor, at(0), &from_b, &current);
    let returning = Request { returned: true, ..from_b.clone() };
    assert!(grantor.handle_request(at(1), &returning, Some(&current)).releases_changed);
    assert!(!grantor.handle_request(at(2), &returning, Some(&current)).releases_changed);
    assert!(grantor.allows_new_epoch(at(2), &boot("b", 1), PARTITION, Epoch(1)));
    let ended = Decision::Rejected(LeaseDenial::Expired { after: None });
    assert_eq!(decide(&mut grantor, at(3), &from_b, &current), ended);
    grantor.handle_crash_proof(boot("a", 1));
    assert_eq!(decide(&mut grantor, at(4), &request(boot("a", 1), 1), &current), ended);
    assert!(grantor.is_lease_over(at(4), &boot("a", 1)));
    assert!(grantor.is_lease_over(at(4), &boot("b", 1)));
    grantor.handle_alive(&boot("b", 1));
    assert_eq!(decide(&mut grantor, at(5), &from_b, &current), ended, "what was given back stays given back");
}

#[test]
fn a_live_node_that_counted_as_crashed_gets_a_lease_once_it_applied_the_snapshot_that_deposed_it() {
    let mut grantor = leading_grantor();
    let current = snapshot(1, [1, 1], "b", 1);
    let deposed = snapshot(2, [1, 1], "a", 2);
    let from_b = |applied_snapshot| request(boot("b", 1), applied_snapshot);
    decide(&mut grantor, at(0), &from_b(1), &current);
    grantor.handle_crash_proof(boot("b", 1));
    assert!(grantor.approve_proposal(at(1), &current, &deposed).is_ok());
    grantor.handle_alive(&boot("b", 1));
    assert!(!grantor.is_lease_over(at(2), &boot("b", 1)), "it may hold what it was granted");
    let first = Decision::Rejected(LeaseDenial::Expired { after: Some(snapshot_id(2)) });
    assert_eq!(decide(&mut grantor, at(3), &from_b(1), &deposed), first);
    assert!(matches!(decide(&mut grantor, at(4), &from_b(2), &deposed), Decision::Granted { .. }));
}

#[test]
fn a_leader_knows_when_each_lease_ends() {
    let mut grantor = leading_grantor();
    let current = snapshot(1, [1, 1], "b", 1);
    decide(&mut grantor, at(0), &request(boot("a", 1), 1), &current);
    decide(&mut grantor, at(100), &request(boot("b", 1), 1), &current);
    assert_eq!(grantor.lease_end(&boot("b", 1)), Some(at(1640)));
    assert!(grantor.is_lease_over(at(1645), &boot("b", 1)));
    assert!(!grantor.is_lease_over(at(1645), &boot("a", 1)));
    assert!(grantor.is_lease_over(at(1650), &boot("a", 1)));
}

#[test]
fn no_new_epoch_is_allowed_before_a_leader_is_ready() {
    let mut grantor = Grantor::new(Config::default());
    let before = snapshot(1, [1, 1], "b", 1);
    let after = snapshot(2, [1, 1], "a", 2);
    grantor.handle_elected(at(0), Term(3));
    assert!(!grantor.allows_new_epoch(at(90_000), &boot("b", 1), PARTITION, Epoch(1)));
    let bootstrap = Snapshot { members: vec![], groups: vec![], ..snapshot(0, [1, 1], "", 0) };
    assert_eq!(grantor.approve_proposal(at(90_000), &bootstrap, &before), Err(ProposalError::NotReady));
    grantor.handle_first_entry_applied(Term(3), snapshot_id(0));
    assert!(grantor.approve_proposal(at(1), &bootstrap, &before).is_ok(), "nobody was there before");
    assert!(grantor.approve_proposal(at(90_000), &before, &after).is_ok());
    grantor.handle_not_leading(None);
    assert!(!grantor.allows_new_epoch(at(90_000), &boot("b", 1), PARTITION, Epoch(1)));
}

#[test]
fn an_earlier_grant_may_end_later() {
    let mut grantor = leading_grantor();
    let current = snapshot(1, [1, 1], "b", 1);
    let from_b = request(boot("b", 1), 1);
    decide(&mut grantor, at(100), &from_b, &current);
    decide(&mut grantor, at(1400), &from_b, &current);
    assert_eq!(grantor.lease_end(&boot("b", 1)), Some(at(1640)));
    // A lease from an earlier leader may end even later.
    grantor.handle_elected(at(2000), Term(2));
    grantor.handle_first_entry_applied(Term(2), snapshot_id(1));
    grantor.handle_quorum_ack(Term(2), at(2010));
    decide(&mut grantor, at(3400), &from_b, &current);
    assert_eq!(grantor.lease_end(&boot("b", 1)), Some(at(2000 + 1650)));
}

#[test]
fn a_removed_member_waits_for_the_outcome_too() {
    let mut grantor = leading_grantor();
    let current = snapshot(1, [1, 1], "a", 1);
    decide(&mut grantor, at(0), &request(boot("a", 1), 1), &current);
    let mut lost = snapshot(2, [1, 1], "a", 1);
    lost.members[1].status = Status::Lost;
    grantor.approve_proposal(at(1), &current, &lost).unwrap();
    let ended = Decision::Rejected(LeaseDenial::Expired { after: Some(snapshot_id(2)) });
    assert_eq!(decide(&mut grantor, at(2), &request(boot("b", 1), 1), &current), ended);
    assert!(matches!(
        decide(&mut grantor, at(2), &request(boot("a", 1), 1), &current),
        Decision::Granted { .. }
    ));
}

#[test]
fn a_newer_epoch_for_the_same_primary_needs_its_release_too() {
    let mut grantor = leading_grantor();
    let current = snapshot(1, [1, 1], "b", 1);
    decide(&mut grantor, at(0), &request(boot("b", 1), 1), &current);
    let held = ProposalError::Partition { holder: boot("b", 1), partition: PARTITION, epoch: Epoch(1) };
    assert_eq!(grantor.approve_proposal(at(1), &current, &snapshot(2, [1, 1], "b", 2)), Err(held));
}

#[test]
fn a_release_of_another_generation_is_none() {
    let mut grantor = leading_grantor();
    let forced = Snapshot { generation: Generation(1), ..snapshot(1, [1, 1], "b", 1) };
    let from_b = Request { releases: vec![release(1)], ..request(boot("b", 1), 7) };
    assert!(!grantor.handle_request(at(1), &from_b, Some(&forced)).releases_changed);
    assert_eq!(grantor.unanswered_releases().count(), 0);
}
