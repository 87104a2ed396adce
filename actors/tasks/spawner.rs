//! The part of a context that collects the tasks which a handler spawns and cancels, until the handler has succeeded.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use ractor::{Actor, ActorProcessingErr};
use tumen_core::SortedMap;
use tumen_core::supervision::Work;

use super::follow_up::TaskFuture;
use super::members::Job;
use super::{LinkedActor, Owner, SpawnError, Tasks, Watchdog};
use crate::call_chain;
use crate::supervision::{ActorLimit, Failure, catch_panic};

/// Number of tasks and linked actors of one owner.
const MEMBERS_MAX: usize = ActorLimit::Tasks.max();
/// Length of a task's name, in bytes.
const NAME_LEN_MAX: usize = 255;

/// A handler's access to the tasks of its instance.
#[derive(Default)]
pub struct Spawner {
    /// Most entities never need it.
    tasks: OnceLock<Tasks>,
    /// The lock is needed only because contexts are `Sync`.
    staged: Mutex<SortedMap<Arc<str>, Staged>>,
}

/// What happens to the task with some name once the handler has succeeded.
enum Staged {
    Cancel,
    Replace(Job),
    Ensure(TaskFuture),
}

impl Staged {
    const fn starts(&self) -> bool {
        !matches!(self, Self::Cancel)
    }
}

// A panic terminates the instance together with its tasks.
impl UnwindSafe for Spawner {}
impl RefUnwindSafe for Spawner {}

impl Spawner {
    /// Creates the spawner for these tasks.
    pub fn of(tasks: Tasks) -> Self {
        Self { tasks: tasks.into(), staged: Mutex::default() }
    }

    /// Starts a task at the next [`Self::commit`].
    ///
    /// # Errors
    /// The name is invalid, or the owner has too many tasks.
    pub fn spawn(
        &mut self,
        name: &str,
        watchdog: Option<Watchdog>,
        task: TaskFuture,
    ) -> Result<(), SpawnError> {
        self.check_capacity(name)?;
        let job = Job::Task(continuing_the_handler(name, task), watchdog, Work::Task);
        self.staged.get_mut().insert(name.into(), Staged::Replace(job));
        Ok(())
    }

    /// As [`Self::spawn`], but a task with the same name keeps running, and `task` follows it.
    ///
    /// # Errors
    /// As [`Self::spawn`].
    pub fn ensure(&mut self, name: &str, task: TaskFuture) -> Result<(), SpawnError> {
        match self.staged.get_mut().get(name) {
            Some(Staged::Cancel) => return self.spawn(name, None, task),
            // That task begins after this handler, so it misses nothing.
            Some(Staged::Replace(_)) => return Ok(()),
            Some(Staged::Ensure(_)) | None => self.check_capacity(name)?,
        }
        self.staged.get_mut().insert(name.into(), Staged::Ensure(continuing_the_handler(name, task)));
        Ok(())
    }

    /// Starts an actor now. It is killed unless [`Self::commit`] follows. With `is_owner`, the owner also exits when
    /// the actor stops normally. `read_error` converts the actor's errors, because only the API knows tumen's own error
    /// type.
    ///
    /// # Errors
    /// As [`Self::spawn`], or its start failed.
    pub async fn spawn_actor<A: Actor>(
        &mut self,
        name: &str,
        registry_name: Option<String>,
        actor: A,
        arguments: A::Arguments,
        is_owner: bool,
        read_error: fn(&ActorProcessingErr) -> Failure,
    ) -> Result<LinkedActor<A::Msg>, SpawnError> {
        self.check_capacity(name)?;
        let owner = self.tasks().0.state.lock().owner.clone().ok_or(SpawnError::OwnerEnded)?;
        let linked = LinkedActor::start(owner, name, registry_name, actor, arguments, read_error).await?;
        self.staged.get_mut().insert(name.into(), Staged::Replace(Job::Actor(linked.keeper(is_owner))));
        Ok(linked)
    }

    /// Aborts a task or an actor at the next [`Self::commit`]. Returns whether it exists.
    pub fn cancel(&mut self, name: &str) -> bool {
        let exists = self.has(name);
        if exists {
            self.staged.get_mut().insert(name.into(), Staged::Cancel);
        }
        exists
    }

    /// Applies the staged spawns and cancellations, because the handler has succeeded.
    #[inline]
    pub fn commit(&mut self) {
        if self.has_staged() {
            self.apply_staged();
        }
    }

    /// Discards the staged spawns and cancellations, because the handler has failed.
    pub fn roll_back(&mut self) {
        // The futures' destructors are the application's code.
        drop(catch_panic(|| self.staged.get_mut().clear()));
    }

    /// Returns whether the running handler has requested tasks that have not started yet.
    #[inline]
    pub fn has_staged(&mut self) -> bool {
        !self.staged.get_mut().is_empty()
    }

    #[cold]
    fn apply_staged(&mut self) {
        let staged = std::mem::take(self.staged.get_mut());
        let tasks = self.tasks();
        // Abort all of them first, so that no new task runs concurrently with one of them.
        let aborted = staged.iter().filter(|(_, change)| !matches!(change, Staged::Ensure(_)));
        tasks.update(|state| aborted.for_each(|(name, _)| drop(state.members.remove(name))));
        for (name, change) in staged {
            drop(catch_panic(|| match change {
                Staged::Cancel => {}
                Staged::Replace(job) => tasks.start(name, job),
                Staged::Ensure(task) => tasks.ensure(name, task),
            }));
        }
    }

    /// Returns whether a task or an actor with this name runs, or is about to.
    pub fn has(&self, name: &str) -> bool {
        let runs = || self.used().is_some_and(|tasks| tasks.0.state.lock().members.contains_key(name));
        self.staged.lock().get(name).map_or_else(runs, Staged::starts)
    }

    /// The tasks of the instance.
    pub fn tasks(&self) -> &Tasks {
        self.tasks.get_or_init(Tasks::default)
    }

    /// Returns whether the tasks were told to finish, or have stopped with their owner.
    pub fn is_stopping(&self) -> bool {
        self.used().is_some_and(|tasks| tasks.signal().is_stopping())
    }

    /// The tasks, if anything has needed them.
    #[inline]
    pub fn used(&self) -> Option<&Tasks> {
        self.tasks.get()
    }

    fn check_capacity(&self, name: &str) -> Result<(), SpawnError> {
        if !(1..=NAME_LEN_MAX).contains(&name.len()) {
            return Err(SpawnError::NameLength(NAME_LEN_MAX));
        }
        if self.has(name) {
            return Ok(());
        }
        let staged = self.staged.lock();
        let members = &self.tasks().0.state.lock().members;
        let ending = staged.keys().filter(|name| members.contains_key(*name)).count();
        if members.len() - ending + staged.values().filter(|it| it.starts()).count() >= MEMBERS_MAX {
            return Err(SpawnError::TooMany(MEMBERS_MAX));
        }
        Ok(())
    }
}

impl Drop for Spawner {
    fn drop(&mut self) {
        let Some(tasks) = self.used() else { return };
        // A rollback drops the context of an entity, but not its tasks.
        let outlives_context = tasks.0.state.lock().owner.as_ref().is_some_and(Owner::is_entity);
        if !outlives_context {
            tasks.end();
        }
    }
}

/// Gives a task the cause and the key lifetime of the handler that spawns it.
fn continuing_the_handler(name: &str, task: TaskFuture) -> TaskFuture {
    call_chain::caused_by(&call_chain::cause(), name, call_chain::nested::inheriting_key_lifetime(task))
}
