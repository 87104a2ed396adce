//! Takes the place of a file that doesn't open. It may have had any key, so each read fails that no newer run answers.

use super::{INDEXED_LEN, SortedFile};
use crate::table::cell::{Cell, Cells};
use crate::table::error::{Result, TableError};

pub(in crate::table) struct RefusedFile(pub(in crate::table) TableError);

impl SortedFile for RefusedFile {
    fn key_range(&self) -> (&[u8], &[u8]) {
        (&[], &[u8::MAX; INDEXED_LEN])
    }

    fn get(&self, _: &[u8]) -> Result<Option<Cell>> {
        Err(self.0.clone())
    }

    fn from(&self, _: &[u8], _: bool) -> Cells {
        self.all()
    }

    fn all(&self) -> Cells {
        Box::new(std::iter::once(Err(self.0.clone())))
    }

    fn reopen(&self) {}
}
