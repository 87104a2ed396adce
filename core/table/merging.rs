//! Chooses the runs of a table's files that are merged next.
//!
//! ```text
//!  newest  ▪ ▪ ▪ ▪ ▬▬ ▬▬ ▬▬▬▬▬▬▬▬  oldest      four runs of similar size become one
//!                                              all become one once half of their bytes are garbage
//! ```
//!
//! So a byte is written once for each factor of four between a checkpoint and its table, and the files have at most about
//! twice the size of the rows.

use std::ops::Range;

/// Number of runs of similar size that are merged.
const TIER_RUNS: usize = 4;
/// Shorter runs count as this long, in bytes. Less garbage is left alone unless the merging is eager.
const SMALL_LEN: u64 = 256 << 10;

/// The sizes of one run, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunSize {
    /// Length of its keys and values.
    pub len: u64,
    /// Length of its deletions, and of the rows in older runs that it replaces or deletes.
    pub garbage: u64,
}

/// How much garbage is worth a merge of all runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleaning {
    /// Never merge all runs, because the oldest runs aren't among the candidates.
    Never,
    /// Half of the runs' bytes. The newest run stays apart, so that a replica that is a little behind needs only that
    /// run.
    Usual,
    /// A sixteenth of the runs' bytes, because the table is idle or its disk is short of space.
    Eager,
}

/// Returns the runs to merge. `runs` begins with the newest.
pub fn choose(runs: &[RunSize], cleaning: Cleaning) -> Option<Range<usize>> {
    let has_garbage = |first: usize, share: u64, garbage_min: u64| {
        let rest = runs.get(first..)?;
        let (len, garbage) = rest.iter().fold((0, 0), |sum, run| (sum.0 + run.len, sum.1 + run.garbage));
        (garbage >= garbage_min && garbage.saturating_mul(share) >= len).then_some(first..runs.len())
    };
    let all = match cleaning {
        Cleaning::Never => None,
        Cleaning::Usual => has_garbage(1, 2, SMALL_LEN),
        Cleaning::Eager => has_garbage(0, 16, 1),
    };
    all.or_else(|| (0..runs.len()).find_map(|first| tier_from(runs, first)))
}

/// The runs from `first` on of which none has more than twice the size of the largest before it, if they are enough.
fn tier_from(runs: &[RunSize], first: usize) -> Option<Range<usize>> {
    let mut largest = runs[first].len.max(SMALL_LEN);
    let is_similar = |run: &&RunSize| {
        let fits = run.len <= largest.saturating_mul(2);
        largest = largest.max(run.len);
        fits
    };
    let count = runs[first..].iter().take_while(is_similar).count();
    (count >= TIER_RUNS).then_some(first..first + count)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    /// Writes checkpoints of 1 MiB, which replace rows once the table has `live` bytes. Returns the written bytes for each
    /// byte of a checkpoint, the most runs, and the most bytes.
    fn simulate(checkpoints: u64, live: u64) -> (u64, usize, u64) {
        let mut runs = Vec::<RunSize>::new();
        let mut written = 0;
        let mut runs_max = 0;
        let mut len_max = 0;
        for nth in 0..checkpoints {
            runs.insert(0, RunSize { len: MB, garbage: if nth * MB >= live { MB } else { 0 } });
            written += MB;
            while let Some(chosen) = choose(&runs, Cleaning::Usual) {
                let sum = |read: fn(&RunSize) -> u64| runs[chosen.clone()].iter().map(read).sum::<u64>();
                let len = sum(|run| run.len);
                let garbage = sum(|run| run.garbage);
                let freed = if chosen.end == runs.len() { garbage } else { 0 };
                written += len - freed;
                runs.splice(chosen, [RunSize { len: len - freed, garbage: garbage - freed }]);
            }
            (runs_max, len_max) =
                (runs_max.max(runs.len()), len_max.max(runs.iter().map(|run| run.len).sum()));
        }
        (written / (checkpoints * MB), runs_max, len_max)
    }

    #[test]
    fn writes_and_runs_grow_with_the_logarithm_of_the_table() {
        for (checkpoints, written_max, runs_max) in [(100, 4, 10), (1000, 6, 16), (10_000, 8, 22)] {
            let (written, runs, _) = simulate(checkpoints, u64::MAX);
            assert!(written <= written_max && runs <= runs_max, "{checkpoints}: {written}, {runs}");
        }
    }

    #[test]
    fn overwritten_rows_take_at_most_the_size_of_the_table() {
        let (written, _, len_max) = simulate(5000, 100 * MB);
        assert!(written <= 5 && len_max <= 202 * MB, "{written}, {len_max}");
    }

    #[test]
    fn deletions_in_the_newest_run_wait_for_an_idle_table() {
        let runs = [RunSize { len: 1000, garbage: 10 * MB }, RunSize { len: 100 * MB, garbage: 0 }];
        let chosen =
            [Cleaning::Never, Cleaning::Usual, Cleaning::Eager].map(|cleaning| choose(&runs, cleaning));
        assert_eq!(chosen, [None, None, Some(0..2)]);
        assert_eq!(choose(&[], Cleaning::Usual), None);
    }
}
