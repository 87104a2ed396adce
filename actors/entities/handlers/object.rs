//! An entity's object in memory. A panic of its destructor doesn't reach the other entities of its partition.

use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::calls::worker::panic_text;
use crate::entities::kind::LiveEntity;

/// It is `None` only while it is dropped.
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
