use super::*;
use crate::UnixMillis;

const ANN: &str = "account/ann";

fn transfer(to: &str, id: Option<u128>) -> DurableMessage<'_> {
    DurableMessage {
        to,
        from: ANN,
        message: MessageId(1),
        name: "account.credit",
        since: UnixMillis(1),
        trace: "",
        rejection: "",
        cause: "",
        body: b"100",
        attempts: &[],
        id,
    }
}

fn found(location: MessageLocation, message: &DurableMessage<'_>) -> Found {
    Found::of(ANN, location, Number(5), message).unwrap()
}

fn waiting(to: &str, id: Option<u128>) -> Found {
    found(MessageLocation::Inbox, &transfer(to, id))
}

#[test]
fn a_refund_shares_the_fate_of_its_transfer() {
    let backup = InBackup::of(ANN, &[waiting("account/bob", Some(1))], true);
    let refund = |id| {
        found(
            MessageLocation::Dead,
            &transfer("account/bob", Some(id)).returned(UnixMillis(9), "no").unwrap(),
        )
    };

    assert_eq!(backup.judge(&refund(1), false), Fate::Kept);
    assert_eq!(backup.judge(&refund(2), false), Fate::RolledBack);
}

#[test]
fn nothing_is_rolled_back_without_proof() {
    let messages = [waiting("account/bob", None)];
    let backup = InBackup::of(ANN, &messages, true);
    assert_eq!(backup.judge(&waiting("account/carl", None), false), Fate::Unknown);
    assert_eq!(backup.judge(&waiting("account/bob", Some(1)), false), Fate::Unknown);
    assert_eq!(backup.judge(&waiting("account/carl", Some(1)), false), Fate::RolledBack);

    let incomplete = InBackup::of(ANN, &messages, false);
    assert_eq!(incomplete.judge(&waiting("account/carl", Some(1)), false), Fate::Unknown);
}

#[test]
fn nothing_is_left_out_without_proof() {
    let fate = |in_backup, to, in_cluster, has_all| {
        let messages = [waiting("account/bob", in_backup)];
        let backup = InBackup::of(ANN, &messages, true);
        backup.missing_from(&messages, &[waiting(to, in_cluster)], has_all).first().map(|it| it.fate)
    };

    assert_eq!(fate(Some(1), "account/bob", Some(1), true), None);
    assert_eq!(fate(Some(1), "account/bob", Some(2), true), Some(Fate::NotSentAgain));
    assert_eq!(fate(None, "account/carl", None, true), Some(Fate::NotSentAgain));
    assert_eq!(fate(Some(1), "account/bob", Some(2), false), Some(Fate::Unknown));
    assert_eq!(fate(Some(1), "account/bob", None, true), Some(Fate::Unknown));
    assert_eq!(fate(None, "account/bob", Some(2), true), Some(Fate::Unknown));
}

#[test]
fn a_message_that_moves_is_listed_once() {
    let listing = |index, location, id, mark| {
        let found = Found { partition: Some(index), ..found(location, &transfer("account/bob", Some(id))) };
        (index, Listing { found: vec![found], accepted: [(0, Number(mark))].into(), ..Listing::default() })
    };
    let trays = |listings: &[_]| merge(listings).iter().map(|it| it.location).collect::<Vec<_>>();

    let delayed = listing(0, MessageLocation::Delayed(UnixMillis(7)), 1, 0);
    let sent = listing(0, MessageLocation::Outbox(1), 1, 0);
    assert_eq!(
        trays(&[delayed, listing(1, MessageLocation::Inbox, 1, 5), sent.clone()]),
        [MessageLocation::Inbox]
    );
    // The receiver has handled the first message, or has not got it yet.
    assert_eq!(trays(&[sent.clone(), listing(1, MessageLocation::Dead, 2, 5)]), [MessageLocation::Dead]);
    assert_eq!(
        trays(&[sent, listing(1, MessageLocation::Dead, 2, 4)]),
        [MessageLocation::Dead, MessageLocation::Outbox(1)]
    );
}
