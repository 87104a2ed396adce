//! Scripts that were written from the manual of any release keep working.

use clap::Parser;
use clap::error::ErrorKind;

use crate::commands::Cli;

#[test]
fn every_released_command_line_still_parses() {
    let lines = include_str!("released_lines.txt").lines().filter(|line| line.starts_with("tumen "));
    let mut rejected = Vec::new();
    for line in lines {
        if let Err(err) = Cli::try_parse_from(line.split_whitespace())
            && err.kind() != ErrorKind::DisplayHelp
        {
            rejected.push(format!("{line}\n{err}"));
        }
    }
    assert!(rejected.is_empty(), "{}", rejected.join("\n"));
}
