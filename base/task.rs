//! Starts tasks and joins futures.
//!
//! The code of tokio and futures is large, and is compiled again for each type of future, closure and result. These
//! functions erase those types, for the price of an allocation or two.

use std::any::Any;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::{LazyLock, PoisonError, RwLock};
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::{self, Handle, Runtime};
use tokio::task::{JoinError, JoinHandle};

type AnyOutput = Box<dyn Any + Send>;
type AnyJob = Box<dyn FnOnce() -> AnyOutput + Send>;

/// The runtimes that have started a real node. Their blocking pools belong to the application.
static APPLICATIONS: RwLock<Vec<runtime::Id>> = RwLock::new(Vec::new());

/// A runtime of which only the blocking pool is used.
static OWN_POOL: LazyLock<Runtime> = LazyLock::new(|| {
    let runtime = runtime::Builder::new_current_thread().thread_name("tumen-blocking").build();
    runtime.expect("a runtime without drivers needs no resources")
});

/// A blocking job, whose result can be awaited. The job continues if this is dropped.
#[derive(Debug)]
pub struct BlockingJob<T> {
    task: JoinHandle<AnyOutput>,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for BlockingJob<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.task.poll_unpin(cx).map_ok(|output| *output.downcast().expect("the job returns this type"))
    }
}

/// Creates a future directly in its box, for hot paths. `Box::pin` would copy all of it, although a new future is nearly empty.
#[inline(always)]
pub fn boxed_in_place<F: Future>(create: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), create()))
}

/// Starts a task as [`tokio::spawn`] does.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(future.boxed())
}

/// Does the same from a thread that may be outside the runtime.
pub fn spawn_on<T: Send + 'static>(
    runtime: &Handle,
    future: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    runtime.spawn(future.boxed())
}

/// Runs a long computation as [`tokio::task::spawn_blocking`] does. A simulation runs it on the simulation's thread,
/// because another thread would finish at a different point in each run.
pub fn spawn_blocking<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> BlockingJob<T> {
    BlockingJob { task: spawn_any_job(Box::new(|| Box::new(job()))), output: PhantomData }
}

fn spawn_any_job(job: AnyJob) -> JoinHandle<AnyOutput> {
    if crate::clock::is_seeded() { spawn(async move { job() }) } else { spawn_on_thread(job) }
}

/// As [`spawn_blocking`], but on another thread in a simulation too: for a job that waits for real files, sockets or threads.
pub fn spawn_blocking_io<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> BlockingJob<T> {
    let job: AnyJob = Box::new(|| Box::new(job()));
    BlockingJob { task: spawn_on_thread(job), output: PhantomData }
}

/// Keeps the blocking jobs of this module out of the present runtime's pool. An application may fill that pool, and an fsync
/// would then wait behind its jobs. A simulation must not call this, because its clock waits only for that pool.
pub fn leave_blocking_pool_to_application() {
    let id = Handle::current().id();
    let mut applications = APPLICATIONS.write().unwrap_or_else(PoisonError::into_inner);
    if !applications.contains(&id) {
        applications.push(id);
    }
}

fn spawn_on_thread(job: AnyJob) -> JoinHandle<AnyOutput> {
    let caller = Handle::current();
    if !APPLICATIONS.read().unwrap_or_else(PoisonError::into_inner).contains(&caller.id()) {
        return caller.spawn_blocking(job);
    }

    OWN_POOL.spawn_blocking(move || {
        // The job may start tasks, which the pool's runtime would never poll.
        let _entered = caller.enter();
        job()
    })
}

/// Runs the futures side by side, and returns their results in their order.
pub fn join_all<'a, T: Send + 'a>(
    futures: impl IntoIterator<Item = impl Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    let mut boxed = Vec::new();
    for future in futures {
        boxed.push(future.boxed());
    }
    Box::pin(join_boxed(boxed))
}

async fn join_boxed<T: Send>(futures: Vec<BoxFuture<'_, T>>) -> Vec<T> {
    let mut outputs = Vec::new();
    outputs.resize_with(futures.len(), || None);

    let mut storing = Vec::new();
    for (future, output) in futures.into_iter().zip(&mut outputs) {
        storing.push(async move { *output = Some(future.await) }.boxed());
    }
    futures_util::future::join_all(storing).await;

    outputs.into_iter().map(|output| output.expect("each future has ended")).collect()
}

/// Runs `future` in the present task, but the tasks, timers and sockets that it creates belong to `runtime`.
pub async fn in_runtime<T>(runtime: Handle, future: impl Future<Output = T>) -> T {
    let mut future = Box::pin(future);
    std::future::poll_fn(|cx| {
        let _entered = runtime.enter();
        future.as_mut().poll(cx)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_blocking_job_returns_its_result_or_its_panic() {
        assert_eq!(spawn_blocking(|| "seven").await.unwrap(), "seven");
        assert!(spawn_blocking_io::<()>(|| panic!("on purpose")).await.unwrap_err().is_panic());
    }

    #[test]
    fn a_job_runs_while_the_applications_pool_is_full() {
        let application = runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let filling =
            application.spawn_blocking(move || released.recv_timeout(std::time::Duration::from_secs(30)));

        application.block_on(async {
            leave_blocking_pool_to_application();
            let task = spawn_blocking_io(|| spawn(async { "seven" })).await.unwrap();
            assert_eq!(task.await.unwrap(), "seven");
        });
        assert!(!filling.is_finished());
        drop(release);
    }

    #[tokio::test]
    async fn joined_futures_run_side_by_side_and_keep_their_order() {
        let barrier = &tokio::sync::Barrier::new(100);
        let numbers = (0..100).map(|number| barrier.wait().map(move |_| number));
        assert_eq!(join_all(numbers).await, Vec::from_iter(0..100));
    }
}
