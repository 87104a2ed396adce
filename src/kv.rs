//! The built-in worker `kv` is a key-value store for bytes. It lets you use a cluster before you write any
//! Rust.
//!
//! ```text
//!  PUT /kv/{key}  ─▶ Put, or CompareAndSet with If-Match ─┐
//!  GET /kv/{key}  ─▶ Get                                 ─┼─▶ the key's partition ─▶ Kv
//!  DELETE ..      ─▶ Delete, or CompareAndSet            ─┘
//! ```
//!
//! A node hosts this worker if its builder calls [`kv()`](crate::Builder::kv). The command `tumen node`
//! always hosts it.

pub use crate::worker::kv::{
    CONTENT_TYPE_DEFAULT, CONTENT_TYPE_LEN_MAX, Change, CompareAndSet, Compared, Delete, Get, Kept, Kv,
    PAGE_LEN_MAX, Page, Precondition, Put, Scan, Stored, VALUE_LEN_MAX, Value,
};
