use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::UnixMillis;
use crate::partitions::request::MessageId;
use crate::table::collections::decode_items;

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
        attempts: &[],
        trace: "",
        rejection: "",
        cause: "",
        body,
    }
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

proptest! {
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
