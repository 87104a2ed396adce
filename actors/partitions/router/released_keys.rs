//! Tells partitions which [lasting keys](tumen_core::partitions::session::nested) are still needed after a failure, and which
//! are no longer needed. Nothing here is retried: the next failure keeps its keys again, and a key whose release is lost does no harm.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::SortedMap;
use tumen_core::backup::{KEYS, KeyOrder};
use tumen_core::ids::PartitionId;
use tumen_core::partitions::session::attempts::Attempt;
use tumen_core::partitions::session::nested::OuterRequest;
use tumen_core::table::attempts::DerivedCall;

use super::{CallOptions, Router};
use crate::{codec, task};

/// Time in which a node collects keys, so that a partition logs one entry for many.
const COLLECT_FOR: Duration = Duration::from_millis(200);
/// Number of keys in one request.
const RELEASED_AT_ONCE: usize = 4096;
/// Time for which a failed handler waits for its keys to be kept. Its actor is busy until then.
const KEEP_WITHIN: Duration = Duration::from_secs(1);

/// The lasting keys that the attempts of one handler have used.
pub struct DerivedKeys {
    keys: Vec<(PartitionId, u128)>,
    is_final: bool,
}

impl DerivedKeys {
    /// Collects the keys of these calls. `is_final` is true if no attempt will use them again.
    pub fn of<'a>(calls: impl IntoIterator<Item = &'a DerivedCall>, is_final: bool) -> Self {
        let keys = calls.into_iter().map(|call| (PartitionId::user(call.partition), call.key)).collect();
        Self { keys, is_final }
    }
}

/// The keys that wait for their release, by partition and by whether their handlers have ended for good.
#[derive(Default)]
pub(super) struct ReleasedKeys(Mutex<SortedMap<(PartitionId, bool), Vec<u128>>>);

impl Router {
    /// Asks the receivers which calls of a failed attempt have had an effect. For a sent message or a schedule, the receivers keep
    /// those keys until their release, and so do the receivers of their own failed attempts. Without a response, a call counts as
    /// having had an effect.
    pub async fn keep_keys(&self, attempt: &mut Attempt) {
        let until_released = matches!(attempt.request, OuterRequest::Stored(..));
        let deadline = Instant::now() + KEEP_WITHIN;
        let mut calls = attempt.calls_to_keep();

        while !calls.is_empty() && Instant::now() < deadline {
            let mut asked = SortedMap::<u32, Vec<u128>>::new();
            for call in calls.drain(..) {
                asked.entry(call.partition).or_default().push(call.key);
            }

            let options =
                CallOptions { within: deadline - Instant::now(), idempotent: true, ..CallOptions::default() };
            let mut requests = Vec::new();
            for (index, keys) in asked.iter() {
                let order = codec::encode(&KeyOrder::Keep { keys: keys.clone(), until_released });
                requests.push(self.call_partition(PartitionId::user(*index), KEYS, order, options));
            }

            let replies = task::join_all(requests).await;
            for ((_, keys), reply) in asked.iter().zip(replies) {
                if let Ok(Ok(found)) =
                    reply.map(|body| codec::decode::<Vec<(u128, Bytes)>>(&body, body.len()))
                {
                    calls.extend(attempt.handle_kept(keys, &found));
                }
            }
        }
    }

    /// Deletes the keys of handlers that won't run again, and of the others those whose calls have changed nothing.
    pub async fn release_keys(&self, ended: Vec<DerivedKeys>) {
        {
            let mut waiting = self.shared.released_keys.0.lock();
            let has_sender = !waiting.is_empty();
            for DerivedKeys { keys, is_final } in ended {
                for (partition, key) in keys {
                    waiting.entry((partition, is_final)).or_default().push(key);
                }
            }
            if has_sender {
                return;
            }
        }

        tokio::time::sleep(COLLECT_FOR).await;
        let waiting = std::mem::take(&mut *self.shared.released_keys.0.lock());
        let mut requests = Vec::new();
        for ((partition, is_final), keys) in waiting {
            for keys in keys.chunks(RELEASED_AT_ONCE) {
                let order = KeyOrder::Release { keys: keys.to_vec(), only_unchanged: !is_final };
                requests.push(self.call_partition(
                    partition,
                    KEYS,
                    codec::encode(&order),
                    CallOptions::default(),
                ));
            }
        }
        task::join_all(requests).await;
    }
}
