//! The application's resources, such as pools and clients: one value of each type for a node.

use std::any::{Any, TypeId};
use std::sync::Arc;

use tumen_core::{NodeName, SortedMap};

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

    /// Adds a resource that other nodes have too.
    #[cfg(feature = "testing")]
    pub(crate) fn share(&mut self, resource: Resource) {
        self.0.insert((*resource).type_id(), Box::new(|_| resource));
    }

    pub(crate) fn create(self, node: &NodeName) -> Resources {
        Resources(self.0.into_iter().map(|(id, create)| (id, create(node))).collect())
    }
}

impl Resources {
    pub(super) fn get<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        Arc::clone(self.0.get(&TypeId::of::<T>())?).downcast().ok()
    }
}
