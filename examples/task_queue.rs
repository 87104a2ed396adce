//! A task queue with leases, retries and dead letters. Each queue is an entity, and each lease is a schedule. A completed task
//! can send a follow-up task to another queue, which receives that task exactly once.
//!
//! ```sh
//! HTTP_ADDR=127.0.0.1:8101 cargo run --example task_queue
//! curl --oauth2-bearer "$(tumen token)" -d '{"payload": "sign up ann"}' http://127.0.0.1:8101/entities/queue/users/enqueue
//! curl --oauth2-bearer "$(tumen token)" -d '{"millis": 30000}' http://127.0.0.1:8101/entities/queue/users/lease
//! curl --oauth2-bearer "$(tumen token)" -d '{"id": 1, "attempt": 1, "then": {"queue": "mail", "payload": "welcome ann"}}' \
//!     http://127.0.0.1:8101/entities/queue/users/complete
//! curl --oauth2-bearer "$(tumen token)" http://127.0.0.1:8101/entities/queue/mail
//! ```
//!
//! Each change stores the whole entity, so spread a long queue over several keys, such as `mail-0` to `mail-63`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tumen::config::LogFormat;
use tumen::prelude::*;

/// A task whose lease has expired this often becomes a dead letter.
const ATTEMPTS_MAX: u32 = 3;
/// A queue rejects new tasks once it has this many, including dead letters.
const TASKS_MAX: usize = 1000;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Queue {
    last_id: u64,
    ready: VecDeque<Task>,
    /// Keyed by the name of the schedule that expires the lease.
    leased: BTreeMap<String, Task>,
    dead: Vec<Task>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Task {
    id: u64,
    payload: String,
    /// Number of leases so far.
    attempt: u32,
}

/// The task that follows a completed one.
#[derive(Serialize, Deserialize)]
struct Successor {
    queue: String,
    payload: String,
}

#[tumen::entity("queue")]
impl Queue {
    /// Adds a task, and returns its id.
    #[http]
    fn enqueue(&mut self, payload: String) -> Result<u64> {
        if self.ready.len() + self.leased.len() + self.dead.len() >= TASKS_MAX {
            return Err(Error::rejected("the queue is full"));
        }

        self.last_id += 1;
        self.ready.push_back(Task { id: self.last_id, payload, attempt: 0 });
        Ok(self.last_id)
    }

    /// Takes the next task for this time. It returns to the queue unless it is completed by then.
    #[http]
    fn lease(&mut self, cx: &mut EntityContext<Self>, millis: u64) -> Result<Option<Task>> {
        let Some(mut task) = self.ready.pop_front() else { return Ok(None) };
        task.attempt += 1;

        let lease = lease_name(task.id, task.attempt);
        cx.schedule_once(&lease, Duration::from_millis(millis)).expire(lease.clone())?;
        self.leased.insert(lease, task.clone());
        Ok(Some(task))
    }

    /// Removes a leased task and sends its successor, both or neither.
    #[http]
    fn complete(
        &mut self,
        cx: &mut EntityContext<Self>,
        id: u64,
        attempt: u32,
        then: Option<Successor>,
    ) -> Result<()> {
        let lease = lease_name(id, attempt);
        if self.leased.remove(&lease).is_none() {
            return Err(Error::rejected("this lease has ended"));
        }
        cx.cancel_schedule(&lease);

        if let Some(Successor { queue, payload }) = then {
            cx.send_to::<Queue>(queue).enqueue(payload)?;
        }
        Ok(())
    }

    /// A successor whose queue is full becomes a dead letter of this one.
    #[returned(Queue::enqueue)]
    fn keep_refused(&mut self, payload: String) {
        self.last_id += 1;
        self.dead.push(Task { id: self.last_id, payload, attempt: 0 });
    }

    /// Removes and returns the dead letters.
    #[http("take-dead")]
    fn take_dead(&mut self) -> Vec<Task> {
        std::mem::take(&mut self.dead)
    }

    fn expire(&mut self, lease: String) {
        let Some(task) = self.leased.remove(&lease) else { return };

        if task.attempt < ATTEMPTS_MAX {
            self.ready.push_back(task);
        } else {
            self.dead.push(task);
        }
    }
}

fn lease_name(id: u64, attempt: u32) -> String {
    format!("{id}.{attempt}")
}

fn application(node: tumen::Builder) -> tumen::Builder {
    node.register::<Queue>()
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "info")?;

    application(Node::builder("tasks", "node-1")).env().start().await?.run_until_signal().await
}

#[cfg(test)]
#[path = "tests/task_queue.rs"]
mod tests;
