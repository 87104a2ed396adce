//! `tumen-bench`, which `tumen bench` runs: clusters of child processes on this machine, under load.
//!
//! It is a program of its own, so that a build of the command `tumen` doesn't compile the benchmarks.
//!
//! ```text
//! tumen-bench NAME               a benchmark, which starts this program again for each of its processes:
//!   ├ tumen-bench bench-child    a process that takes the benchmark's orders
//!   └ tumen-bench node           the same as `tumen node`
//! ```

mod bench;
mod command;

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::env::args_os;
use std::process::ExitCode;

use clap::Parser;
use mimalloc::MiMalloc;

use self::command::{BenchArgs, ChildArgs};

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

/// mimalloc with a counter, so that `route` measures allocations instead of claiming that there are
/// none.
struct Counting;

#[allow(unsafe_code, reason = "GlobalAlloc is an unsafe trait; every call is forwarded to mimalloc")]
// SAFETY: every call is forwarded to `MiMalloc` with unchanged arguments. The counter is a thread-local integer without a
// destructor and allocates nothing.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller fulfils the contract of `GlobalAlloc`, which is also that of `MiMalloc`.
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: as above.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: as above; `pointer` came from `MiMalloc`.
        unsafe { MiMalloc.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: as above; `pointer` came from `MiMalloc`.
        unsafe { MiMalloc.realloc(pointer, layout, size) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn main() -> ExitCode {
    // The benchmarks open hundreds of connections.
    tumen_actors::platform::open_files::raise_limit();
    match args_os().nth(1).unwrap_or_default().to_str() {
        Some("node") => tumen_cli::main(),
        Some("bench-child") => command::run_child(ChildArgs::parse_from(args_os().skip(1))),
        _ => command::run_bench(&BenchArgs::parse(), || ALLOCATIONS.get()),
    }
}
