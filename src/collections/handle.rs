//! The text that a stored state has in place of a collection: `tumen.SHAPE:ID:HEAD:LEN`.

use std::fmt;

use tumen_core::encoding::Container;
use tumen_core::table::CollectionId;

pub(crate) struct Handle {
    pub(crate) shape: Shape,
    pub(crate) id: CollectionId,
    /// Index of the first item of a list or a queue.
    pub(super) head: u64,
    pub(super) len: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// A list or a queue.
    List,
    Map,
}

impl Handle {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.strip_prefix("tumen.")?.split(':');
        let name = parts.next()?;
        let shape = [Shape::List, Shape::Map].into_iter().find(|shape| shape.name() == name)?;
        let id = CollectionId::parse(parts.next()?)?;
        let head: u64 = parts.next()?.parse().ok()?;
        let len: u64 = parts.next()?.parse().ok()?;
        // A sequence adds an index to `head` without a check.
        head.checked_add(len).map(|_| Self { shape, id, head, len })
    }
}

impl fmt::Display for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // `check_collections` finds the id in a field of another version by the colons around it.
        write!(f, "tumen.{}:{}:{}:{}", self.shape.name(), self.id, self.head, self.len)
    }
}

impl Shape {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::List => "list",
            Self::Map => "map",
        }
    }

    pub(super) const fn container(self, id: CollectionId) -> Container {
        match self {
            Self::List => Container::List(id.0),
            Self::Map => Container::Map(id.0),
        }
    }
}
