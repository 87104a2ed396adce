//! Workers whose state survives failures. Each replica of the partition stores the state, which is modified only through
//! changes.
//!
//! ```text
//!  primary   handle ─ cx.commit(change) ─▶ apply ─▶ log ─▶ the other replicas ─▶ apply
//!                                           └ the reply is sent when the mode's guarantee holds
//! ```

use std::future::Future;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_actors::calls::{ChangeBuffer, MachineError};
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::encoding::{self, Encoding};
use tumen_core::partitions::entry::Changes;
use tumen_core::table::Row;

use super::any_state::{AnyState, CHECKED_IN_TESTS_LEN_MAX, check_snapshot};
use super::context::Context;
use super::handle::Worker;
use crate::error::{Error, Result};
use crate::message::{Message, encode, store};
use crate::stored_state::{self, StoredState};
use crate::tasks::{Answers, AsWorker};

/// A worker whose state is kept on all replicas of its partition.
///
/// The primary runs the handlers ([`Handle`](super::Handle)). They modify the state only through changes.
/// [`Context::commit`] applies a change here and on every other replica. A replica that takes over has applied all
/// acknowledged changes.
///
/// ```
/// # use tumen::prelude::*;
/// #[derive(Default, Serialize, Deserialize)]
/// struct Counter(u32);
///
/// impl Worker for Counter {
///     const KIND: &'static str = "counter";
/// }
///
/// impl Replicated for Counter {
///     type Change = u32;
///
///     fn apply(&mut self, to: u32) {
///         self.0 = to;
///     }
/// }
///
/// # #[derive(Serialize, Deserialize)]
/// # struct Add { n: u32 }
/// # impl Message for Add { type Reply = u32; }
/// impl Handle<Add> for Counter {
///     async fn handle(&mut self, add: Add, cx: &mut Context<Self>) -> Result<u32> {
///         let to = self.0.checked_add(add.n).ok_or_else(|| Error::rejected("the counter is full"))?;
///         cx.commit(self, to)?;
///         Ok(self.0)
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a replicated worker",
    label = "its state is not replicated",
    note = "write `impl Replicated for {Self}` with its `Change` and `apply`"
)]
pub trait Replicated: Worker + Default + Serialize + DeserializeOwned + Sync {
    /// Type of the changes. They are encoded like messages.
    type Change: Serialize + DeserializeOwned + Send + 'static;

    /// Durability mode of this kind, if it differs from the mode of the cluster. All nodes must declare the same mode. A
    /// node that declares a different one cannot join.
    ///
    /// All kinds in a partition share one log, which has the strictest mode of all of them. If only this kind is
    /// [`Mode::Async`](crate::Mode), its replies do not wait for other replicas, but it gains nothing else. If this kind is
    /// stricter than the others, they also wait for the disk whenever it does.
    const MODE: Option<Mode> = None;

    /// Applies a change to the state. Every replica applies the same changes in the same order, so the result must be
    /// deterministic. The method must not use a clock, random numbers, the iteration order of a `HashMap`, or any external
    /// data. If replicas differ anyway, they take the primary's state, and health reports `replicas_differed`.
    ///
    /// If it panics on the primary, the change is not logged, and the worker restarts from the log. A replica on which it
    /// panics counts as unreadable until its node restarts.
    ///
    /// tumen compares the replicas that run the same executable, after a deploy and every few seconds while the worker is
    /// in use. Once every node of a deploy has passed `/ready?replicas=all`, no failover changes a value. A node hashes at
    /// most 2 MiB per second for this, and a state above 16 MiB only while its worker is idle, or for
    /// `tumen partitions --verify`. A `TestCluster` immediately fails a handler that changes a state below 16 KiB without
    /// `commit`.
    fn apply(&mut self, change: Self::Change);

