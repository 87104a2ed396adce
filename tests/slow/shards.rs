//! The slow tests of sets of shards.

#[path = "../applications/shards/application.rs"]
mod application;
mod resizes;
mod spreading;

pub(crate) use self::application::*;
