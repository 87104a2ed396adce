//! Asks the operator to type a word before a command abandons data.

use std::io::{self, IsTerminal, Write};

use clap::Args;

use super::client::CliError;

// The flag of a command that asks at a terminal, and runs unasked in a script. clap would show a doc comment as its help.
#[derive(Debug, Args)]
pub(super) struct Consent {
    /// Do not ask for confirmation. The command only asks when it runs in a terminal.
    #[arg(long)]
    yes: bool,
}

impl Consent {
    /// Shows a sentence about the loss, and fails unless the operator accepts it.
    pub(super) fn ask(&self, loss: &str) -> Result<(), CliError> {
        // A script that redirects errors would wait for the answer to a question that nobody sees.
        if self.yes || !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            return Ok(());
        }
        ask(&format!("{loss}\nType yes to continue"), |typed| typed == "yes")
    }
}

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
