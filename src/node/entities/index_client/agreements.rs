//! Finds out whether the rows of other nodes mean what this node's program means.
//!
//! A fingerprint misses a changed helper or a reordered enum, and each primary's rows agree with its own program. So a caller
//! compares a sample of each boot's rows with its own function, before it returns the first answer of that boot.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tumen_actors::partitions::router::CallOptions;
use tumen_actors::task;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::encoding::Encoding;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::indexes::address_of;
use tumen_core::entities::indexes::requests::{FIND, Find, Findings, RowRange, Wanted};
use tumen_core::entities::requests::{GET, Page, SCAN, Scan};
use tumen_core::ids::NodeBoot;
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::{NodeName, PartitionId, SortedMap};
use tumen_entities::{EntityKinds, Index, IndexRow, IndexSource, RoundError};

use crate::index_values::rows::split_value;
use crate::message::{decode, encode};
use crate::node::workers::partition_client::PartitionClient;

/// Number of rows in the sample of one partition.
const SAMPLE_SIZE: usize = 24;
/// Number of partitions that are sampled first. Each further round has twice as many.
const FIRST_PARTITIONS: usize = 4;
/// Number of rows and entities after which a boot is trusted for good.
const ENOUGH: usize = 48;
/// A smaller sample is repeated after this time for each of its rows and entities.
const TRUSTED_FOR_EACH: Duration = Duration::from_millis(250);
/// Time after which a boot that differs is sampled again. It may have rebuilt the index.
const DISTRUSTED_FOR: Duration = Duration::from_secs(1);
/// Maximum duration of a sample. It continues after its lookup has timed out, because it takes about 25 round trips.
const SAMPLE_WITHIN: Duration = Duration::from_secs(30);
/// Time for which health reports a lookup that was rejected here.
const REPORTED_FOR: Duration = Duration::from_secs(10);

/// The samples that one node has taken of the others.
pub(crate) struct Agreements {
    pub(crate) partitions: PartitionClient,
    own_name: NodeName,
    pub(crate) all: Vec<Agreement>,
}

pub(crate) struct Agreement {
    pub(crate) index: Index,
    verdicts: Mutex<SortedMap<NodeBoot, Verdict>>,
    /// Locked during samples, so that concurrent lookups share them.
    turn: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Clone)]
struct Verdict {
    /// The key of an entity for which the boot has other values.
    wrong: Option<String>,
    /// It applies to responses that have arrived before this time, or with `None` to all.
    until: Option<Instant>,
}

/// An index in a partition of another node.
struct Remote<'a> {
    partitions: &'a PartitionClient,
    index: &'a Index,
    address: u64,
    partition: PartitionId,
    deadline: Instant,
}

impl Agreements {
    pub(super) fn new(partitions: PartitionClient, own_name: NodeName, kinds: &EntityKinds) -> Self {
        let agreement = |index| Agreement { index, verdicts: Mutex::default(), turn: Arc::default() };
        Self { partitions, own_name, all: Index::all(kinds).map(agreement).collect() }
    }

    /// Returns the reason if a primary of this snapshot has other values than this program. A node that doesn't register the
    /// index can't tell.
    pub(crate) async fn difference(
        self: &Arc<Self>,
        fingerprint: u64,
        snapshot: &Arc<Snapshot>,
        deadline: Instant,
    ) -> Result<Option<String>, RoundError> {
        let Some(agreement) = self.find(fingerprint) else { return Ok(None) };
        let answered_at = Instant::now();
        let boots = self.other_primaries(snapshot);

        let known: Option<Vec<_>> =
            boots.iter().map(|boot| agreement.verdict(boot, answered_at).map(Ok)).collect();
        let verdicts = match known {
            Some(verdicts) => verdicts,
            None => {
                let waiting = async {
                    let turn = Arc::clone(&agreement.turn).lock_owned().await;
                    let agreements = Arc::clone(self);
                    let snapshot = Arc::clone(snapshot);
                    let judging = task::spawn(async move {
                        let _turn = turn;
                        agreements.judge_all(fingerprint, &snapshot, answered_at).await
                    });
                    judging.await.ok()
                };
                let verdicts = tokio::time::timeout_at(deadline, waiting).await;
                verdicts.ok().flatten().ok_or(CallError::NotReady)?
            }
        };

        let mut result = Ok(None);
        for (boot, verdict) in boots.iter().zip(verdicts) {
            match verdict {
                Ok(Verdict { wrong: Some(key), .. }) => {
                    *agreement.index.kind.counters.disputed_until.lock() = Some(answered_at + REPORTED_FOR);
                    return Ok(Some(other_values(&boot.node, &self.own_name, &key)));
                }
                Ok(_) => {}
                Err(err) => result = Err(err),
            }
        }
        result
    }

    pub(crate) fn find(&self, fingerprint: u64) -> Option<&Agreement> {
        self.all.iter().find(|agreement| agreement.index.info().fingerprint == fingerprint)
    }

