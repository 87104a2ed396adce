//! Start of tasks.

use std::future::Future;

use futures_util::FutureExt;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Starts a task as [`tokio::spawn`] does.
///
/// The future is boxed, so that tokio's code for tasks is compiled once for each output type and not for each future.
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

/// Runs a long computation as [`tokio::task::spawn_blocking`] does. A simulation runs it on its own thread, because the end of
/// another thread would come at a different point in each run.
pub fn spawn_blocking<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    if crate::clock::is_seeded() { spawn(async move { job() }) } else { tokio::task::spawn_blocking(job) }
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
