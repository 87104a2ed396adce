//! The command `tumen`: see `tumen --help`.
//!
//! This library is no API. It exists because Cargo compiles a library beside its dependencies, and a program only after them.

mod authority;
mod commands;
mod migrations;

#[doc(hidden)]
pub use commands::main;
