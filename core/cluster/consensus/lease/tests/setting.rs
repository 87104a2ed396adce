//! Tests of the first setting, of contacts, and of the automatic length.

use super::*;

#[test]
fn the_snapshot_of_an_earlier_version_passes_on_its_default() {
    let automatic = Setting::new(Origin::Automatic, ms(600));
    let mut snapshot = snapshot(1, [1, 1], "a", 1);
    assert_eq!(automatic.under(&snapshot), Setting::new(Origin::Inherited, ms(1500)));
    automatic.record_in(&mut snapshot.members);
    assert_eq!(automatic.under(&snapshot), Setting { length: ms(1500), bound: ms(1500), ..automatic });
    for member in &mut snapshot.members {
        member.info.services.push("+lease-setting".to_owned());
    }
    assert_eq!(automatic.under(&snapshot), automatic);
}

#[test]
fn the_latest_contact_counts_once_and_only_if_all_votes_report_one() {
    let mut contacts = Contacts::new(at(0));
    contacts.handle_candidacy(Term(2));
    contacts.handle_vote(at(310), Term(2), Some(ms(250)));
    assert_eq!(contacts.take_last_contact(Term(2)), Some(at(60)));
    contacts.handle_vote(at(320), Term(2), Some(ms(250)));
    assert_eq!(contacts.take_last_contact(Term(2)), None);
    contacts.handle_candidacy(Term(3));
    contacts.handle_vote(at(410), Term(3), None);
    assert_eq!(contacts.take_last_contact(Term(3)), None);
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
