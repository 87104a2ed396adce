//! Sets of shards stay even, change their count while they run, and give no key two owners.

mod application;
mod casts;
mod mappings;
mod resizes;
mod spreading;

pub(crate) use self::application::*;
