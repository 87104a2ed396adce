use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use tumen_core::entities::messages::requests::Receipt;
use tumen_core::entities::messages::{DurableMessage, Fill, MESSAGE_LEN_MAX, MessageLocation, Number};
use tumen_core::partitions::request::MessageId;
use tumen_core::{MonotonicTime, UnixMillis};

use super::inbox::Inboxes;
use super::outbox::Outbox;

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

const fn at(millis: u64) -> MonotonicTime {
    MonotonicTime::from_millis(millis)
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
}
