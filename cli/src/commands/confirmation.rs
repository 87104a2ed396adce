//! Asks the operator to type a word before a command gives data up.

use std::io::{self, IsTerminal, Write};

use super::client::CliError;

/// Fails without a terminal. The error names the flag that replaces the confirmation.
pub(super) fn require_terminal(flag: &str) -> Result<(), CliError> {
    if io::stdin().is_terminal() {
        return Ok(());
    }
    Err(CliError::Unconfirmed(format!("there is no terminal for the confirmation; use {flag}")))
}

/// Prints the prompt and reads a line. Fails unless it is the expected one.
pub(super) fn ask(prompt: &str, is_expected: impl FnOnce(&str) -> bool) -> Result<(), CliError> {
    write!(io::stderr(), "{prompt}: ")?;
    let mut typed = String::new();
    io::stdin().read_line(&mut typed)?;
    if is_expected(typed.trim()) {
        Ok(())
    } else {
        Err(CliError::Unconfirmed("the typed text does not match".into()))
    }
}
