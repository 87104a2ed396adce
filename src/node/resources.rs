//! The application's resources, such as pools and clients: one value of each type for a node.

use std::any::{Any, TypeId, type_name};
use std::sync::Arc;

use tumen_core::{NodeName, SortedMap};

use super::handle::Node;
use crate::error::{Error, Result};

type Resource = Arc<dyn Any + Send + Sync>;
type Create = Box<dyn FnOnce(&NodeName) -> Resource + Send>;

/// The resources of a builder.
pub(crate) struct Providers(SortedMap<TypeId, Create>);

/// The resources of a node.
pub(crate) struct Resources(SortedMap<TypeId, Resource>);

impl Providers {
    pub(super) const fn new() -> Self {
        Self(SortedMap::new())
    }

    pub(crate) fn add<T: Send + Sync + 'static>(
        &mut self,
        create: impl FnOnce(&NodeName) -> T + Send + 'static,
    ) {
        self.0.insert(TypeId::of::<T>(), Box::new(|node| Arc::new(create(node))));
    }

    pub(crate) fn create(self, node: &NodeName) -> Resources {
        Resources(self.0.into_iter().map(|(id, create)| (id, create(node))).collect())
    }
}

impl Node {
    /// Returns the resource of this type that [`Builder::provide`](super::Builder::provide) gave the node. Handlers use
    /// `cx.get::<T>()`.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # struct Database;
    /// # async fn f(node: Node) -> Result<()> {
    /// let database = node.resource::<Database>()?; // the value of `.provide(Database)`
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The node has no such resource. That is a failure and no rejection, because another deploy can mend it.
    pub fn resource<T: Send + Sync + 'static>(&self) -> Result<Arc<T>> {
        let found = self.inner.resources.0.get(&TypeId::of::<T>()).cloned();
        found.and_then(|resource| resource.downcast().ok()).ok_or_else(|| {
            Error::unable(format_args!(
                "{} has no resource of the type {}; pass one to Builder::provide on all nodes",
                self.name(),
                type_name::<T>()
            ))
        })
    }
}
