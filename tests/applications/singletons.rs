//! Singletons run once and keep their saved state, through deploys and losses.

pub(crate) mod application;
mod deploys;
mod pauses;
mod saved;

pub(crate) use self::application::*;