    fn other_primaries<'a>(&self, snapshot: &'a Snapshot) -> Vec<&'a NodeBoot> {
        let mut boots = primaries(snapshot);
        boots.retain(|boot| boot.node != self.own_name);
        boots
    }

    /// Returns the verdicts in the order of [`Self::other_primaries`].
    async fn judge_all(
        &self,
        fingerprint: u64,
        snapshot: &Snapshot,
        answered_at: Instant,
    ) -> Vec<Result<Verdict, RoundError>> {
        let Some(agreement) = self.find(fingerprint) else { return Vec::new() };
        agreement.verdicts.lock().retain(|boot, _| snapshot.names(boot));

        let deadline = Instant::now() + SAMPLE_WITHIN;
        let mut judging = Vec::new();
        for boot in self.other_primaries(snapshot) {
            judging.push(async move {
                match agreement.verdict(boot, answered_at) {
                    Some(verdict) => Ok(verdict),
                    None => self.judge(agreement, snapshot, boot, deadline).await,
                }
            });
        }
        task::join_all(judging).await
    }

    /// Takes a sample of the partitions that a boot leads.
    async fn judge(
        &self,
        agreement: &Agreement,
        snapshot: &Snapshot,
        boot: &NodeBoot,
        deadline: Instant,
    ) -> Result<Verdict, RoundError> {
        let index = &agreement.index;
        let address = address_of(index.info().fingerprint);
        let remote = |partition| Remote { partitions: &self.partitions, index, address, partition, deadline };
        let all = (0..snapshot.users().spec.partitions).map(PartitionId::user);
        let led: Vec<_> = all.filter(|partition| leads(snapshot, boot, *partition)).map(remote).collect();

        let begun = Instant::now();
        let mut sampled = 0;
        let mut count = 0;
        let mut wrong = None;
        while sampled < led.len() && count < ENOUGH && wrong.is_none() {
            let round = &led[sampled..led.len().min(2 * sampled + FIRST_PARTITIONS)];
            let samples: Vec<_> = round.iter().map(|source| index.sample(source, SAMPLE_SIZE)).collect();
            for compared in try_join_all(samples).await? {
                count += compared.count;
                wrong = wrong.or(compared.wrong);
            }
            sampled += round.len();
        }

        // The calls follow a partition that moves, so another boot may have answered them.
        let present = self.partitions.snapshot().ok_or(CallError::NotReady)?;
        if !led[..sampled].iter().all(|source| leads(&present, boot, source.partition)) {
            return Err(CallError::NotReady.into());
        }

        let until = match wrong {
            Some(_) => Some(Instant::now() + DISTRUSTED_FOR),
            None => (count < ENOUGH).then(|| begun + TRUSTED_FOR_EACH * count as u32),
        };
        let verdict = Verdict { wrong, until };
        agreement.verdicts.lock().insert(boot.clone(), verdict.clone());
        Ok(verdict)
    }
}

impl Agreement {
    fn verdict(&self, boot: &NodeBoot, answered_at: Instant) -> Option<Verdict> {
        self.verdicts.lock().get(boot).filter(|it| it.until.is_none_or(|until| answered_at < until)).cloned()
    }
}

impl Remote<'_> {
    async fn call(&self, message: MessageId, body: Bytes) -> Reply {
        let options =
            CallOptions { within: self.deadline - Instant::now(), ..self.partitions.call_options() };
        self.partitions.runtime().router().call_partition(self.partition, message, body, options).await
    }

    async fn request<R: DeserializeOwned>(
        &self,
        message: MessageId,
        request: &(impl Serialize + Sync),
    ) -> Result<R, CallError> {
        let body = encode(request, Encoding::Positional).map_err(|err| runtime_rejection(err.to_string()))?;
        decode(&self.call(message, body).await?, Encoding::Positional)
            .map_err(|err| runtime_rejection(err.to_string()))
    }
}

impl IndexSource for Remote<'_> {
    fn seek(
        &self,
        range: RowRange,
        is_descending: bool,
    ) -> BoxFuture<'_, Result<Option<IndexRow>, CallError>> {
        Box::pin(async move {
            let find = Find { index: self.address, range, wanted: Wanted::Rows { limit: 1, is_descending } };
            let findings: Findings = self.request(FIND, &find).await?;
            if let Some(reason) = findings.rejection() {
                return Err(runtime_rejection(reason));
            }
            let row = findings.rows.first().and_then(|row| split_value(self.index.info().parts, row));
            Ok(row.map(|(value, key)| IndexRow { value: value.into(), key: key.into() }))
        })
    }

    fn has_row(&self, row: &IndexRow) -> BoxFuture<'_, Result<bool, CallError>> {
        let start = row.to_bytes();
        let found = self.seek(RowRange { end: [&start[..], &[0]].concat(), start }, false);
        Box::pin(async move { Ok(found.await?.is_some()) })
    }

    fn entity(&self, id: String) -> BoxFuture<'_, Result<Option<EntityRecord>, CallError>> {
        Box::pin(async move { Ok(EntityRecord::decode(&self.call(GET, id.into()).await?)) })
    }

    fn entities(&self, after: String, count: usize) -> BoxFuture<'_, Result<Vec<EntityRecord>, CallError>> {
        Box::pin(async move {
            let prefix = format!("{}/", self.index.kind.name);
            let scan = Scan { prefix, after, len_max: 512 * count as u32, with_records: true };
            let page: Page = self.request(SCAN, &scan).await?;
            Ok(page.items.iter().take(count).filter_map(|bytes| EntityRecord::decode(bytes)).collect())
        })
    }
}

/// Returns the boots that lead partitions.
pub(super) fn primaries(snapshot: &Snapshot) -> Vec<&NodeBoot> {
    let mut boots = Vec::new();
    for member in snapshot.users().assignments.iter().filter_map(|it| snapshot.primary(it)) {
        if !boots.contains(&&member.info.id) {
            boots.push(&member.info.id);
        }
    }
    boots
}

fn leads(snapshot: &Snapshot, boot: &NodeBoot, partition: PartitionId) -> bool {
    snapshot.primary_of(partition).is_some_and(|(primary, _)| primary == boot)
}

fn other_values(primary: &NodeName, own: &NodeName, key: &str) -> String {
    format!(
        "{primary} has other values for the entity {key:?} than the program of {own}; finish the deploy, or roll it back; if there is \
         none, the function is not pure; to change an index without refusals, add the new one beside it: see \"Change an index\" in the guide"
    )
}
