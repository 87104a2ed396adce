//! The state that a child saves for its next instances.

use std::any::type_name;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_actors::names::NameFailure;
use tumen_actors::supervision::ActorLimit;
#[cfg(feature = "testing")]
use tumen_actors::supervision::Loss;
use tumen_actors::tasks::Tasks;
use tumen_core::cluster::deploys::release::Release;
use tumen_core::cluster::deploys::stored_names::{Misreading, SavedValue};
use tumen_core::encoding;
use tumen_core::encoding::type_names::TypeNames;
use tumen_core::names::children::saved::Saved;
use tumen_core::names::registry::directory::{Refused, VALUE_LEN_MAX};
use tumen_core::names::registry::request::Request;
use tumen_core::names::{ActorAddress, FencingToken, Name};

use super::ChildContext;
use crate::error::{Error, Result};
use crate::node::Node;
use crate::schema::names::TypeProbe;

/// A handle that lets a task or a ractor actor access the saved state of one instance of a child. Clones are cheap.
#[derive(Clone, Debug)]
pub struct SavedState {
    node: Node,
    name: Name,
    number: FencingToken,
    holder: ActorAddress,
    saves: Arc<Saves>,
    tasks: Tasks,
}

/// What the handles of one instance share.
#[derive(Debug, Default)]
pub(super) struct Saves {
    /// Number of saves that the instance has begun.
    count: AtomicU64,
    /// The last type that was saved or read, with its names.
    traced: Mutex<Option<(&'static str, Arc<TypeNames>)>>,
}

/// # Saved state
impl<C> ChildContext<C> {
    /// Replaces the child's saved state, and waits until a majority of the replicas has stored it. Each later instance
    /// can read the state with [`Self::saved`], even after a crash. The state is included in backups. It is deleted
    /// when the child or its parent is terminated, or exits and won't be restarted. A child
    /// [on demand](Node::get_or_spawn_child_with) keeps the state when it stops itself.
    ///
    /// The value is stored with its field names, and may take at most [`VALUE_LEN_MAX`] bytes. Fields that only another
    /// version of your application knows are preserved.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &mut ChildContext<impl Child>, cursor: &mut u64) -> Result<()> {
    /// let next = *cursor + 1;
    /// cx.save(&next).await?;
    /// *cursor = next; // only after the save, which may fail
    /// # Ok(()) }
    /// ```
    ///
    /// # Where the state is
    /// A save is as durable as any other write, and at least as durable as in the mode `sync`. The state is metadata under
    /// `tumen:saved/`, so any HTTP client with the role `read` can see it. If you delete that key, the next instance
    /// starts without a state.
    ///
    /// # When the state ends
    /// A *kept* state passes to the next child with the same name. A *dropped* state is deleted, and the health check
    /// reports `actor_state_dropped`. What happens to a parent's state also happens to that of its children.
    ///
    /// | Event | The child's saved state and schedules |
    /// |---|---|
    /// | The child exceeds its restart limit, or its first start fails | are kept |
    /// | The child runs on demand, and exits without a restart | are kept |
    /// | The child's parent crashes because of `escalate_keeping_state()` | are kept |
    /// | The parent starts the child again with different rules for crashes | are kept |
    /// | The child's parent is missing after a data loss or a restore | are kept |
    /// | The child is a shard, and its set is paused, shrinks, or waits for an upgrade | are kept |
    /// | The child is a singleton, and is renamed | pass to the new name. The state of the singleton's children is kept |
    /// | You call `terminate_child`, run `tumen children stop`, or purge or remove the child's set | are deleted, even if the child had already exited |
    /// | Any other `Temporary` or `Transient` child exits without a restart, or its `start` returns `Error::ignore()` | are deleted |
    /// | The child's parent crashes because of `escalate()` | are dropped, unless this child has `escalate_keeping_state()` |
    /// | The parent starts a different kind under the child's name | are dropped |
    /// | A singleton that has its own state is renamed to the child's name | are dropped |
    /// | Two clusters merge, and both have state for the child | are taken from the surviving cluster |
    /// | All replicas of the child's name directory are lost | are taken from a node that still knows them, or from the copy in the arbiter (an external tie-breaker) |
    ///
    /// If a single node joins an older cluster, the schedules of that node's children start over.
    ///
    /// # Errors
    /// This instance has been replaced, the value is too large, or its type wouldn't read it back as it was
    /// written. In these cases, nothing was saved. After a timeout, the value may have been saved, but it never
    /// overwrites a later value.
    pub fn save<T: Serialize + DeserializeOwned>(&self, state: &T) -> BoxFuture<'static, Result<()>> {
        self.saved_state().save(state)
    }

    /// Returns the state that this or an earlier instance has [saved](Self::save) last. This is a local read.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &mut ChildContext<impl Child>) -> Result<()> {
    /// let cursor: u64 = cx.saved()?.unwrap_or(0);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The saved state is not a `T`. Or `T` seems to have renamed a field, because it has a new name, and doesn't have one of
    /// the type that saved the state. If you have removed that one, declare it with
    /// [`Builder::removed`](crate::Builder::removed).
    pub fn saved<T: DeserializeOwned>(&self) -> Result<Option<T>> {
        self.saved_state().get()
    }

