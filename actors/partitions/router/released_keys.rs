//! Tells partitions which [lasting keys](tumen_core::partitions::session::nested) are no longer needed. A key whose release is lost
//! expires later, so nothing here is retried.

use std::time::Duration;

use parking_lot::Mutex;
use tumen_core::SortedMap;
use tumen_core::backup::{KEYS, KeyOrder};
use tumen_core::ids::PartitionId;

use super::{CallOptions, Router};
use crate::call_chain::nested::DerivedKeys;
use crate::{codec, task};

/// Time in which a node collects keys, so that a partition logs one entry for many.
const COLLECT_FOR: Duration = Duration::from_millis(200);
/// Number of keys in one request.
const RELEASED_AT_ONCE: usize = 4096;

/// The keys that wait for their release, by partition and by whether their handlers have ended for good.
#[derive(Default)]
pub(super) struct ReleasedKeys(Mutex<SortedMap<(PartitionId, bool), Vec<u128>>>);

impl Router {
    /// Deletes the keys of handlers that won't run again, and of the others those whose calls have changed nothing.
    pub async fn release_keys(&self, ended: Vec<DerivedKeys>) {
        {
            let mut waiting = self.shared.released_keys.0.lock();
            let has_sender = !waiting.is_empty();
            for DerivedKeys { keys, is_final } in ended {
                for (partition, key) in keys {
                    waiting.entry((partition, is_final)).or_default().push(key.0);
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
