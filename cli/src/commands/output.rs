//! Output of the commands: results go to stdout, everything else to stderr.

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use comfy_table::{ContentArrangement, Table, presets};

use super::client::{CliError, ParsedResponse};

/// Prints a message to stderr.
pub(super) fn print_error(what: &impl Display) {
    // A closed stderr leaves no place to report the error to.
    let _ = writeln!(io::stderr(), "tumen: {what}");
}

/// Writes a line to stdout and flushes it.
pub(super) fn print_line(what: impl Display) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{what}")?;
    out.flush()
}

/// Formats a time in UTC: `2027-01-05T19:30:00Z`.
pub(super) fn time_text(unix_ms: u64) -> String {
    // The format ends with the year 9999.
    let time = UNIX_EPOCH + Duration::from_millis(unix_ms.min(253_402_300_799_000));
    humantime::format_rfc3339_seconds(time).to_string()
}

/// Prints a response: as text for people, or as the node's JSON for programs.
pub(super) fn show<T>(
    response: &ParsedResponse<T>,
    json: bool,
    for_people: impl FnOnce(&T) -> String,
) -> Result<(), CliError> {
    if let Some(caveat) = response.caveat {
        print_error(&caveat);
    }
    let text = if json { response.raw.trim_end().to_owned() } else { for_people(&response.value) };
    Ok(print_line(text)?)
}

/// Formats columns under headings, without lines, so that `grep` and `awk` can process the output.
pub(super) fn table<const N: usize>(
    headings: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_content_arrangement(ContentArrangement::Dynamic)
        .set_header(headings);
    table.add_rows(rows);
    table.column_iter_mut().for_each(|column| {
        column.set_padding((0, 2));
    });
    table.trim_fmt()
}

/// Treats a closed stdout as success, because a reader such as `head` may stop early.
pub(super) fn ignore_broken_pipe(result: Result<ExitCode, CliError>) -> Result<ExitCode, CliError> {
    match result {
        Err(CliError::Output(reason)) if reason.kind() == io::ErrorKind::BrokenPipe => Ok(ExitCode::SUCCESS),
        done => done,
    }
}