    /// Returns whether a change may make the state larger. Default: `true`.
    ///
    /// While the partition needs a replica on a node that is out of disk or memory, [`Context::commit`] rejects such a
    /// change with [`Error::NodeFull`], unless the handler has already committed another change. Return `false` for
    /// changes that delete data, so that callers can free up space.
    fn needs_room(change: &Self::Change) -> bool {
        let _ = change;
        true
    }

    /// Version of the state's type. Default: 0.
    ///
    /// Fields and variants are identified by their names. For most changes, serde's attributes are enough:
    /// `#[serde(default)]` for a new field, and `#[serde(alias = "..")]` for a renamed one. For other
    /// changes, increase this number and convert old states in [`Self::migrate`].
    const STATE_VERSION: u32 = 0;

    /// Whether tumen checks that changes and states read back as they were written. [`Context::commit`] then rejects such
    /// a change. A state is checked at each state snapshot. If it fails, tumen keeps the last readable state with all
    /// changes since, and health reports the field. Default: `true`. Turn the check off only to save the time that it takes.
    const CHECKS_READ_BACK: bool = true;

    /// `true` if values of this kind are always encoded without field names, regardless of the members' versions.
    #[doc(hidden)]
    const IS_BUILT_IN: bool = false;

    /// The state, if it consists of rows in the replica's table. Only the built-in key-value store has such a state.
    #[doc(hidden)]
    fn table_values(&mut self) -> Option<&mut super::kv::values::Values> {
        None
    }

    /// Encodes the state for a new replica. Default: the serde encoding.
    ///
    /// If you replace the default, encode equal states in the same way, because replicas compare the hashes of these bytes.
    /// Otherwise tumen repairs your replicas only after a deploy. With the default, the order of a `HashMap` or `HashSet`
    /// doesn't count.
    ///
    /// # Errors
    /// The state cannot be encoded. Existing replicas continue, but no new one can be created.
    fn snapshot(&self) -> Result<Bytes> {
        stored_state::snapshot(self)
    }

    /// Decodes a state that [`Self::snapshot`] has encoded.
    ///
    /// # Errors
    /// The state cannot be decoded. The replica is not created.
    fn restore(snapshot: &[u8]) -> Result<Self> {
        stored_state::restore(snapshot)
    }

    /// Converts a state with a lower [`Self::STATE_VERSION`], which an earlier version of the application has stored. Every
    /// replica calls the method, so the result must be deterministic, as for [`Self::apply`].
    ///
    /// ```
    /// # use std::collections::BTreeMap;
    /// # use tumen::prelude::*;
    /// use tumen::worker::StoredState;
    ///
    /// /// Items by user. In version 0 there was one for each user.
    /// #[derive(Default, Serialize, Deserialize)]
    /// struct Carts(BTreeMap<String, Vec<String>>);
    ///
    /// # impl Worker for Carts { const KIND: &'static str = "carts"; }
    /// impl Replicated for Carts {
    ///     const STATE_VERSION: u32 = 1;
    /// #   type Change = (String, String);
    /// #   fn apply(&mut self, (user, item): Self::Change) { self.0.entry(user).or_default().push(item); }
    ///
    ///     fn migrate(version: u32, state: StoredState<'_>) -> Result<Self> {
    ///         match version {
    ///             0 => {
    ///                 let old: BTreeMap<String, String> = state.read()?;
    ///                 Ok(Self(old.into_iter().map(|(user, item)| (user, vec![item])).collect()))
    ///             }
    ///             _ => Err(Error::rejected("there was no such version")),
    ///         }
    ///     }
    /// }
    /// ```
    ///
    /// # Errors
    /// The state cannot be converted. The replica keeps the stored bytes, and another node serves the partition if one can.
    fn migrate(version: u32, state: StoredState<'_>) -> Result<Self> {
        let _ = state;
        let now = Self::STATE_VERSION;
        Err(Error::runtime_rejection(format!(
            "the state has STATE_VERSION {version}, this program {now}; implement Replicated::migrate"
        )))
    }

