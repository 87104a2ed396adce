//! `tumen token`: prints the HTTP token that a node on this machine has generated.

use std::path::PathBuf;
use std::process::ExitCode;

use tumen::config::{GeneratedSecret, Secret};

use crate::commands::client::CliError;
use crate::commands::output::print_line;

/// Writes the token to stdout.
pub(crate) fn run() -> Result<ExitCode, CliError> {
    let reason = "no generated token was found; start a node without http_token, and run this command as the same user, \
        with TUMEN_STATE_DIR set to the node's state_dir if it has one";
    let token = generated().ok_or_else(|| CliError::Token(reason.to_owned()))?;
    print_line(token.expose())?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the generated token of the nodes that have this command's environment.
pub(crate) fn generated() -> Option<Secret> {
    let state_dir = std::env::var_os("TUMEN_STATE_DIR").filter(|dir| !dir.is_empty()).map(PathBuf::from);
    GeneratedSecret::Token.read(state_dir.as_deref())
}
