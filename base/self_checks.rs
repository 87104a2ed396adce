//! What a node does with the findings of [`tumen_core::self_checks`]: it writes them down, and continues.
//!
//! A panic would prove nothing here, because a supervisor would restart the actor and the test might still pass.

use std::cell::RefCell;
use std::fs::File;
use std::io::Write;

use tumen_core::self_checks::{self, Finding};

thread_local! {
    /// The nodes of a simulated cluster run on the thread of its test.
    static FIRST_BROKEN: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Makes this process write its findings down. It does nothing in users' builds.
pub fn listen() {
    if self_checks::ARE_ON {
        self_checks::listen(write_down);
    }
}

/// Returns the first invariant that was broken on this thread, and forgets it.
pub fn take_broken() -> Option<String> {
    FIRST_BROKEN.take()
}

fn write_down(finding: Finding<'_>) {
    match finding {
        Finding::Mark(text) => append_to_file(text),
        Finding::Broken(broken) => {
            // What is broken once usually stays so, and would fill the log at each step.
            if FIRST_BROKEN.with_borrow(Option::is_some) {
                return;
            }
            let text = broken.to_string();
            eprintln!("{text}");
            append_to_file(&text);
            FIRST_BROKEN.set(Some(text));
        }
    }
}

/// Appends a line for `.ci/marks` to the file that `SELF_CHECKS_FILE` names, if it is set.
fn append_to_file(text: &str) {
    let Some(path) = std::env::var_os("SELF_CHECKS_FILE") else { return };

    // One write for the whole line, because many processes append concurrently.
    let line = format!("{}\t{text}\n", std::thread::current().name().unwrap_or("unnamed"));
    let file = File::options().create(true).append(true).open(path);
    if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
        eprintln!("can't write to SELF_CHECKS_FILE, so its report will lack a line: {error}");
    }
}
