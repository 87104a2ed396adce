use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use super::requests::Receipt;
use super::*;
use crate::partitions::request::MessageId;
use crate::table::collections::decode_items;
use crate::{MonotonicTime, UnixMillis};

const fn sent_message<'a>(to: &'a str, body: &'a [u8]) -> DurableMessage<'a> {
    let message = MessageId(7);
    let since = UnixMillis(5);
    DurableMessage {
        to,
        from: "a/1",
        message,
        name: "Pay",
        since,
        id: None,
        trace: "",
        rejection: "",
        cause: "",
        body,
    }
}

const fn at(millis: u64) -> MonotonicTime {
    MonotonicTime::from_millis(millis)
}

#[test]
fn a_message_returns_once_and_only_to_an_entity() {
    let back = sent_message("b/2", b"x").returned(UnixMillis(9), "").unwrap();
    assert_eq!((back.to, back.from, back.is_returned()), ("a/1", "b/2", true));
    assert_eq!(back.returned(UnixMillis(9), "no"), None);
    assert_eq!(DurableMessage { from: "", ..sent_message("b/2", b"") }.returned(UnixMillis(9), "no"), None);
}

#[test]
fn moves_and_marks_read_back() {
    let trays = [
        MessageLocation::Outbox(3),
        MessageLocation::Inbox,
        MessageLocation::Delayed(UnixMillis(8)),
        MessageLocation::Dead,
    ];
    let marks = Marks {
        accepted: [(2, Number(9)), (3, Number(8))].into(),
        tallies: [(3, Tally { count: 5, gap: Gap { without_cause: 6, missing: 7 } })].into(),
        confirmed: [(1, 11)].into(),
        restored: 4,
        has_sent: true,
        position: 12,
    };
    let added = trays.map(|location| (location, Bytes::new())).into();
    let moves = Moves { added, marks: marks.clone(), ..Moves::default() };
    let mut found = Vec::new();
    let mut mark_rows = Vec::new();
    for change in moves.changes(Number(100), true) {
        let read = decode_items(&change.bytes(), |id, row| match MessageLocation::of_key(id, row.key()) {
            Some(place) => found.push(place),
            None => mark_rows.push(row),
        });
        read.unwrap();
    }
    assert_eq!(
        found,
        (100..).map(Number).zip(trays).map(|(number, location)| (location, number)).collect::<Vec<_>>()
    );
    assert_eq!(Marks::of(mark_rows.iter()), marks);
}

#[test]
fn a_lane_that_fails_or_has_a_full_receiver_delays_no_other_message() {
    let mut outbox = Outbox::default();
    let targets =
        |batches: Vec<(u32, Vec<_>)>| Vec::from_iter(batches.iter().map(|(to, all)| (*to, all.len())));
    outbox.push(1, Number(1), Bytes::new());
    outbox.push(2, Number(2), Bytes::new());
    assert_eq!(targets(outbox.take_batches(at(0))), []);
    outbox.handle_replicated(Number(9));
    assert_eq!(targets(outbox.take_batches(at(0))), [(1, 1), (2, 1)]);
    assert_eq!(outbox.handle_receipt(at(1), 1, None), []);
    let full = Receipt { full: [("b/2".to_owned(), Fill::Full)].into() };
    assert_eq!(
        outbox.handle_receipt(at(1), 2, Some(full.clone())),
        [(MessageLocation::Outbox(2), Number(2))]
    );
    assert_eq!((outbox.fill(2, "b/2"), outbox.fill(2, "b/3")), (Fill::Full, Fill::Open));
    outbox.push(2, Number(3), Bytes::new());
    assert_eq!(targets(outbox.take_batches(at(2))), [(2, 1)]);
    outbox.handle_receipt(at(3), 2, Some(full));
    assert_eq!(outbox.next_at(), Some(at(11)));
    assert_eq!(targets(outbox.take_batches(at(253))), [(1, 1), (2, 0)]);
    outbox.handle_receipt(at(254), 2, Some(Receipt::default()));
    assert_eq!(outbox.fill(2, "b/2"), Fill::Open);
}

