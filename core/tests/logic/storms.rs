//! Number and seeds of the random-failure runs ("storms") of a test.
//!
//! - `TUMEN_STORMS_TIMES=n` runs n times as many storms as usual in every test.
//! - `TUMEN_SEEDS=n` runs n storms, and `TUMEN_FIRST_SEED=seed` begins with that seed: for one test at a time.

use std::io::Write;
use std::ops::Range;

use tumen_core::self_checks::{self, Finding};

/// Returns the seeds of a test that usually runs `usual` storms. From then on, the marks that it reaches are noted.
///
/// # Panics
/// A variable is not a number.
pub(crate) fn seeds(usual: u64) -> Range<u64> {
    self_checks::listen(note);

    let number = |name: &str| {
        let text = std::env::var(name).ok()?;
        Some(text.parse::<u64>().unwrap_or_else(|_| panic!("{name} is a number, not {text:?}")))
    };
    let count = number("TUMEN_SEEDS").unwrap_or(usual * number("TUMEN_STORMS_TIMES").unwrap_or(1));
    let first = number("TUMEN_FIRST_SEED").unwrap_or(0);
    first..first + count
}

/// Fails the test for a broken invariant, and appends a mark to the file that `.ci/marks` reads.
#[allow(clippy::disallowed_types, reason = "a test may write a file")]
fn note(finding: Finding<'_>) {
    let text = match finding {
        Finding::Broken(broken) => panic!("{broken}"),
        Finding::Mark(text) => text,
    };
    let Some(path) = std::env::var_os("SELF_CHECKS_FILE") else { return };

    let line = format!("{}\t{text}\n", std::thread::current().name().unwrap_or("unnamed"));
    let mut file = std::fs::File::options().create(true).append(true).open(path).unwrap();
    file.write_all(line.as_bytes()).unwrap();
}
