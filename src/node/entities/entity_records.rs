//! Reads and deletes stored entities at the primaries, without knowing their types.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
#[cfg(feature = "http")]
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use serde::de::DeserializeOwned;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::cluster::deploys::programs::PartitionKind;
use tumen_core::encoding::{self, Encoding};
use tumen_core::entities::handlers::condition::Condition;
use tumen_core::entities::requests::{CALL, COUNT, Envelope, GET, Page, RESTORE, REWRITE, SCAN, Scan};
use tumen_core::entities::{EntityRecord, KEY_LEN_MAX, WORKER_KIND, split_id};
use tumen_core::partitions::request::MessageId;
use tumen_core::partitions::routing::RouteError;
use tumen_core::{Kind, PartitionId};
use tumen_entities::EntityKinds;
#[cfg(feature = "http")]
use tumen_entities::ReadStateError;

use crate::collections::entity_copy::EntityCopy;
use crate::error::{Error, Result};
use crate::message::{decode, encode};
use crate::node::backup::entity_export::{EntityCopies, read_record};
use crate::node::membership::unavailability::Explained;
use crate::node::workers::partition_client::PartitionClient;
use crate::stored_state::rewriting::{RewritePage, Unknown};

/// Number of partitions to which requests are sent concurrently.
const CONCURRENCY: usize = 64;
/// Approximate length of a page of records, in bytes.
const PAGE_LEN: usize = 256 << 10;
/// Number of entities that one log entry deletes.
const DELETED_AT_ONCE: usize = 256;
/// Number of failed entities at which a rewrite stops.
const FAILURES_MAX: usize = 1000;

/// The part of a node that knows its kinds of entities, and reads their records. Cheap to clone.
#[derive(Clone)]
pub(crate) struct EntityClient {
    partitions: PartitionClient,
    copies: EntityCopies,
    kinds: EntityKinds,
}

impl EntityClient {
    pub(crate) const fn new(partitions: PartitionClient, copies: EntityCopies, kinds: EntityKinds) -> Self {
        Self { partitions, copies, kinds }
    }

    pub(crate) fn entity_kinds(&self) -> &EntityKinds {
        &self.kinds
    }

    /// Checks a key, and that this node or its cluster has the kind. Before the first snapshot, the primary checks the kind.
    pub(crate) fn check_entity(&self, kind: &str, key: &str) -> Result<()> {
        let is_own = self.entity_kinds().all.iter().any(|own| own.name == kind);
        if !is_own
            && self.partitions.snapshot().is_some_and(|snapshot| !snapshot.runs(PartitionKind::Entity(kind)))
        {
            self.entity_kinds().get(kind)?;
        }
        if (1..=KEY_LEN_MAX).contains(&key.len()) { Ok(()) } else { Err(Error::EntityKey { len: key.len() }) }
    }