#[test]
fn pauses_grow_and_end_with_their_message() {
    let mut inboxes = Inboxes::default();
    let mut now = at(0);
    let mut pauses = Vec::new();
    (1..=2).for_each(|number| inboxes.push(Number(number), &sent_message("b/2", b"").encode()));
    for _ in 0..12 {
        assert_eq!(inboxes.take_ready().as_deref(), Some("b/2"));
        inboxes.handle_failed(now, "b/2", Number(1), "no".into(), false, |_| None);
        assert!(inboxes.next_of("b/2").is_none());
        pauses.push(inboxes.next_at().unwrap().since(now));
        now = inboxes.next_at().unwrap();
        inboxes.handle_time(now);
    }
    assert_eq!([pauses[0], pauses[1], pauses[11]], [100, 200, 60_000].map(Duration::from_millis));
    inboxes.handle_failed(now, "b/2", Number(1), "no".into(), false, |_| None);
    inboxes.remove("b/2", Number(1));
    assert_eq!((inboxes.next_of("b/2").unwrap().0, inboxes.next_at()), (Number(2), None));
    assert_eq!(inboxes.failing().count(), 0);
}

#[test]
fn an_inbox_is_full_by_its_bytes_and_opens_again() {
    let mut inboxes = Inboxes::default();
    let large = sent_message("b/2", &vec![0; MESSAGE_LEN_MAX]).encode();
    let fills = (0..32).map(|number| {
        inboxes.push(Number(number), &large);
        inboxes.full().get("b/2").copied()
    });
    let fills: Vec<_> = fills.collect();
    assert_eq!([fills[6], fills[7], fills[31]], [None, Some(Fill::Full), Some(Fill::Overfull)]);
    (0..32).for_each(|number| inboxes.remove("b/2", Number(number)));
    assert_eq!((inboxes.size(), inboxes.full().len()), ((0, 0), 0));
}

proptest! {
    #[test]
    fn each_sender_keeps_its_order_through_failures(steps in prop::collection::vec(0..8_usize, 0..200)) {
        let mut inboxes = Inboxes::default();
        let mut sent = [const { Vec::new() }; 3];
        let mut now = at(0);
        let drain = [3, 7].repeat(steps.len() + 1);
        for (nth, step) in (0..).zip(steps.into_iter().chain(drain)) {
            match (step, inboxes.next_of("b/2").map(|(number, _)| *number)) {
                (0..3, _) => {
                    let from = ["", "a/1", "a/2"][step];
                    inboxes.push(Number(nth), &DurableMessage { from, ..sent_message("b/2", b"") }.encode());
                    sent[step].push(Number(nth));
                }
                (3, _) => {
                    now += Duration::from_secs(60);
                    inboxes.handle_time(now);
                }
                (4 | 5, Some(next)) => {
                    inboxes.handle_failed(now, "b/2", next, "no".into(), false, |_| None).unwrap();
                }
                (_, Some(next)) => {
                    sent.iter_mut().find(|own| own.first() == Some(&next)).expect("it is its sender's first").remove(0);
                    inboxes.remove("b/2", next);
                }
                (_, None) => assert_eq!(inboxes.failing().count(), sent.iter().filter(|own| !own.is_empty()).count()),
            }
        }
        prop_assert_eq!(inboxes.size(), (0, 0));
    }

    #[test]
    fn a_message_reads_back_and_no_part_of_one_panics(key in ".{1,20}", reason in ".{0,20}", body: Vec<u8>, cut: usize) {
        let to = format!("b/{key}");
        let sent_message = DurableMessage { rejection: &reason, cause: &reason, ..sent_message(&to, &body) };
        let bytes = sent_message.encode();
        prop_assert_eq!(DurableMessage::decode(&bytes), Some(sent_message));
        let end = cut % bytes.len();
        prop_assert_eq!(DurableMessage::decode(&bytes[..end]).is_some(), end >= bytes.len() - body.len());
    }
}
