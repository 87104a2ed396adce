//! Starts the running test again in another process: to have a process for itself, or to play a node of its cluster.
//!
//! A process can run only one node on the real network. The second process runs the same test function, which finds out
//! from the environment what it is there for. So no test exists only as an entry point.

use std::process::{Command, Stdio};

/// Set in a process that runs one test only.
const IS_ALONE: &str = "TEST_HAS_OWN_PROCESS";

/// Returns the command that runs this test alone. Call it on the test's own thread, which has the test's name.
/// Waits while each core has a test with nodes.
pub fn command() -> Command {
    crate::turns::wait();

    let thread = std::thread::current();
    // Only the name of a test has a path. With another name the process would run no test, and succeed.
    let test = thread.name().filter(|name| name.contains("::")).expect("this is the thread of a test");
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test, "--include-ignored", "--nocapture"]).env(IS_ALONE, "1");
    crate::node::isolate(&mut command);
    command
}

/// Runs this test in a process of its own, and returns `true` when it has passed there. In that process it returns `false`.
///
/// ```text
/// if own_process::has_passed() {
///     return;
/// }
/// ```
///
/// # Panics
/// The test failed.
#[must_use]
pub fn has_passed() -> bool {
    if std::env::var_os(IS_ALONE).is_some() {
        return false;
    }
    // A pipe would stay open for as long as a process lives that a failed test has left behind.
    let log = tempfile::NamedTempFile::new().unwrap();
    let output = || log.as_file().try_clone().unwrap();
    let status = command().stdin(Stdio::null()).stdout(output()).stderr(output()).status().unwrap();
    let text = String::from_utf8_lossy(&std::fs::read(log.path()).unwrap()).into_owned();
    assert!(status.success() && text.contains("ok. 1 passed"), "{status}\n{text}");
    true
}

/// If the environment has `variable`, runs `role` with its value and exits the process. Otherwise it does nothing.
pub fn play_role(variable: &str, role: fn(&str)) {
    let Ok(value) = std::env::var(variable) else { return };
    // The test's thread may be inside a runtime, and the role may start its own.
    let ended = std::thread::spawn(move || role(&value)).join();
    std::process::exit(i32::from(ended.is_err()));
}
