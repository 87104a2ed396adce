//! A program without the feature `entities` behaves like one that has registered no kind of entity.

use std::sync::Arc;

use tumen_actors::extension::Extension;
#[cfg(feature = "http")]
use tumen_core::entities::EntityRecord;
use tumen_core::entities::messages::requests::Backlog;

pub(crate) struct RegisteredKinds;

impl RegisteredKinds {
    pub(crate) const NONE: Self = Self;

    #[cfg(feature = "testing")]
    pub(crate) const fn remove(&mut self, _name: &str) -> bool {
        false
    }

    pub(crate) const fn finish(self, _runs_twice: bool, _release: Option<&str>) -> OwnKinds {
        OwnKinds
    }
}

#[derive(Clone)]
pub(crate) struct OwnKinds;

impl OwnKinds {
    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::empty()
    }

    pub(crate) const fn extension(&self) -> Option<Arc<dyn Extension>> {
        None
    }

    pub(crate) fn backlog(&self) -> Backlog {
        Backlog::default()
    }

    #[cfg(feature = "http")]
    pub(crate) const fn check(&self, _: &EntityRecord) -> Result<(), String> {
        Ok(())
    }
}
