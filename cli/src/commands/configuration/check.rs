//! `tumen config check`: checks a node's configuration file without starting a node.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use tumen::config::{Config, Layer};
use tumen_actors::transport::tls::Credentials;

use crate::commands::client::CliError;
use crate::commands::node::preset;
use crate::commands::output::print_line;

/// Options of `tumen config check`.
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// TOML file, as given to `tumen node --config`.
    #[arg(value_name = "FILE", value_parser = crate::commands::paths::parser())]
    file: PathBuf,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

/// Reads the file as `tumen node` does, but without flags and environment. A missing node name is no problem here: nodes
/// that share a file get their names from elsewhere.
pub(crate) fn run(args: &CheckArgs) -> Result<ExitCode, CliError> {
    let mut preset = preset();
    preset.say("name", &["node-1".to_owned()]);
    let checked = Config::resolve([preset, Layer::file(&args.file)])
        .and_then(|config| Ok(config.check_start()?.into_iter().chain(expiry_warning(&config)).collect()));

    let (mut problems, warnings): (Vec<String>, Vec<String>) = match checked {
        Ok(warnings) => (Vec::new(), warnings),
        Err(errors) => (errors.problems().iter().map(ToString::to_string).collect(), Vec::new()),
    };
    problems.sort_by_key(|problem| line_of(problem, &args.file));
    let is_valid = problems.is_empty();

    if args.json {
        print_line(serde_json::json!({
            "file": args.file.display().to_string(), "valid": is_valid, "problems": problems, "warnings": warnings,
        }))?;
    } else {
        problems.iter().try_for_each(print_line)?;
        warnings.iter().try_for_each(|warning| print_line(format_args!("warning: {warning}")))?;
        let file = args.file.display();
        match problems.len() {
            0 => print_line(format_args!("{file} is valid"))?,
            1 => print_line(format_args!("{file} has 1 problem; a node does not start with it"))?,
            count => print_line(format_args!("{file} has {count} problems; a node does not start with it"))?,
        }
    }

    Ok(if is_valid { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn expiry_warning(config: &Config) -> Option<String> {
    let files = config.tls_files().filter(|files| files.fingerprint().is_some())?;
    let expiry = Credentials::read_for(&files, None).ok()?.expiry;
    expiry.left().is_none_or(|left| left < config.tls_expiry_warning).then(|| expiry.describe())
}

/// The line that a problem names. A problem without a line sorts first.
fn line_of(problem: &str, file: &Path) -> usize {
    let position = problem.strip_prefix(&format!("{} line ", file.display()));
    let line = position.and_then(|position| position.split(':').next()?.parse().ok());
    line.unwrap_or(0)
}
