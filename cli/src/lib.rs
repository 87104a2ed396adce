//! The command `tumen`: see `tumen --help`.
//!
//! ```text
//! commands ─┬─▶ bench ─▶ demo ─▶ child_process      processes on this machine
//!           └─▶ the library `tumen`                 a node in this process
//! ```
//!
//! This library is no API. It exists because Cargo compiles a library beside its dependencies, and a program only after them.

mod authority;
mod bench;
mod child_process;
mod commands;
mod demo;

#[doc(hidden)]
pub use commands::main;
