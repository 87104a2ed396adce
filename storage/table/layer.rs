//! One level of a table in memory, for entities, values or the items of one collection. It hides the levels below.

use std::ops::RangeBounds;

use smallvec::SmallVec;
use tumen_core::table::{CollectionId, Row, merge};

use super::Bounds;
use super::collections::{Collection, is_resident};
use super::overlay::LoggedItems;
use super::reader::{Keyed, Reader};
use super::row_set::{AnyRow, RowSet};

type RowsIn<'a, R> = Box<dyn Iterator<Item = &'a R> + 'a>;

/// The overlay and the write buffers, the newest first.
pub(super) type Layers<'a, R> = SmallVec<&'a dyn Layer<R>, 3>;

pub(super) trait Layer<R> {
    /// `None`: the levels below decide.
    fn find(&self, key: &[u8]) -> Option<Option<&R>>;

    /// Its rows in a range, without deletions. Only items can be read in descending order.
    fn range<'a>(&'a self, bounds: Bounds<'a>, is_descending: bool) -> RowsIn<'a, R>;

    /// True if it hides all rows below.
    fn is_cleared(&self) -> bool {
        false
    }
}

impl Reader<'_> {
    pub(super) fn layers<R: Keyed>(&self) -> Layers<'_, R> {
        let logged = self.logged().map(|logged| R::logged(logged) as &dyn Layer<R>);
        logged
            .into_iter()
            .chain(self.rows().buffers().map(|buffer| R::buffered(buffer) as &dyn Layer<R>))
            .collect()
    }

    pub(super) fn item_layers(&self, id: CollectionId) -> impl Iterator<Item = &dyn Layer<Row>> {
        let logged = self.logged().and_then(|logged| logged.collections.get(&id));
        let resident = is_resident(id).then(|| &*self.rows().resident);
        let committed = resident.into_iter().chain(self.rows().buffers().map(|buffer| &buffer.collections));
        let committed = committed.filter_map(move |it| it.by_id.get(&id)).map(|it| &**it as &dyn Layer<Row>);
        logged.map(|logged| logged as &dyn Layer<Row>).into_iter().chain(committed)
    }
}

/// The rows that these layers show in a range, if `below` has the rows under them.
pub(super) fn visible<'a, R: AnyRow>(
    layers: &[&'a dyn Layer<R>],
    below: RowsIn<'a, R>,
    bounds: Bounds<'a>,
    is_descending: bool,
) -> RowsIn<'a, R> {
    layers.iter().rfold(below, |below, &layer| match layer.is_cleared() {
        true => layer.range(bounds, is_descending),
        false => {
            let below = below.filter(move |row| layer.find(row.key()).is_none());
            Box::new(merge(below, layer.range(bounds, is_descending), is_descending))
        }
    })
}

fn unless_deleted<R: AnyRow>(row: &R) -> Option<&R> {
    (!row.is_deletion()).then_some(row)
}

fn is_within<R: AnyRow>(row: &R, bounds: Bounds<'_>) -> bool {
    RangeBounds::<[u8]>::contains(&bounds, row.key())
}

fn directed<'a>(
    items: impl DoubleEndedIterator<Item = &'a Row> + 'a,
    is_descending: bool,
) -> RowsIn<'a, Row> {
    if is_descending { Box::new(items.rev()) } else { Box::new(items) }
}

impl<R: AnyRow> Layer<R> for foldhash::HashSet<R> {
    fn find(&self, key: &[u8]) -> Option<Option<&R>> {
        self.get(key).map(unless_deleted)
    }

    fn range<'a>(&'a self, bounds: Bounds<'a>, _: bool) -> RowsIn<'a, R> {
        let mut rows: Vec<&R> =
            self.iter().filter(|row| !row.is_deletion() && is_within(*row, bounds)).collect();
        rows.sort_unstable();
        Box::new(rows.into_iter())
    }
}

impl<R: AnyRow> Layer<R> for RowSet<R> {
    fn find(&self, key: &[u8]) -> Option<Option<&R>> {
        Self::find(self, key).map(unless_deleted)
    }

    fn range<'a>(&'a self, bounds: Bounds<'a>, _: bool) -> RowsIn<'a, R> {
        Box::new(self.from(bounds.0).take_while(move |row| is_within(*row, bounds)))
    }
}

impl Layer<Row> for LoggedItems {
    fn find(&self, key: &[u8]) -> Option<Option<&Row>> {
        self.items.get(key).map(unless_deleted).or_else(|| self.is_cleared().then_some(None))
    }

    fn range<'a>(&'a self, bounds: Bounds<'a>, is_descending: bool) -> RowsIn<'a, Row> {
        directed(self.items.range::<[u8], _>(bounds).filter(|item| !item.is_deletion()), is_descending)
    }

    fn is_cleared(&self) -> bool {
        self.clears > 0
    }
}

impl Layer<Row> for Collection {
    fn find(&self, key: &[u8]) -> Option<Option<&Row>> {
        Self::find(self, key).map(unless_deleted).or_else(|| self.is_cleared.then_some(None))
    }

    fn range<'a>(&'a self, bounds: Bounds<'a>, is_descending: bool) -> RowsIn<'a, Row> {
        directed(self.items.range::<[u8], _>(bounds), is_descending)
    }

    fn is_cleared(&self) -> bool {
        self.is_cleared
    }
}