    /// Copies the worker. The primary applies changes to the copy before they are committed. Default: [`Self::snapshot`]
    /// followed by [`Self::restore`], which is slow for a large state. Types that implement `Clone` should return a clone.
    ///
    /// # Errors
    /// The state cannot be encoded or decoded. tumen then computes the copy from the last state snapshot and the log.
    fn fork(&self) -> Result<Self> {
        let snapshot = self.snapshot()?;
        if Self::CHECKS_READ_BACK && stored_state::has_default_format() {
            check_snapshot(self, &snapshot).map_err(|err| Error::rejected(err.to_string()))?;
        }
        Self::restore(&snapshot)
    }

    /// Called when the worker has become the primary and is about to handle messages. Changes that it commits are logged.
    ///
    /// # Errors
    /// The worker cannot serve yet. tumen retries the call with increasing backoff.
    fn on_promote(&mut self, cx: &mut Context<Self>) -> impl Future<Output = Result<()>> + Send {
        let _ = cx;
        async { Ok(()) }
    }

    /// Called when the partition moves to another node as planned, or when this node stops gracefully. The worker
    /// receives no further messages. Changes that it commits here are handed over with the partition.
    ///
    /// The partition is unavailable while this method runs, so the method is cancelled after the stop timeout in
    /// [`Worker::SUPERVISION`]. Changes that it has committed by then are still handed over. The method is not called
    /// if the node dies, or if the partition is reassigned after the node's lease has expired.
    #[doc(alias = "partition migration")]
    fn on_handover(&mut self, cx: &mut Context<Self>) -> impl Future<Output = ()> + Send {
        let _ = cx;
        async {}
    }

    /// Called when the worker gracefully steps down as the primary. Its state on this node is then dropped.
    /// [`Worker::on_stop`] is called afterwards.
    fn on_demote(&mut self, cx: &mut Context<Self>) -> impl Future<Output = ()> + Send {
        let _ = cx;
        async {}
    }
}

/// A read-only message. The primary serves it. Any other replica can serve it too, if the caller accepts
/// slightly stale data.
#[diagnostic::on_unimplemented(
    message = "the worker `{Self}` has no query for this message",
    label = "no query",
    note = "write `impl Query<{M}> for {Self}`"
)]
pub trait Query<M: Message>: Replicated {
    /// Replies to the message or rejects it.
    ///
    /// # Errors
    /// [`Error::rejected`](crate::Error::rejected) contains the reason.
    fn query(&self, message: M) -> Result<M::Reply>;
}

/// # Replicated state
impl<W: Replicated> Context<W> {
    /// Applies a change to the worker's state, and then to every other replica in the same order. The current reply and
    /// all later replies are sent only once the change is as durable as the mode guarantees.
    ///
    /// ```
    /// # use tumen::prelude::*;
    /// # #[derive(Default, Serialize, Deserialize)] struct Hits(u64);
    /// #[tumen::worker("hits", replicated)]
    /// impl Hits {
    ///     fn add(&mut self, cx: &mut Context<Self>, n: u64) -> Result<u64> {
    ///         cx.commit(self, n)?;
    ///         Ok(self.0)
    ///     }
    ///
    ///     fn apply(&mut self, n: u64) { self.0 += n }
    /// }
    /// ```
    ///
    /// # Errors
    /// The change can't be encoded or decoded again, it would overwrite data from another version that this
    /// version doesn't know, or the message has made too many changes. This change was not applied, but
    /// earlier changes were. For [`Error::NodeFull`], see [`Replicated::needs_room`].
    pub fn commit(&mut self, worker: &mut W, change: W::Change) -> Result<()> {
        if !self.has_committed && W::needs_room(&change) {
            self.check_capacity()?;
        }
        self.outside_changes.assert_none(worker);
        let changes = self.changes.as_mut().ok_or_else(not_replicated)?;
        let encoding = encoding_of::<W>();
        let rejected =
            |reason: &dyn std::fmt::Display| Error::runtime_rejection(format!("a change {reason}"));
        let is_checked = W::CHECKS_READ_BACK && !W::IS_BUILT_IN;
        let encoded = if is_checked { store(&change) } else { encode(&change, encoding) };
        let bytes = encoded.map_err(|reason| rejected(&reason))?;
        if !self.unknown.is_empty() {
            let typed = encoding::encode_with_types(&change).map_err(|reason| rejected(&reason))?;
            let checked = self.unknown.check_change(worker, &typed, &self.replay_memory);
            checked.map_err(|reason| rejected(&format!("is rejected: {reason}")))?;
        }
        let len = bytes.len();
        let committed = changes.commit_in(encoding, bytes, || {
            worker.apply(change);
            self.outside_changes.handle_applied(worker);
            if is_checked && self.checks_each_change {
                self.checks_each_change = check_in_test(worker);
            }
            self.unknown.handle_committed(len);
        });
        self.has_committed |= committed.is_ok();
        committed.map_err(|reason| Error::runtime_rejection(reason.to_string()))
    }

