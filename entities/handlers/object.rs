//! Wraps an entity's in-memory object, so that a panic in its destructor doesn't affect the other entities of the
//! partition.

use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};

use tumen_actors::supervision::panic_text;

use crate::kind::LiveEntity;

/// The `Option` is `None` only during the drop.
pub(crate) struct Object(Option<Box<dyn LiveEntity>>);

impl Object {
    pub(crate) fn new(entity: Box<dyn LiveEntity>) -> Self {
        Self(Some(entity))
    }
}

impl Deref for Object {
    type Target = dyn LiveEntity;

    fn deref(&self) -> &Self::Target {
        self.0.as_deref().expect("it is not dropped yet")
    }
}

impl DerefMut for Object {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.0.as_deref_mut().expect("it is not dropped yet")
    }
}

impl Drop for Object {
    fn drop(&mut self) {
        let entity = self.0.take();
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| drop(entity))) {
            tracing::warn!(error = panic_text(&*panic), "destructor of an entity panicked");
        }
    }
}
