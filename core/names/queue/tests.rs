use proptest::prelude::*;

use super::*;

const PATIENT: WaitPolicy = WaitPolicy { waits_for_in_flight: true, probes: true };
const IMPATIENT: WaitPolicy = WaitPolicy { waits_for_in_flight: false, probes: true };

fn instance(number: u64) -> FencingToken {
    FencingToken(number)
}

fn message(item: u64) -> QueuedMessage<u64> {
    QueuedMessage {
        item,
        bytes: 10,
        deadline: MonotonicTime::from_millis(1000 + item),
        out_of_order: false,
        keeps_slot: false,
    }
}

fn sent(next: NextAction<u64>) -> (SendPermit, u64) {
    match next {
        NextAction::Send(permit, item) => (permit, item),
        other => panic!("not sent: {other:?}"),
    }
}

#[test]
fn waiting_messages_are_sent_in_order_before_later_ones() {
    let mut queue = MessageQueue::default();
    let first = queue.try_send(instance(1)).expect("nobody waits");
    assert!(!queue.complete(first, true));
    assert!(queue.enqueue(message(1)).expect("there is room").1, "somebody is to begin");
    assert!(!queue.enqueue(message(2)).expect("there is room").1, "somebody looks after it already");
    assert!(queue.try_send(instance(2)).is_none(), "others wait");
    queue.enqueue(message(3)).expect("there is room");
    let mut order = Vec::new();
    for _ in 0..3 {
        let (permit, item) = sent(queue.next_action(instance(2), PATIENT));
        order.push(item);
        queue.complete(permit, true);
    }
    assert_eq!(order, [1, 2, 3]);
    assert!(matches!(queue.next_action(instance(2), PATIENT), NextAction::Idle));
    assert!(queue.try_send(instance(2)).is_some(), "nobody waits any more");
}

#[test]
fn returned_messages_keep_their_place() {
    let mut queue = MessageQueue::default();
    let permits: Vec<_> = (1..=3).map(|_| queue.try_send(instance(1)).expect("nobody waits")).collect();
    let mut returned: Vec<_> = permits.into_iter().zip(1..).collect();
    returned.rotate_right(1);
    for (permit, item) in returned {
        queue.requeue(permit, message(item)).expect("it waits");
    }
    queue.enqueue(message(4)).expect("it waits");
    assert!(matches!(
        queue.next_action(instance(1), WaitPolicy { probes: false, ..PATIENT }),
        NextAction::Wait
    ));
    // One message tests whether the instance responds now.
    let (probe, first) = sent(queue.next_action(instance(1), PATIENT));
    assert_eq!(first, 1);
    assert!(matches!(queue.next_action(instance(1), PATIENT), NextAction::Wait), "one at a time");
    queue.complete(probe, true);
    let remaining: Vec<_> =
        (0..3).map(|_| sent(queue.next_action(instance(1), PATIENT))).map(|(_, item)| item).collect();
    assert_eq!(remaining, [2, 3, 4]);
}

#[test]
fn the_next_instance_is_sent_nothing_before_the_last_ones_messages_have_ended() {
    let mut queue = MessageQueue::default();
    let first = queue.try_send(instance(1)).expect("nobody waits");
    assert!(queue.try_send(instance(2)).is_none(), "the first may come back");
    queue.enqueue(message(2)).expect("it waits");
    assert!(matches!(queue.next_action(instance(2), PATIENT), NextAction::Wait));
    queue.requeue(first, message(1)).expect("it waits");
    assert_eq!(sent(queue.next_action(instance(2), PATIENT)).1, 1);
    assert_eq!(sent(queue.next_action(instance(2), PATIENT)).1, 2);
}

#[test]
fn an_overtaken_message_returns_an_error() {
    let mut queue = MessageQueue::default();
    let first = queue.try_send(instance(1)).expect("nobody waits");
    let second = queue.try_send(instance(1)).expect("nobody waits");
    queue.complete(second, true);
    assert!(
        matches!(queue.requeue(first, message(1)), Err((_, EnqueueError::Overtaken))),
        "the second was carried out"
    );
    // The outcome of a message on a node that hangs is unknown.
    let unanswered = queue.try_send(instance(1)).expect("nobody waits");
    queue.enqueue(message(2)).expect("it waits");
    assert_eq!(sent(queue.next_action(instance(2), IMPATIENT)).1, 2);
    assert!(matches!(queue.requeue(unanswered, message(1)), Err((_, EnqueueError::Overtaken))));
}

#[test]
fn a_message_without_an_order_is_sent_again_after_a_later_one() {
    let mut queue = MessageQueue::default();
    let first = queue.try_send(instance(1)).expect("nobody waits");
    let second = queue.try_send(instance(1)).expect("nobody waits");
    queue.complete(second, true);
    queue.requeue(first, QueuedMessage { out_of_order: true, ..message(1) }).expect("it waits");
    assert_eq!(sent(queue.next_action(instance(1), PATIENT)).1, 1);
}

#[test]
fn a_full_queue_rejects_the_next_message_and_keeps_the_others() {
    let mut queue = MessageQueue::default();
    for item in 0..WAITING_MAX as u64 {
        queue.enqueue(message(item)).expect("there is room");
    }
    assert!(matches!(queue.enqueue(message(0)), Err((_, EnqueueError::Full))));
    assert_eq!(queue.len(), WAITING_MAX);
    let mut queue = MessageQueue::default();
    queue
        .enqueue(QueuedMessage { bytes: WAITING_BYTES_MAX, ..message(1) })
        .expect("one of the greatest length fits");
    assert!(matches!(queue.enqueue(QueuedMessage { bytes: 1, ..message(2) }), Err((_, EnqueueError::Full))));
    assert!(queue.remove(1).is_some());
    queue.enqueue(message(3)).expect("there is room again");
}

