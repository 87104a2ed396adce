//! The slow tests of singletons.

#[path = "../applications/singletons/application.rs"]
mod application;
mod losses;
mod storm;

pub(crate) use self::application::*;