    /// Rejects the current message if a replica of the partition is on a full node.
    pub(crate) fn check_capacity(&self) -> Result<()> {
        if !self.is_handling_message {
            return Ok(());
        }
        self.changes.as_ref().map_or(Ok(()), ChangeBuffer::check_capacity).map_err(Error::from)
    }

    /// The number above which the versions of values must be.
    pub(crate) fn number_floor(&self) -> u64 {
        self.changes.as_ref().map_or(0, ChangeBuffer::number_floor)
    }

    /// Returns the changes that replace a row of the key-value store, if its partition and its nodes have capacity for
    /// them.
    pub(crate) fn prepare_value(
        &self,
        previous: Option<&Row>,
        row: Row,
        mut capacity: usize,
    ) -> Result<Changes> {
        let mut transaction = self.changes.as_ref().ok_or_else(not_replicated)?.begin(&mut capacity);
        transaction.replace_value(previous, row)?;
        if transaction.needs_room() {
            self.check_capacity()?;
        }
        Ok(transaction.finish())
    }

    /// As [`Self::commit`], for changes of the table.
    pub(crate) fn commit_rows(&mut self, changes: Changes) -> Result<()> {
        self.changes
            .as_mut()
            .ok_or_else(not_replicated)?
            .append(changes)
            .map_err(Error::runtime_rejection)?;
        self.has_committed = true;
        Ok(())
    }

    /// Waits until all changes so far are as durable as the mode guarantees. Call this before an action outside the
    /// cluster that cannot be undone.
    ///
    /// # Errors
    /// The changes may be lost, because this node is not the primary now or too few replicas are reachable. Return the error
    /// from the handler.
    pub async fn durable(&mut self) -> Result<()> {
        match &mut self.changes {
            Some(changes) => Ok(changes.wait_until_durable().await?),
            None => Ok(()),
        }
    }
}

/// Fails a test at the change that makes the state unreadable. Returns whether the state is still small enough to check.
fn check_in_test(worker: &dyn AnyState) -> bool {
    match worker.write_checked_state() {
        Ok(state) => state.bytes.len() <= CHECKED_IN_TESTS_LEN_MAX,
        Err(err @ MachineError::NoReadBack(_)) => panic!("after this change of {}, {err}", worker.kind()),
        Err(_) => false,
    }
}

fn not_replicated() -> Error {
    Error::runtime_rejection("this worker is not registered as replicated, so it cannot commit changes")
}

/// Returns the encoding of a kind's changes and states.
pub(super) const fn encoding_of<W: Replicated>() -> Encoding {
    if W::IS_BUILT_IN { Encoding::Positional } else { Encoding::Named }
}

impl<M: Message, W: Query<M>> Answers<M, AsWorker> for W {}
