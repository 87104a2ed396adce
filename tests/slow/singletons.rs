//! The slow tests of singletons.

#[path = "../applications/singletons/application.rs"]
mod application;
mod losses;
mod storm;

use self::application::*;
