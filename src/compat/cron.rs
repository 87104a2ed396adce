//! The stored text of a cron expression that nodes before 0.1.8 read otherwise.

const CHANGED_MARK: &str = " (as of 0.1.8)";

/// Makes the text differ from theirs, so that each version computes the next run anew.
#[cfg(feature = "cron")]
pub(crate) fn mark_changed(text: &mut String) {
    text.push_str(CHANGED_MARK);
}

/// Returns the expression as the program wrote it.
pub(crate) fn as_written(stored: &str) -> &str {
    stored.strip_suffix(CHANGED_MARK).unwrap_or(stored)
}