#[test]
fn messages_have_their_own_deadlines_and_closing_returns_the_rest() {
    let mut queue = MessageQueue::default();
    for item in [30, 10, 20] {
        queue.enqueue(message(item)).expect("there is room");
    }
    assert_eq!(queue.next_deadline(), Some(MonotonicTime::from_millis(1010)));
    assert_eq!(queue.take_expired(MonotonicTime::from_millis(1010)), Some(10));
    assert_eq!(queue.take_expired(MonotonicTime::from_millis(1010)), None);
    queue.close();
    assert!(matches!(queue.next_action(instance(1), PATIENT), NextAction::Closed));
    assert!(matches!(queue.enqueue(message(1)), Err((_, EnqueueError::Closed))));
    assert_eq!(queue.close_and_drain(), [30, 20]);
    assert!(queue.try_send(instance(1)).is_none());
}

/// Events of the test.
#[derive(Clone, Debug)]
enum Event {
    Arrives,
    Completes { at: usize, carried_out: bool },
    Returned { at: usize },
    TakeNext { patient: bool },
    HolderChanged,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        3 => Just(Event::Arrives),
        3 => (any::<usize>(), any::<bool>()).prop_map(|(at, carried_out)| Event::Completes { at, carried_out }),
        3 => any::<usize>().prop_map(|at| Event::Returned { at }),
        3 => any::<bool>().prop_map(|patient| Event::TakeNext { patient }),
        1 => Just(Event::HolderChanged),
    ]
}

proptest! {
    /// An instance carries out messages in the order of sending until it stops, and the rest comes back in any order.
    /// Then no message is carried out after a later one, and none twice. Each message was carried out, waits, or its
    /// sender received an error.
    #[test]
    fn nothing_is_carried_out_after_a_later_one(acts in proptest::collection::vec(event(), 0..200)) {
        let mut queue = MessageQueue::<u64>::default();
        let mut holder = instance(1);
        let mut came = 0;
        let mut failed = BTreeSet::new();
        let mut done: Vec<u64> = Vec::new();
        // Messages in flight. They are carried out in the order of sending, as on one connection.
        let mut in_flight: Vec<(SendPermit, u64)> = Vec::new();
        for act in acts {
            match act {
                Event::Arrives => {
                    came += 1;
                    match queue.try_send(holder) {
                        Some(pass) => in_flight.push((pass, came)),
                        None => drop(queue.enqueue(message(came)).expect("there is room")),
                    }
                }
                Event::Completes { at, carried_out } if !in_flight.is_empty() => {
                    let at = at % in_flight.len();
                    let earlier_there = in_flight[..at].iter().any(|(pass, _)| pass.instance == in_flight[at].0.instance);
                    if !earlier_there {
                        let (pass, item) = in_flight.remove(at);
                        // The previous holder exited before the next one began, so a late result from it belongs to an
                        // earlier message.
                        let now = carried_out && pass.instance == holder;
                        if now {
                            done.push(item);
                        } else {
                            failed.insert(item);
                        }
                        queue.complete(pass, carried_out);
                    }
                }
                Event::Returned { at } if !in_flight.is_empty() => {
                    let (pass, item) = in_flight.remove(at % in_flight.len());
                    if let Err((message, reason)) = queue.requeue(pass, message(item)) {
                        prop_assert_eq!(reason, EnqueueError::Overtaken);
                        failed.insert(message.item);
                    }
                }
                Event::TakeNext { patient } => {
                    let patience = WaitPolicy { waits_for_in_flight: patient, probes: true };
                    match queue.next_action(holder, patience) {
                        NextAction::Send(pass, item) => in_flight.push((pass, item)),
                        NextAction::Overtaken(item) => drop(failed.insert(item)),
                        NextAction::Wait | NextAction::Idle => {}
                        NextAction::Closed => prop_assert!(false, "it is not over"),
                    }
                }
                Event::HolderChanged => {
                    // The previous holder no longer responds. Its messages in flight come back or are lost.
                    holder.0 += 1;
                    for (pass, item) in std::mem::take(&mut in_flight) {
                        if item % 2 == 0 {
                            in_flight.push((pass, item));
                        } else {
                            failed.insert(item);
                            queue.complete(pass, true);
                        }
                    }
                }
                Event::Completes { .. } | Event::Returned { .. } => {}
            }
            let previous_in_flight = in_flight.iter().filter(|(pass, _)| pass.instance != holder).count();
            // Messages to a previous holder are not carried out any longer and finally come back.
            if previous_in_flight > 3 {
                let at = in_flight.iter().position(|(pass, _)| pass.instance != holder).expect("there are");
                let (pass, item) = in_flight.remove(at);
                if queue.requeue(pass, message(item)).is_err() {
                    failed.insert(item);
                }
            }
        }
        let unanswered: BTreeSet<u64> = in_flight.iter().map(|(_, item)| *item).collect();
        let waiting: BTreeSet<u64> = queue.close_and_drain().into_iter().collect();
        let all = done.len() + failed.len() + unanswered.len() + waiting.len();
        prop_assert_eq!(all as u64, came, "each once: {:?} {:?} {:?} {:?}", done, failed, unanswered, waiting);
        prop_assert!(done.is_sorted(), "{:?}", done);
    }
}
