//! Prints a message when Ctrl-C interrupts a long command.

use std::process::exit;

use super::output::print_error;

/// Exit code of a process that Ctrl-C has terminated.
const INTERRUPTED: i32 = 130;

/// On Ctrl-C, calls `on_end`, prints its result to stderr and exits. Without this, Ctrl-C terminates the process
/// without a message.
pub(super) fn on_interrupt(on_end: impl FnOnce() -> String + Send + 'static) {
    let wait = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
        // If the handler cannot be installed, Ctrl-C terminates the process without a message.
        if let Ok(runtime) = runtime
            && runtime.block_on(tokio::signal::ctrl_c()).is_ok()
        {
            print_error(&on_end());
            exit(INTERRUPTED);
        }
    };
    drop(std::thread::Builder::new().name("interrupt".into()).spawn(wait));
}
