//! Exits the process if a job is still executing when its successor could start. Nothing else stops a blocked thread.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use tumen_actors::platform;
use tumen_actors::supervision::jobs::{Overlap, OverlapGuard};
use tumen_actors::{maintenance_timer, task};
use tumen_core::names::Name;

use crate::node::handle::Node;

/// Time for the last log line. It is part of the successor's wait.
const LOG_WITHIN: Duration = Duration::from_millis(100);

/// Starts the guard, if this node declares a job.
pub(crate) fn guard(node: &Node, is_simulated: bool) {
    if node.declarations().own().work.values().all(|work| work.job.is_none()) {
        return;
    }
    let actor_tracker = node.runtime().lease_guard().actor_tracker().clone();
    let guard = OverlapGuard::new(actor_tracker, node.config().consistency.is_available());

    let node = node.clone();
    if is_simulated {
        task::spawn(follow_simulated(node, guard));
        return;
    }
    // The job may block all threads of the runtime, and the process may outlive that runtime.
    let spawned =
        std::thread::Builder::new().name("tumen-jobs".to_owned()).spawn(move || follow(&node, &guard));
    if let Err(error) = spawned {
        tracing::error!(%error, "thread not started, a job that blocks may run alongside its successor");
    }
}

fn follow(node: &Node, guard: &OverlapGuard) {
    let mut checked_at = Instant::now();
    loop {
        let elapsed = std::mem::replace(&mut checked_at, Instant::now()).elapsed();
        match guard.check(elapsed, node.runtime().is_ending()) {
            Overlap::NotYet(delay) => std::thread::sleep(delay),
            Overlap::Never => return,
            Overlap::Imminent(job) => exit(job),
        }
    }
}

fn exit(job: Name) -> ! {
    // The log's reader may have stalled, or the job may hold the lock of the stream. So another thread writes the line.
    let (done, logged) = mpsc::channel::<()>();
    let _logging = std::thread::Builder::new().spawn(move || {
        log(&job);
        drop(done);
    });
    let _ = logged.recv_timeout(LOG_WITHIN);
    platform::exit_immediately(1)
}

/// A simulated node is killed instead.
async fn follow_simulated(node: Node, guard: OverlapGuard) {
    let mut elapsed = Duration::ZERO;
    while !node.runtime().is_ending() {
        match guard.check(elapsed, false) {
            Overlap::NotYet(delay) => elapsed = delay,
            Overlap::Never => return,
            Overlap::Imminent(job) => {
                log(&job);
                return node.kill().await;
            }
        }
        maintenance_timer::sleep(elapsed).await;
    }
}

fn log(job: &Name) {
    let message = "the process exits, because a job is blocking a thread and another node is about to start it; let the job's \
                   blocking code return once `cx.is_stopping()` is true";
    if tracing::enabled!(tracing::Level::ERROR) {
        tracing::error!(%job, "{message}");
    } else {
        eprintln!("tumen: job {job}: {message}");
    }
}
