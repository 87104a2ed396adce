//! Keeps the counts of the present window of time and of the one before it. On an idle node, the next message begins a window.

use std::time::Duration;

use tokio::time::Instant;

use super::Sample;
use super::table::{Table, Tally, UsageKey, UsageRow};

const WINDOW: Duration = Duration::from_secs(5);
/// A shorter time would turn the first message into a high rate.
const SPAN_MIN: Duration = Duration::from_secs(1);

/// What the rows of a table are about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    /// Children, shards and workers, including the workers that run entities.
    Placed,
    /// Entities.
    Entities,
    /// The methods of each kind.
    Methods,
    /// The keys by which this node sends to workers and shards. Only their messages are counted.
    Keys,
}

#[derive(Default)]
pub(super) struct Windows {
    present: Option<Window>,
    previous: Option<Window>,
}

struct Window {
    begun_at: Instant,
    /// By [`View`].
    tables: [Table; 4],
}

/// The sums of both windows.
pub(super) struct Recent {
    pub(super) table: Table,
    /// The time that they cover.
    pub(super) span: Duration,
}

impl Windows {
    /// Adds counts, and the time of a sample that has just finished. Each window gets the part of that time that falls
    /// into it.
    pub(super) fn add(
        &mut self,
        view: View,
        subject: UsageKey<'_>,
        tally: Tally,
        sample: Sample,
        now: Instant,
    ) {
        self.advance(now);
        let present =
            self.present.get_or_insert_with(|| Window::new(now - (now - sample.begun_at).min(WINDOW / 2)));
        present.add(view, subject, tally, sample, now);

        if let Some(previous) = &mut self.previous
            && sample.begun_at < present.begun_at
        {
            previous.add(view, subject, Tally::default(), sample, present.begun_at);
        }
    }

    pub(super) fn read(&mut self, view: View, now: Instant) -> Recent {
        self.advance(now);
        let mut recent = Recent { table: Table::default(), span: WINDOW };
        for window in self.present.iter().chain(&self.previous) {
            recent.table.merge(&window.tables[view as usize]);
            recent.span = (now - window.begun_at).max(SPAN_MIN);
        }
        recent
    }

    /// Returns the number of rows that match, in the window that has more of them.
    pub(super) fn count(&self, view: View, matches: &dyn Fn(&UsageRow<Tally>) -> bool) -> usize {
        let windows = self.present.iter().chain(&self.previous);
        windows.map(|window| window.tables[view as usize].count(matches)).max().unwrap_or(0)
    }

    /// Drops the windows that are over.
    pub(super) fn advance(&mut self, now: Instant) {
        while let Some(ended) = self.present.take_if(|it| now >= it.begun_at + WINDOW) {
            if ended.tables.iter().all(|table| table.len() == 0) {
                self.previous = None;
            } else {
                self.present = Some(Window::new(ended.begun_at + WINDOW));
                self.previous = Some(ended);
            }
        }
    }
}

impl Window {
    fn new(begun_at: Instant) -> Self {
        Self { begun_at, tables: Default::default() }
    }

    fn add(&mut self, view: View, subject: UsageKey<'_>, tally: Tally, sample: Sample, until: Instant) {
        let busy = (until - sample.begun_at.max(self.begun_at)) * sample.weight.into();
        self.tables[view as usize].add(subject, Tally { busy, ..tally });
    }
}
