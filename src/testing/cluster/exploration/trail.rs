//! Follows each run of a handler, hook, task or attempt, so that a report can say where a fault has hit the code.

use std::fmt::Write;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task;
use tokio::time::Instant;
use tumen_actors::supervision::CodeMoment;

/// One run of the application's code. The run owns its trail.
pub(super) struct Trail {
    /// The actor and its work.
    pub(super) title: String,
    node: usize,
    position: Mutex<Position>,
}

#[derive(Default)]
struct Position {
    step: u32,
    /// The time of the last step. `None` while a fault delays the next step.
    waits_since: Option<Instant>,
    /// The last call or save, and the step that made it.
    last_request: Option<(String, u32)>,
}

/// The trails of one seed.
#[derive(Default)]
pub(super) struct Trails {
    all: Mutex<Vec<Weak<Trail>>>,
    /// The trail whose step has begun last, and the tokio task that runs it.
    running: Mutex<(Weak<Trail>, Option<task::Id>)>,
}

impl Trails {
    /// Returns the trail of the code that has reached this moment.
    pub(super) fn of(&self, moment: &CodeMoment<'_>, node: usize) -> Arc<Trail> {
        let notes = moment.notes.get_or_init(|| {
            let title = format!("{}, {}", moment.actor, moment.work);
            let trail = Arc::new(Trail { title, node, position: Mutex::default() });

            let mut all = self.all.lock();
            if all.len() == all.capacity() {
                all.retain(|trail| trail.strong_count() > 0);
            }
            all.push(Arc::downgrade(&trail));
            trail
        });
        Arc::clone(notes).downcast().expect("only this function writes the notes")
    }

    pub(super) fn begin_step(&self, trail: &Arc<Trail>, step: u32) {
        let mut position = trail.position.lock();
        position.step = step;
        position.waits_since = Some(Instant::now());
        *self.running.lock() = (Arc::downgrade(trail), task::try_id());
    }

    /// Notes a call or a save. Returns the code that makes it, unless that is the test or tumen itself.
    pub(super) fn note_request(&self, request: String) -> Option<Arc<Trail>> {
        let (trail, running_task) = self.running.lock().clone();
        if running_task != task::try_id() {
            return None;
        }

        let trail = trail.upgrade()?;
        let step = trail.position.lock().step;
        trail.position.lock().last_request = Some((request, step));
        Some(trail)
    }

    /// Returns the unfinished code of a node, the newest first.
    pub(super) fn on_node(&self, node: usize) -> Vec<Arc<Trail>> {
        self.all.lock().iter().rev().filter_map(Weak::upgrade).filter(|trail| trail.node == node).collect()
    }

    /// Returns whether any code has begun a wait since `from`, and has now waited for `length`.
    pub(super) fn has_long_wait(&self, from: Instant, length: Duration) -> bool {
        let all = self.all.lock();
        let mut waits =
            all.iter().filter_map(Weak::upgrade).filter_map(|trail| trail.position.lock().waits_since);
        waits.any(|since| since >= from && since.elapsed() >= length)
    }
}

impl Trail {
    /// A fault delays the next step, so the code itself waits for nothing.
    pub(super) fn delay(&self) {
        self.position.lock().waits_since = None;
    }

    /// Describes the `.await` at which the code stands. The length of the wait and the last request identify it in a loop.
    pub(super) fn describe_wait(&self) -> String {
        let Position { step, waits_since, last_request } = &*self.position.lock();
        if *step == 0 {
            return "before its first step".to_owned();
        }

        let mut text = format!("before step {}", step + 1);
        if let Some(since) = waits_since {
            let _ = write!(text, ", after a wait of {:?}", since.elapsed());
        }
        if let Some((request, request_step)) = last_request {
            let _ = write!(text, " (its last request was in step {request_step}: {request})");
        }
        text
    }
}
