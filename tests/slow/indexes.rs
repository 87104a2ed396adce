//! The slow tests of indexes.

#[path = "../applications/indexes/application.rs"]
mod application;
mod builds;
mod deploys;
mod storm;

use self::application::*;
