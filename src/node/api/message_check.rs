//! Compares what the partitions have sent to each other with what they have received.
//!
//! Messages keep flowing during the check, and no two partitions can be counted at the same moment. So the receivers are counted
//! both before and after the senders, in three rounds:
//!
//! | Round | Count | Why at this time |
//! |---|---|---|
//! | 1 | received | Each of these was sent earlier, so round 2 must know it. Otherwise it has arrived *without its cause* |
//! | 2 | sent | It needs the receivers' marks from round 1, to count the messages whose receipts are still in flight |
//! | 3 | received | Each receipt of round 2 was given earlier, so this round must know its message. Otherwise that is *missing* |
//!
//! Without round 1, a message that is sent and received after round 2 would seem to have no cause. Without round 3, one that is
//! received and confirmed after round 1 would seem to be missing.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tumen_core::PartitionId;
use tumen_core::encoding::Encoding;
use tumen_core::entities::messages::requests::{COUNT_RECEIVED, COUNT_SENT};
use tumen_core::entities::messages::{Gap, Number, Received, Sent};
use tumen_core::partitions::routing::RouteError;
use tumen_core::sorting::CollectOrdered;

use super::admin::Admin;
use crate::error::{Error, Result};
use crate::message::encode;

/// The result of [`Admin::check_messages`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MessageCheck {
    /// The pairs of partitions that disagree.
    pub gaps: Vec<MessageGap>,
    /// Number of pairs that were compared.
    pub compared: u64,
    /// Number of pairs that have no counts, because their last message was sent while a member ran a version that
    /// doesn't count messages.
    pub uncounted: u64,
    /// The partitions that did not respond, or whose primary runs a version that doesn't count messages. They were not
    /// compared.
    pub unanswered: Vec<String>,
}

/// The messages from one partition to another that only one of the two partitions has a record of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MessageGap {
    /// The sending partition.
    pub from: String,
    /// The receiving partition.
    pub to: String,
    /// Number of messages that have arrived, although the change that sent them was lost.
    pub without_cause: u64,
    /// Number of messages that were sent, but that the receiving partition has lost, together with the
    /// changes that they caused.
    pub missing: u64,
}

/// # Messages and effects
impl Admin<'_> {
    /// Compares the outboxes and inboxes of all partitions. They differ only if acknowledged writes were
    /// lost, for example in a recovery or when an operator accepted a loss. The numbers cover all losses
    /// since the last restore. Your application can keep running during the check.
    ///
    /// # Errors
    /// This node has no snapshot yet.
    pub async fn check_messages(&self) -> Result<MessageCheck> {
        let node = self.node;
        let snapshot = node.snapshot().ok_or(RouteError::NoPlan)?;
        let name = |index: u32| snapshot.name_of(PartitionId::user(index));
        let all: Vec<u32> = node
            .entity_client()
            .partitions_with_entities()?
            .iter()
            .map(|partition| partition.index)
            .collect();

        let before: BTreeMap<u32, Received> =
            node.message_client().ask_each(COUNT_RECEIVED, without_body(&all)).await;
        let sent: BTreeMap<u32, BTreeMap<u32, Sent>> =
            node.message_client().ask_each(COUNT_SENT, marks_by_sender(&before)?).await;
        let after: BTreeMap<u32, Received> =
            node.message_client().ask_each(COUNT_RECEIVED, without_body(sent.keys())).await;

        let unanswered: BTreeSet<u32> = all.into_iter().filter(|index| !after.contains_key(index)).collect();
        let mut check = MessageCheck {
            unanswered: unanswered.iter().copied().map(name).collect(),
            ..MessageCheck::default()
        };
        for (&source, targets) in &sent {
            for (&target, sent) in targets.iter().filter(|(target, _)| !unanswered.contains(target)) {
                let tally_in = |received: &BTreeMap<u32, Received>| received.get(&target)?.tally_of(source);
                let Some((before, after)) = tally_in(&before).zip(tally_in(&after)) else {
                    check.uncounted += 1;
                    continue;
                };

                check.compared += 1;
                let Gap { without_cause, missing } = sent.gap_between(before, after);
                if without_cause > 0 || missing > 0 {
                    check.gaps.push(MessageGap {
                        from: name(source),
                        to: name(target),
                        without_cause,
                        missing,
                    });
                }
            }
        }

        Ok(check)
    }
}

fn without_body<'a>(partitions: impl IntoIterator<Item = &'a u32>) -> BTreeMap<u32, Bytes> {
    partitions.into_iter().map(|index| (*index, Bytes::new())).collect_map()
}

/// The body of [`COUNT_SENT`] for each partition that has answered.
fn marks_by_sender(received: &BTreeMap<u32, Received>) -> Result<BTreeMap<u32, Bytes>> {
    let mut by_sender = BTreeMap::<u32, BTreeMap<u32, Number>>::new();
    for (target, Received { marks, .. }) in received {
        for (source, mark) in marks {
            by_sender.entry(*source).or_default().insert(*target, *mark);
        }
    }
    let body = |source: &u32| {
        let marks = by_sender.remove(source).unwrap_or_default();
        Ok((*source, encode(&marks, Encoding::Positional).map_err(Error::rejected)?))
    };
    received.keys().map(body).collect()
}
