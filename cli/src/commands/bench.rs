//! `tumen bench`: runs the program `tumen-bench`, which has the benchmarks.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use clap::Args;

use super::output::print_error;

/// Options of `tumen bench`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(super) struct BenchArgs {
    /// The benchmark and its options. `tumen bench --help` lists them.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Replaces this process with the `tumen-bench` in the folder of this program. Returns only on failure.
pub(super) fn run(args: &BenchArgs) -> ExitCode {
    // A program from elsewhere in the `PATH` might measure another version, or another profile.
    let program = match std::env::current_exe() {
        Ok(own) => own.with_file_name("tumen-bench"),
        Err(err) => {
            print_error(&format!("cannot find the folder of this program: {err}"));
            return ExitCode::FAILURE;
        }
    };

    let err = Command::new(&program).args(&args.arguments).exec();
    let program = program.display();
    if err.kind() == io::ErrorKind::NotFound {
        print_error(&format!(
            "the benchmarks are a separate program, and {program} is missing; in a checkout of tumen, install it with \
             `cargo install --path bench`, or run `cargo run --release -p tumen-bench -- --help`"
        ));
    } else {
        print_error(&format!("cannot run {program}: {err}"));
    }
    ExitCode::FAILURE
}
