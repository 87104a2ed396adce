//! Connects an instance of a worker to its [linked tasks](crate::tasks).

use std::sync::atomic::Ordering;

use super::instance_state::InstanceState;
use super::{PartitionWorker, PartitionWorkerState};
use crate::supervision::Interrupted;
use crate::tasks::{NEWS_AT_ONCE, News, Owner, Tasks};

impl PartitionWorker {
    /// Creates the tasks of the next instance.
    pub(super) fn new_tasks(&self, state: &PartitionWorkerState) -> Tasks {
        let tasks = Tasks::default();
        tasks.attach(Owner {
            supervised: self.supervised.clone(),
            label: state.label.clone(),
            fence: state.info.fence.rank(),
            entity_policy: None,
            waker: state.alarm.context().waker().clone(),
        });
        state.slot.iter().for_each(|slot| slot.tasks().add(&tasks, self.supervised.policy().stop_limit()));
        tasks
    }

    /// Handles some messages from the tasks. An error terminates the instance.
    pub(super) async fn serve_tasks(&self, state: &mut PartitionWorkerState) -> Result<(), Interrupted> {
        if !matches!(state.instance_state, InstanceState::Running { .. })
            || (self.stop_signal.is_stopping() && !state.has_finished)
        {
            return Ok(());
        }

        for _ in 0..NEWS_AT_ONCE {
            match state.tasks.take_news() {
                Some(News::Message(message)) => {
                    self.waiting.fetch_add(1, Ordering::Relaxed);
                    self.serve(state, vec![message.into()]).await?;
                }
                Some(News::Exit(exit)) => return exit,
                None => return Ok(()),
            }
        }

        state.alarm.wake();
        Ok(())
    }
}
