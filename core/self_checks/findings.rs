//! Where broken invariants and reached marks go. No decision depends on either, so this file may write.

use std::io::Write;
use std::sync::OnceLock;

/// The result of a `validate`.
pub type Validity = Result<(), Broken>;

/// An invariant that doesn't hold.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} in {module}: {text}", Self::HEADLINE)]
pub struct Broken {
    module: &'static str,
    text: String,
}

impl Broken {
    /// The words by which tests find it in a node's log.
    pub const HEADLINE: &str = "broken invariant";

    pub(crate) fn new(module: &'static str, text: String) -> Self {
        Self { module, text }
    }
}

static REPORTER: OnceLock<fn(&Broken)> = OnceLock::new();

/// From now on, this process passes broken invariants to `reporter` and continues. Each node calls it as it starts.
pub fn report_to(reporter: fn(&Broken)) {
    REPORTER.get_or_init(|| reporter);
}

/// Passes a broken invariant to the reporter.
///
/// # Panics
/// No node has started in this process, so a test drives the state machine itself.
#[track_caller]
pub fn report(broken: &Broken) {
    match REPORTER.get() {
        Some(reporter) => reporter(broken),
        None => panic!("{broken}"),
    }
}

/// Appends a mark to the file that `TUMEN_MARKS` names, if it is set.
pub fn note_mark(text: &str) {
    let Some(path) = std::env::var_os("TUMEN_MARKS") else { return };

    // One write for the line, because many processes append at once. A mark that is lost here shows as unreached.
    let file = std::fs::File::options().create(true).append(true).open(path);
    let _ = file.and_then(|mut file| file.write_all(format!("{text}\n").as_bytes()));
}
