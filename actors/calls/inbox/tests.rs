use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::time::Instant;
use tumen_core::partitions::request::{CallError, MessageId};

use super::*;
use crate::calls::body::Body;
use crate::calls::delivery::{AttemptOutcome, Delivery};

enum Entry {
    Batch(Vec<Delivery>),
    Command,
}

impl InboxEntry for Entry {
    type Message = Delivery;

    fn from_batch(batch: Vec<Delivery>) -> Self {
        Self::Batch(batch)
    }

    fn as_batch(&mut self) -> Option<&mut Vec<Delivery>> {
        match self {
            Self::Batch(batch) => Some(batch),
            Self::Command => None,
        }
    }
}

fn call(inbox: &Inbox<Entry>, number: u64) -> ReplyReceiver {
    let deadline = Instant::now() + Duration::from_secs(60);
    inbox.call(|sender| {
        Delivery::unsent(MessageId(number), Body::Encoded(Bytes::new()), deadline).replying_to(sender)
    })
}

fn next_batch(receiver: &Receiver<Entry>) -> Vec<Delivery> {
    match receiver.next().now_or_never() {
        Some(Some(Entry::Batch(batch))) => batch,
        _ => panic!("the next entry is no batch"),
    }
}

fn outcome_of(reply: &mut ReplyReceiver) -> Poll<AttemptOutcome> {
    reply.poll(Waker::noop(), None::<fn(Replies)>).map(|local| local.outcome)
}

#[test]
fn batches_have_a_limit_and_keep_their_order_with_commands() {
    let (inbox, receiver) = channel();
    let _replies: Vec<_> = (0..70).map(|number| call(&inbox, number)).collect();
    assert!(inbox.send(Entry::Command));
    let _last = call(&inbox, 70);

    assert_eq!(next_batch(&receiver).len(), BATCH_LEN_MAX);
    assert_eq!(next_batch(&receiver)[0].message, MessageId(64));
    assert!(matches!(receiver.next().now_or_never(), Some(Some(Entry::Command))));
    assert_eq!(next_batch(&receiver)[0].message, MessageId(70));
    assert!(receiver.next().now_or_never().is_none());
}

#[test]
fn a_closed_inbox_returns_queued_and_later_calls() {
    let (inbox, receiver) = channel();
    let mut queued = call(&inbox, 1);
    assert_eq!(outcome_of(&mut queued), Poll::Pending);

    drop(receiver);
    let not_ready = Poll::Ready(AttemptOutcome::Reply(Err(CallError::NotReady)));
    assert_eq!(outcome_of(&mut queued), not_ready);
    assert_eq!(outcome_of(&mut call(&inbox, 2)), not_ready);
    assert!(!inbox.send(Entry::Command));
}

#[test]
fn a_stop_overtakes_queued_messages() {
    let (inbox, receiver) = channel();
    let _reply = call(&inbox, 1);
    inbox.request_stop();
    assert!(matches!(receiver.next().now_or_never(), Some(None)));
}

#[test]
fn the_reply_to_a_dropped_call_reaches_no_later_caller() {
    let (inbox, receiver) = channel();
    let dropped = call(&inbox, 1);
    let mut first = next_batch(&receiver).remove(0);
    assert!(!first.is_abandoned());

    drop(dropped);
    assert!(first.is_abandoned());
    assert!(first.poll_caller_gone(&mut Context::from_waker(Waker::noop())).is_ready());

    let mut later = call(&inbox, 2);
    first.reply(Ok("first".into()));
    assert_eq!(outcome_of(&mut later), Poll::Pending);
    next_batch(&receiver).remove(0).reply(Ok("second".into()));
    assert_eq!(outcome_of(&mut later), Poll::Ready(AttemptOutcome::Reply(Ok("second".into()))));
}
