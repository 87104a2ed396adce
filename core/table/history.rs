//! The log positions that a table has gone through. Another replica at one of them needs only the rows that changed since.

use serde::{Deserialize, Serialize};

use crate::ids::LogPosition;

/// Number of epochs that are remembered.
const EPOCHS_MAX: usize = 64;

/// The first known position of each epoch, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History(Vec<LogPosition>);

impl History {
    /// A history that knows nothing before this position.
    pub fn starting_at(position: LogPosition) -> Self {
        Self(vec![position])
    }

    /// The first entry of an epoch was applied.
    pub fn handle_epoch(&mut self, first: LogPosition) {
        if self.0.len() == EPOCHS_MAX {
            self.0.remove(0);
        }
        self.0.push(first);
    }

    /// Returns whether the table passed through `position` before it reached `applied`. Two logs with the same position
    /// are the same up to there. A sequence number alone proves nothing after an accepted loss.
    pub fn contains(&self, position: LogPosition, applied: LogPosition) -> bool {
        let first = self.0.iter().rfind(|first| first.sequence <= position.sequence);
        position.sequence <= applied.sequence && first.is_some_and(|first| first.epoch == position.epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Epoch;

    #[test]
    fn only_the_positions_on_the_way_count() {
        let at = |epoch, sequence| LogPosition::new(Epoch(epoch), sequence);
        let mut history = History::starting_at(at(2, 10));
        history.handle_epoch(at(5, 20));
        let contains = |history: &History, position| history.contains(position, at(5, 30));
        assert!([at(2, 10), at(2, 19), at(5, 20), at(5, 30)].into_iter().all(|it| contains(&history, it)));
        assert!(
            ![at(2, 9), at(2, 20), at(3, 15), at(5, 19), at(5, 31)]
                .into_iter()
                .any(|it| contains(&history, it))
        );
        (6..70).for_each(|epoch| history.handle_epoch(at(epoch, 100 + epoch)));
        assert!(!contains(&history, at(5, 25)));
    }
}
