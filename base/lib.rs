//! Time, randomness, tasks, encodings and system calls, as tumen's storage and actors use them.
//!
//! A simulated run follows from its seed as long as its code takes these from here.
//!
//! Log lines name a target below `tumen_actors`, because users' log filters select them by it.

pub mod cache_hint;
pub mod clock;
pub mod codec;
pub mod durable;
pub mod histogram;
pub mod maintenance_timer;
pub mod opaque;
pub mod platform;
pub mod private_files;
pub mod self_checks;
pub mod task;
pub mod watch;
