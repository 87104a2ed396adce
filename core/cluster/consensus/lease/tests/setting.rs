//! Tests of the setting alongside older nodes, of contacts, and of the automatic length.

use super::*;
use crate::cluster::feature::Feature;

#[test]
fn an_older_member_holds_an_automatic_lease_at_the_previous_default() {
    let automatic = Setting::new(Origin::Automatic, ms(600));
    let mut snapshot = snapshot(1, [1, 1], "a", 1);
    assert_eq!(automatic.under(&snapshot), Setting::new(Origin::Inherited, ms(1500)));
    automatic.record_in(&mut snapshot.members);
    snapshot.members[1].info.services.push(Feature::LeaseSetting.service());
    let held = automatic.under(&snapshot);
    assert_eq!(held, Setting { length: ms(1500), bound: ms(1500), ..automatic });
    snapshot.members.remove(0);
    assert_eq!(held.under(&snapshot), automatic);
}

#[test]
fn the_latest_contact_counts_once_and_only_if_all_votes_report_one() {
    let mut contacts = Contacts::new(at(0));
    contacts.handle_candidacy(at(300), Term(2));
    contacts.handle_vote(at(310), Term(2), Some(ms(250)));
    assert_eq!(contacts.take_last_contact(Term(2)), Some(at(60)));
    contacts.handle_vote(at(320), Term(2), Some(ms(250)));
    assert_eq!(contacts.take_last_contact(Term(2)), None);
    contacts.handle_candidacy(at(400), Term(3));
    contacts.handle_vote(at(410), Term(3), None);
    assert_eq!(contacts.take_last_contact(Term(3)), None);
    contacts.handle_unknown_leader(at(1000));
    assert_eq!(contacts.silence(at(2649)), None);
    assert_eq!(contacts.silence(at(2650)), Some(ms(1650)));
}

#[test]
fn a_need_near_a_step_changes_the_lease_once() {
    let mut tuner = Tuner::new(at(0));
    let mut length = AUTOMATIC_MIN;
    for second in 0..600 {
        tuner.handle_need(ms(if second % 200 == 0 { 610 } else { 590 }));
        length = tuner.choose(at(second * 1000), length, AUTOMATIC_MIN);
        assert_eq!(length, ms(900));
    }
}
