//! Commands for topics and groups. `publishing` lists them, and publishes a message.

pub(crate) mod publishing;
