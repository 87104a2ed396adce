//! A command that destroys data says what it will destroy. It then asks at a terminal, and needs `--yes` in a script.

use std::io::{self, IsTerminal, Write};

use clap::Args;

use super::client::CliError;
use super::output::print_error;

// The flag of a command that destroys data. clap would show a doc comment as its help.
#[derive(Debug, Args)]
pub(super) struct Consent {
    /// Do not ask for confirmation. Without a terminal, the command destroys nothing unless you pass this flag.
    #[arg(long)]
    yes: bool,
}

impl Consent {
    /// Shows a sentence about the loss, and fails unless the operator accepts it.
    pub(super) fn ask(&self, loss: &str) -> Result<(), CliError> {
        self.ask_for("yes", loss)
    }

    /// As [`Self::ask`], but the operator types the name of what is lost.
    pub(super) fn ask_for(&self, name: &str, loss: &str) -> Result<(), CliError> {
        if self.yes {
            print_error(&loss);
            return Ok(());
        }
        ask_for(name, loss)
    }
}

/// Shows the loss, and fails unless the operator types `word` at a terminal.
pub(super) fn ask_for(word: &str, loss: &str) -> Result<(), CliError> {
    writeln!(io::stderr(), "{loss}")?;
    require_terminal("--yes")?;
    ask(&format!("Type {word} to continue"), |typed| typed == word)
}

/// Fails without a terminal. The error names the flag that replaces the confirmation.
pub(super) fn require_terminal(flag: &str) -> Result<(), CliError> {
    // A script that redirects errors would wait for the answer to a question that nobody sees.
    if io::stdin().is_terminal() && io::stderr().is_terminal() {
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