    /// Reads an entity whose collections have at most `len_max` bytes.
    pub(crate) fn entity_copy<'a>(
        &'a self,
        kind: &'a str,
        key: &'a str,
        len_max: usize,
    ) -> BoxFuture<'a, Result<Option<EntityCopy>>> {
        Box::pin(async move {
            self.check_entity(kind, key)?;
            let Some(record) = self.stored_entity(kind, key).await? else { return Ok(None) };
            self.copies.copy_entity(record, len_max).await
        })
    }

    /// See [`EntityCopies::copy_entity`].
    #[cfg(feature = "http")]
    pub(crate) async fn with_items(
        &self,
        record: EntityRecord,
        len_max: usize,
    ) -> Result<Option<EntityCopy>> {
        self.copies.copy_entity(record, len_max).await
    }

    /// Reads an entity of any kind, also of one that is no longer registered.
    pub(crate) async fn stored_entity(&self, kind: &str, key: &str) -> Result<Option<EntityRecord>> {
        let id = format!("{kind}/{key}");
        if self.entity_kinds().all.is_empty() || split_id(&id) != Some((kind, key)) {
            return Ok(None);
        }
        let bytes = self
            .partitions
            .call_encoded(key.as_bytes(), GET, id.into(), self.partitions.call_options())
            .await?;
        (!bytes.is_empty()).then(|| read_record(&bytes)).transpose()
    }

    /// Returns the reason if this program can't read an entity.
    #[cfg(feature = "http")]
    pub(crate) fn check_readable(&self, record: &EntityRecord) -> Result<(), ReadStateError> {
        let kind =
            self.entity_kinds().get(record.kind_and_key().0).map_err(|_| ReadStateError::UnknownKind)?;
        catch_unwind(AssertUnwindSafe(|| kind.code.check(record))).unwrap_or(Err(ReadStateError::Panicked))
    }

    /// Deletes an entity without a handler. The caller has checked the key.
    pub(crate) async fn delete_entity(&self, kind: &str, key: &str) -> Result<()> {
        let deletion = Bytes::copy_from_slice(EntityRecord::deletion(&format!("{kind}/{key}")).as_bytes());
        let body = encode(&vec![deletion], Encoding::Positional).map_err(Error::runtime_rejection)?;
        self.partitions
            .call_encoded(key.as_bytes(), RESTORE, body, self.partitions.call_options())
            .await
            .map(drop)
    }

    /// Deletes all entities of a kind that no member declares. It stops if a member declares the kind meanwhile.
    pub(crate) async fn delete_undeclared(&self, kind: &str) -> Result<()> {
        let worker = Kind::new(WORKER_KIND).map_err(Error::runtime_rejection)?;
        let count = self.partitions.snapshot().map_or(0, |snapshot| snapshot.users().spec.partitions);
        let scan = Scan {
            prefix: format!("{kind}/"),
            after: String::new(),
            len_max: PAGE_LEN as u32,
            with_records: false,
        };
        let deletion = |id: &Bytes| Bytes::from_owner(EntityRecord::deletion(&String::from_utf8_lossy(id)));

        let delete_all = async {
            for partition in (0..count).map(PartitionId::user) {
                let mut chunks = self.scan_entities(partition, scan.clone()).try_chunks(DELETED_AT_ONCE);
                while let Some(ids) = chunks.try_next().await.map_err(|err| err.1)? {
                    if self.partitions.snapshot().is_none_or(|it| it.runs(PartitionKind::Entity(kind))) {
                        return Err(Error::runtime_rejection("a member declares the kind again"));
                    }
                    let deletions: Vec<Bytes> = ids.iter().map(deletion).collect();
                    let body = encode(&deletions, Encoding::Positional).map_err(Error::runtime_rejection)?;
                    self.partitions.write_durably(&worker, partition, RESTORE, body).await?;
                }
            }
            Ok(())
        };
        delete_all.await.map_err(|reason: Error| {
            Error::failed(format!(
                "some entities of {kind} may be deleted, but not all ({reason}); repeat the deletion"
            ))
        })
    }

    /// Writes all entities of a kind again, and returns their number. An entity that fails doesn't stop the others.
    pub(crate) async fn rewrite_all(&self, kind: &str, unknown: Unknown) -> Result<u64> {
        let prefix = format!("{kind}/");
        let scan = Scan { prefix, after: String::new(), len_max: PAGE_LEN as u32, with_records: false };
        let scans: Vec<_> = self
            .entity_partitions(kind)?
            .into_iter()
            .map(|id| self.scan_entities(id, scan.clone()))
            .collect();
        let rewrites = stream::iter(scans).flatten().map(|id| self.rewrite_one(id, unknown));
        let mut rewrites = rewrites.buffer_unordered(CONCURRENCY).boxed();

        let mut count = 0;
        let mut failures = Vec::new();
        while failures.len() < FAILURES_MAX
            && let Some(rewritten) = rewrites.next().await
        {
            match rewritten {
                Ok(()) => count += 1,
                Err(reason) => failures.push(reason),
            }
        }
        match failures.first() {
            None => Ok(count),
            Some(first) => Err(Error::failed(format!(
                "{count} entities of {kind} were rewritten, but at least {} were not; repeat the rewrite once this is \
                 fixed: {first}",
                failures.len()
            ))),
        }
    }

    fn rewrite_one(&self, id: Result<Bytes>, unknown: Unknown) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let id = id.map_err(|err| err.to_string())?;
            let id = String::from_utf8_lossy(&id);
            let (kind, key) = split_id(&id).ok_or_else(|| format!("{id:?} is no id"))?;
            match self.rewrite_pages(kind, key, unknown).await {
                Ok(()) | Err(Error::NoSuchEntity) => Ok(()),
                Err(reason) => Err(format!("{id:?}: {reason}")),
            }
        })
    }

    async fn rewrite_pages(&self, kind: &str, key: &str, unknown: Unknown) -> Result<()> {
        let mut request = RewritePage { unknown, after: None };
        loop {
            let mut body = Vec::new();
            Envelope::begin(kind, key, REWRITE, &mut body);
            Condition::IfExists.write(&mut body);
            encoding::encode_into(&request, &mut body).map_err(Error::runtime_rejection)?;

            let options = CallOptions { idempotent: true, ..self.partitions.call_options() };
            let reply = self.partitions.call_encoded(key.as_bytes(), CALL, body.into(), options).await?;
            request.after = encoding::decode(&reply).map_err(Error::failed)?;
            if request.after.is_none() {
                return Ok(());
            }
        }
    }

    pub(crate) fn count_entities<'a>(&'a self, kind: &'a str, prefix: &'a str) -> BoxFuture<'a, Result<u64>> {
        Box::pin(async move {
            let prefix = Bytes::from(format!("{kind}/{prefix}"));
            let mut total = 0;
            for chunk in self.entity_partitions(kind)?.chunks(CONCURRENCY) {
                let counts = chunk
                    .iter()
                    .map(|partition| self.read_entities::<u64>(*partition, COUNT, prefix.clone()));
                total += try_join_all(counts).await?.iter().sum::<u64>();
            }
            Ok(total)
        })
    }

    /// Merges the sorted keys of all partitions. Each is asked for its share first, and for more when that is used up.
    pub(crate) fn entity_keys<'a>(
        &'a self,
        kind: &'a str,
        prefix: &'a str,
        after: &'a str,
        limit: usize,
    ) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(async move {
            let partitions = self.entity_partitions(kind)?;
            let len_max = (limit / partitions.len()).saturating_mul(64).clamp(512, PAGE_LEN) as u32;
            let prefix = format!("{kind}/{prefix}");
            let after = format!("{kind}/{after}");
            let scan = Scan { prefix, after, len_max, with_records: false };
            let mut scans: Vec<_> =
                partitions.iter().map(|partition| self.scan_entities(*partition, scan.clone())).collect();

            let mut first_ids = Vec::new();
            for chunk in scans.chunks_mut(CONCURRENCY) {
                first_ids.extend(try_join_all(chunk.iter_mut().map(TryStreamExt::try_next)).await?);
            }

            let mut next_ids: BinaryHeap<_> =
                (0..).zip(first_ids).filter_map(|(at, id)| Some(Reverse((id?, at)))).collect();
            let mut keys = Vec::new();
            while keys.len() < limit
                && let Some(Reverse((id, at))) = next_ids.pop()
            {
                keys.push(String::from_utf8_lossy(id.get(kind.len() + 1..).unwrap_or_default()).into_owned());
                next_ids.extend(scans[at].try_next().await?.map(|id| Reverse((id, at))));
            }
            Ok(keys)
        })
    }

    pub(crate) fn entity_records(&self, kind: &str, prefix: &str) -> BoxStream<'static, Result<EntityCopy>> {
        let client = self.clone();
        let reader = self.clone();
        let prefix = format!("{kind}/{prefix}");
        let scan = Scan { prefix, after: String::new(), len_max: PAGE_LEN as u32, with_records: true };
        match self.entity_partitions(kind) {
            Ok(partitions) => stream::iter(partitions)
                .flat_map(move |partition| client.scan_entities(partition, scan.clone()))
                .try_filter_map(move |bytes| {
                    let client = reader.clone();
                    async move { client.copies.copy_entity(read_record(&bytes)?, usize::MAX).await }
                })
                .boxed(),
            Err(err) => stream::iter([Err(err)]).boxed(),
        }
    }

    /// The items of all pages of one partition.
    fn scan_entities(&self, partition: PartitionId, scan: Scan) -> BoxStream<'static, Result<Bytes>> {
        let pages = stream::try_unfold(Some((self.clone(), scan)), move |next| async move {
            let Some((client, mut scan)) = next else { return Ok::<_, Error>(None) };
            let request = encode(&scan, Encoding::Positional).map_err(Error::runtime_rejection)?;
            let Page { items, more } = client.read_entities(partition, SCAN, request).await?;
            scan.after = match items.last() {
                Some(last) if scan.with_records => read_record(last)?.id().to_owned(),
                Some(last) => String::from_utf8_lossy(last).into_owned(),
                None => return Ok(None),
            };
            Ok(Some((stream::iter(items).map(Ok), more.then_some((client, scan)))))
        });
        pages.try_flatten().boxed()
    }

    /// The users' partitions, if this node has entities.
    pub(crate) fn partitions_with_entities(&self) -> Result<Vec<PartitionId>> {
        let count = self
            .partitions
            .snapshot()
            .ok_or(RouteError::NoPlan)
            .explained(self.partitions.runtime())?
            .users()
            .spec
            .partitions;
        if self.entity_kinds().all.is_empty() {
            return Ok(Vec::new());
        }
        Ok((0..count).map(PartitionId::user).collect())
    }

    fn entity_partitions(&self, kind: &str) -> Result<Vec<PartitionId>> {
        self.entity_kinds().get(kind)?;
        self.partitions_with_entities()
    }

    async fn read_entities<R: DeserializeOwned>(
        &self,
        partition: PartitionId,
        request: MessageId,
        body: Bytes,
    ) -> Result<R> {
        self.partitions.check_served(|| Ok(partition))?;
        let reply = self
            .partitions
            .runtime()
            .router()
            .call_partition(partition, request, body, self.partitions.call_options())
            .await?;
        decode(&reply, Encoding::Positional).map_err(|err| {
            Error::runtime_rejection(format!("the reply of {partition} cannot be read: {err}"))
        })
    }
}
