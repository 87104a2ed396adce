//! Number and seeds of the random-failure runs ("storms") of a test.
//!
//! - `TUMEN_STORMS_TIMES=n` runs n times as many storms as usual in every test.
//! - `TUMEN_STORMS=n` runs n storms, and `TUMEN_FIRST_STORM=seed` begins with that seed: for one test at a time.

use std::ops::Range;

/// Returns the seeds of a test that usually runs `usual` storms.
///
/// # Panics
/// A variable is not a number.
pub(crate) fn seeds(usual: u64) -> Range<u64> {
    let number = |name: &str| {
        let text = std::env::var(name).ok()?;
        Some(text.parse::<u64>().unwrap_or_else(|_| panic!("{name} is a number, not {text:?}")))
    };
    let count = number("TUMEN_STORMS").unwrap_or(usual * number("TUMEN_STORMS_TIMES").unwrap_or(1));
    let first = number("TUMEN_FIRST_STORM").unwrap_or(0);
    first..first + count
}