    /// Returns a handle that a task or a ractor actor can use to save state for this instance.
    pub fn saved_state(&self) -> SavedState {
        SavedState {
            node: self.node_handle().clone(),
            name: self.info.name.clone(),
            number: self.info.number,
            holder: ActorAddress { node: self.info.node.clone(), actor: self.info.actor },
            saves: Arc::clone(&self.saves),
            tasks: self.info.tasks.clone(),
        }
    }
}

impl SavedState {
    /// See [`ChildContext::save`]. If saves run concurrently, the one that was called last wins.
    ///
    /// # Errors
    /// As [`ChildContext::save`].
    pub fn save<T: Serialize + DeserializeOwned>(&self, state: &T) -> BoxFuture<'static, Result<()>> {
        let encoded = encoding::store(state).map_err(|err| format!("it {err}")).and_then(|mut changed| {
            let stored = self.node.names().table().saved_state(&self.name).unwrap_or_default();
            let SavedValue { versions, value } = SavedValue::read(&stored);
            if encoding::decode::<T>(value).is_ok() {
                let kept = encoding::keep_unknown(value, changed, encoding::rewrite::<T>);
                changed = kept.map_err(|err| err.to_string())?;
            }
            if self.node.snapshot().is_some_and(|snapshot| snapshot.is_at(Release::V0_3_0)) {
                changed =
                    SavedValue { versions, value: &changed }.write(&self.names_of::<T>(), VALUE_LEN_MAX);
            }
            Ok(changed)
        });
        let sequence = self.saves.count.fetch_add(1, Ordering::Relaxed);
        Box::pin(self.clone().send(encoded, sequence))
    }

    /// See [`ChildContext::saved`].
    ///
    /// # Errors
    /// As [`ChildContext::saved`].
    pub fn get<T: DeserializeOwned>(&self) -> Result<Option<T>> {
        let Some(stored) = self.node.names().table().saved_state(&self.name) else { return Ok(None) };
        let unreadable = |err: &dyn std::fmt::Display| {
            Error::runtime_rejection(format!("the saved state of {} cannot be read: {err}", self.name))
        };
        let saved = SavedValue::read(&stored);
        self.check_names(&saved, &self.names_of::<T>()).map_err(|err| unreadable(&err))?;
        encoding::decode(saved.value).map(Some).map_err(|err| unreadable(&err))
    }

    fn names_of<T: DeserializeOwned>(&self) -> Arc<TypeNames> {
        let mut traced = self.saves.traced.lock();
        traced.take_if(|(name, _)| *name != type_name::<T>());
        let trace = || (type_name::<T>(), Arc::new(TypeProbe::of::<T>().trace(false).into_names()));
        Arc::clone(&traced.get_or_insert_with(trace).1)
    }

    fn check_names(&self, saved: &SavedValue<'_>, names: &TypeNames) -> Result<(), Misreading> {
        if saved.versions.contains(names) {
            return Ok(());
        }
        let claim = self.node.names().table().claim(&self.name);
        let kind = claim.and_then(|claim| Some(claim.child()?.spec.kind.to_string()));
        let label = kind.unwrap_or_else(|| self.name.to_string());
        saved.check(&label, names, &self.node.runtime().program_names().removed)
    }

    async fn send(self, encoded: Result<Vec<u8>, String>, sequence: u64) -> Result<()> {
        let state = encoded.map_err(|err| self.rejection(&err))?;
        if state.len() > VALUE_LEN_MAX {
            let len = state.len();
            return Err(self.rejection(&format!(
                "it has {len} bytes, and the limit is {VALUE_LEN_MAX}; keep more in an entity"
            )));
        }
        self.node.partition_client().check_not_restoring()?;
        self.tasks.set_gauge(ActorLimit::SavedState, state.len());

        let names = self.node.names();

        // An instance that has changed sides has another number.
        let own_claim = names.lookup(&self.name).filter(|found| found.holder == self.holder);
        let number = own_claim.map_or(self.number, |found| found.number);
        let saved = Saved { name: self.name.clone(), number, sequence, state: state.into() };
        let request = Request::Save { saved, holder: self.holder.clone() };
        #[cfg(feature = "testing")]
        self.explore(Loss::Save)?;
        let sent = names.send(request, self.node.config().call_deadline).await;
        #[cfg(feature = "testing")]
        let sent = sent.and_then(|()| self.explore(Loss::Reply));
        match sent {
            Err(NameFailure::Refused(Refused::NotFound(_))) => {
                Err(self.rejection("this instance has been replaced"))
            }
            result => Ok(result?),
        }
    }

    /// Returns a timeout, if a test lets the save suffer this loss.
    #[cfg(feature = "testing")]
    fn explore(&self, loss: Loss) -> Result<(), NameFailure> {
        let explorer = self.node.runtime().lease_guard().actor_tracker().explorer();
        if explorer.is_some_and(|explorer| explorer.loses(loss, &self.name.to_string(), "save")) {
            return Err(NameFailure::Call(crate::CallError::Timeout { maybe_applied: true }));
        }
        Ok(())
    }

    fn rejection(&self, err: &str) -> Error {
        Error::runtime_rejection(format!("the state of {} was not saved: {err}", self.name))
    }
}
