//! The leader's queue of configuration writes. One proposal is in flight, and the next one has all writes that wait.
//!
//! Raft's store commits each proposal separately, with two fsyncs on the leader and then two on the other voters. So 64
//! separate proposals on a disk with 25 ms per fsync would outlast their callers, who would then propose them again.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tumen_core::MonotonicTime;
use tumen_core::cluster::configuration::Write;
use tumen_core::cluster::consensus::control::{Command, CommandOutcome};

use crate::clock::Clock;
use crate::cluster::consensus::{self, COMMAND_LEN_MAX, CommitError};
use crate::{codec, task};

/// Maximum number of writes in one proposal. Watchers get each change only if the configuration still remembers it.
const WRITES_MAX: usize = 256;
/// Maximum number of bytes in those writes.
const LEN_MAX: usize = COMMAND_LEN_MAX / 4;

type Outcome = Result<CommandOutcome, CommitError>;

#[derive(Default)]
pub(super) struct WriteQueue(Mutex<State>);

#[derive(Default)]
struct State {
    /// Each has a caller that waits, or is removed when its turn comes.
    waiting: VecDeque<Waiting>,
    /// True while a task proposes.
    is_draining: bool,
}

struct Waiting {
    write: Write,
    deadline: MonotonicTime,
    reply: oneshot::Sender<Outcome>,
}

impl WriteQueue {
    /// Commits a write, with the same outcomes as a proposal of [`Command::Configure`].
    pub(super) async fn commit(
        self: &Arc<Self>,
        consensus: consensus::Handle,
        clock: &Clock,
        write: Write,
        deadline: MonotonicTime,
    ) -> Outcome {
        let (reply, outcome) = oneshot::channel();
        {
            let mut state = self.0.lock();
            state.waiting.push_back(Waiting { write, deadline, reply });
            if !std::mem::replace(&mut state.is_draining, true) {
                // The proposals run in their own task, so that no caller's deadline aborts the writes of others.
                task::spawn(Arc::clone(self).drain(consensus));
            }
        }

        match tokio::time::timeout(clock.until(deadline), outcome).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) => Err(CommitError::Timeout { maybe_applied: true }),
        }
    }

    async fn drain(self: Arc<Self>, consensus: consensus::Handle) {
        // Callers that began together get into the same proposal.
        tokio::task::yield_now().await;

        while let Some((batch, deadline)) = self.take_batch() {
            let (writes, replies): (Vec<_>, Vec<_>) =
                batch.into_iter().map(|it| (it.write, it.reply)).unzip();
            match consensus.commit(Command::ConfigureAll(writes), deadline).await {
                Ok(CommandOutcome::ConfiguredAll(outcomes)) => {
                    for (reply, outcome) in replies.into_iter().zip(outcomes) {
                        drop(reply.send(Ok(CommandOutcome::Configured(outcome))));
                    }
                }
                common => replies.into_iter().for_each(|reply| drop(reply.send(common.clone()))),
            }
        }
    }

    /// Takes the next writes whose callers still wait, with their latest deadline. After `None`, the next write starts
    /// another task.
    fn take_batch(&self) -> Option<(Vec<Waiting>, MonotonicTime)> {
        let mut state = self.0.lock();
        let mut batch = Vec::new();
        let mut len = 0;
        while batch.len() < WRITES_MAX
            && len < LEN_MAX
            && let Some(next) = state.waiting.pop_front()
        {
            if !next.reply.is_closed() {
                len += codec::packed_len(&next.write);
                batch.push(next);
            }
        }

        state.is_draining = !batch.is_empty();
        let deadline = batch.iter().map(|it| it.deadline).max()?;
        Some((batch, deadline))
    }
}
