//! Chooses rows that are spread over an index's distinct values, and a few neighbouring entities.
//!
//! ```text
//!  first ····································· last      a span is split between two values,
//!  first ········ below │ above ·············· last      and the rows on both sides join the sample
//! ```

use futures_util::future::{try_join, try_join_all};
use tumen_actors::clock;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::indexes::requests::RowRange;
use tumen_core::entities::indexes::split_between;
use tumen_core::partitions::request::CallError;
use tumen_core::sorting::SharedSort;

use super::comparison::{Compared, Evidence, IndexRow, IndexSource};
use super::index::Index;
use crate::kind::index_functions::RoundError;

/// An entity counts once more for each such part of its length, in bytes. That bounds the memory of a sample.
const COUNTED_LEN: usize = 32 << 10;

/// The first and the last row of a range.
struct Span {
    low: IndexRow,
    high: IndexRow,
}

impl Index {
    /// Compares about `size` rows and half as many entities of a partition with this program's function.
    ///
    /// # Errors
    /// The partition does not respond, or the function hangs.
    pub async fn sample(&self, source: &dyn IndexSource, size: usize) -> Result<Compared, RoundError> {
        let rows = self.sample_rows(source, size).await?;

        // Only entities show that rows are missing. Their keys are hashed to partitions, so neighbours are as good as any.
        let start = clock::random_u64().checked_rem(rows.len() as u64);
        let after = start.map_or("", |at| rows[at as usize].1.id());
        let mut entities = source.entities(after.into(), size / 2).await?;
        if entities.len() < size / 2 && !after.is_empty() {
            let first = source.entities(String::new(), size / 2 - entities.len()).await?;
            entities.extend(first.into_iter().filter(|record| record.id() <= after));
        }

        let count = count_of(&rows) + entities.len();
        Ok(Compared { count, wrong: self.compare(source, Evidence { entities, rows }).await? })
    }

    async fn sample_rows(
        &self,
        source: &dyn IndexSource,
        size: usize,
    ) -> Result<Vec<(IndexRow, EntityRecord)>, CallError> {
        let all = RowRange { start: Vec::new(), end: vec![u8::MAX] };
        let ends = try_join(source.seek(all.clone(), false), source.seek(all, true)).await?;
        let (Some(low), Some(high)) = ends else { return Ok(Vec::new()) };

        let mut rows = Vec::new();
        let mut spans = vec![Span { low, high }];
        while !spans.is_empty() {
            self.add_ends(source, &spans, &mut rows).await?;

            let mut splits = Vec::new();
            for span in spans {
                let point = split_between(&span.low.value, &span.high.value, clock::random_u64());
                splits.extend(point.map(|point| (point, span)));
            }
            // The first parts of a tuple come first.
            splits.shared_sort_by_key(|(point, _)| point.len());
            splits.truncate(size.saturating_sub(count_of(&rows)).div_ceil(2));

            let halves: Vec<_> = splits.into_iter().map(|(point, span)| span.split(source, point)).collect();
            spans = try_join_all(halves).await?.into_iter().flatten().flatten().collect();
        }
        Ok(rows)
    }

    async fn add_ends(
        &self,
        source: &dyn IndexSource,
        spans: &[Span],
        rows: &mut Vec<(IndexRow, EntityRecord)>,
    ) -> Result<(), CallError> {
        let mut ends = Vec::new();
        for end in spans.iter().flat_map(|span| [&span.low, &span.high]) {
            if !ends.contains(end) && rows.iter().all(|(row, _)| row != end) {
                ends.push(end.clone());
            }
        }

        let reads: Vec<_> = ends.iter().map(|row| source.entity(self.id_of(&row.key))).collect();
        for (row, record) in ends.into_iter().zip(try_join_all(reads).await?) {
            let record = record.unwrap_or_else(|| EntityRecord::deletion(&self.id_of(&row.key)));
            rows.push((row, record));
        }
        Ok(())
    }
}

impl Span {
    /// A half is `None` if a write has removed its rows.
    async fn split(self, source: &dyn IndexSource, point: Vec<u8>) -> Result<[Option<Self>; 2], CallError> {
        let Self { low, high } = self;
        let below = source.seek(RowRange { start: low.to_bytes(), end: point.clone() }, true);
        let above = source.seek(RowRange { start: point, end: [high.to_bytes(), vec![0]].concat() }, false);
        let (below, above) = try_join(below, above).await?;
        Ok([below.map(|below| Self { low, high: below }), above.map(|above| Self { low: above, high })])
    }
}

fn count_of(rows: &[(IndexRow, EntityRecord)]) -> usize {
    rows.iter().map(|(_, record)| 1 + record.as_bytes().len() / COUNTED_LEN).sum()
}
