//! `tumen completions`: prints scripts that complete commands and flags in a shell.

use std::io::{self, Write};
use std::process::ExitCode;

use clap::{Args, Command};
use clap_complete::Shell;

use super::client::CliError;
use super::output::ignore_broken_pipe;

/// Options of `tumen completions`.
#[derive(Debug, Args)]
#[command(after_help = "For bash, add this line to ~/.bashrc:
  source <(tumen completions bash)
For zsh, write the script to a directory in $fpath:
  tumen completions zsh > ~/.zfunc/_tumen
For fish, run:
  tumen completions fish > ~/.config/fish/completions/tumen.fish")]
pub(super) struct CompletionsArgs {
    /// Shell to generate the script for.
    shell: Shell,
}

/// Writes the script to stdout.
pub(super) fn run(args: &CompletionsArgs, command: &Command) -> Result<ExitCode, CliError> {
    // Some generators include hidden commands.
    let visible = command.get_subcommands().filter(|command| !command.is_hide_set()).cloned();
    let mut visible = Command::new("tumen").version(env!("CARGO_PKG_VERSION")).subcommands(visible);
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut visible, "tumen", &mut script);
    let mut out = io::stdout().lock();
    let written = out.write_all(&script).and_then(|()| out.flush());
    ignore_broken_pipe(written.map(|()| ExitCode::SUCCESS).map_err(CliError::from))
}
