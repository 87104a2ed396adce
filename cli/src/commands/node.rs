//! `tumen node`: runs one node, configured by flags, environment and file. The flags are generated from the table of
//! settings.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Arg, ArgAction, ArgMatches, Args, FromArgMatches};
use tumen::__cli::Signals;
use tumen::config::{Config, ConfigErrors, Layer, SETTINGS, Setting, Source, Value};
use tumen::{Node, logs};
use tumen_demo::child_process;

use super::output::{print_error, print_line};

/// Default HTTP address of `tumen node`. The operator commands use the same default.
const HTTP_PRESET: &str = "127.0.0.1:8080";

/// A flag for the program's own child processes, which is not a setting of the node.
const END_WITH_STDIN: &str = "end_with_stdin";
/// Another such flag, for the nodes of `tumen demo`.
const DEMO_BANK: &str = "demo_bank";

/// The flags of `tumen node`. Their values are parsed together with the other sources, so that one message lists all errors.
#[derive(Clone, Debug)]
pub(super) struct NodeArgs {
    flags: Box<Layer>,
    file: Option<PathBuf>,
    /// End the process when its standard input ends. For a node that another process started for its own use.
    end_with_stdin: bool,
    /// Run the bank of the demonstration.
    pub(super) has_bank: bool,
}

impl NodeArgs {
    /// Applies the flags that take effect before the configuration is read.
    pub(super) fn apply_early_flags(self) -> Self {
        if self.end_with_stdin
            && let Err(err) = child_process::end_with_stdin()
        {
            print_error(&format!("this process will not end with the process that started it: {err}"));
        }
        self
    }

    /// Returns the configuration from all sources.
    ///
    /// # Errors
    /// All errors in all sources.
    pub(super) fn config(
        self,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Config, ConfigErrors> {
        let file = self.file.map(|path| Layer::file(&path));
        Config::resolve(
            [Some(preset()), file, Some(Layer::env(environment)), Some(*self.flags)].into_iter().flatten(),
        )
    }
}

/// Defaults that apply to `tumen node` only. Every other source overrides them.
pub(super) fn preset() -> Layer {
    let mut preset = Layer::new(Source::Preset);
    preset.say("http", &[HTTP_PRESET.to_owned()]);
    preset
}

/// Runs a node until it receives a stop signal.
pub(super) async fn run_node(config: Config, has_bank: bool) -> ExitCode {
    let receivers = Signals::new().and_then(|signals| Ok((signals, Signals::new()?)));
    let (signals, while_starting) = match receivers {
        Ok(receivers) => receivers,
        Err(err) => {
            print_error(&err);
            return ExitCode::FAILURE;
        }
    };

    // Log lines go to stderr. stdout is reserved for the line that reports that the node is ready.
    if let Err(err) = logs::init(config.log, &config.log_filter) {
        print_error(&err);
    }
    for warning in config.warnings() {
        tracing::warn!("{warning}");
    }

    // `kv` is left out in `available` mode, because it cannot merge two values that both sides of a network partition wrote
    // to a key.
    let available = config.consistency.is_available();
    let builder = Node::configured(config).echo();
    let builder = if has_bank { tumen_demo::with_bank(builder) } else { builder };

    let starting = tokio::spawn(end_while_starting(while_starting));
    let started = if available { builder } else { builder.kv() }.start().await;
    starting.abort();
    let node = match started {
        Ok(node) => node,
        Err(error) => {
            print_error(&error.to_string());
            // As for an invalid setting, a restart would not help.
            return if matches!(error, tumen::Error::Config(_)) {
                ExitCode::from(2)
            } else {
                ExitCode::FAILURE
            };
        }
    };

    child_process::TRANSPORT.get_or_init(|| node.runtime().transport().clone());
    let starting_node = node.clone();
    let ready = tokio::spawn(async move {
        if starting_node.ready().await.is_ok() {
            print_ready(&starting_node);
        }
    });

    let result = node.run(signals).await;
    ready.abort();
    logs::finish();

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&error.to_string());
            if node.runtime().needs_restart() {
                print_error(&format!("the node could not be restarted: {}", start_again()));
            }
            ExitCode::FAILURE
        }
    }
}

/// Replaces this process with a new one that has the same command line. Returns only on failure.
fn start_again() -> std::io::Error {
    use std::os::unix::process::CommandExt;

    let mut args = std::env::args_os();
    let invoked_as = args.next().unwrap_or_default();
    match std::env::current_exe() {
        Ok(program) if program.exists() => std::process::Command::new(program).args(args).exec(),
        // The program file was replaced by a newer one in the meantime.
        _ => std::process::Command::new(invoked_as).args(args).exec(),
    }
}

/// Exits the process on a stop signal during the start, which may take long because a store may have to be checked. The
/// node serves nothing yet, so the store is at worst in the state after a crash.
async fn end_while_starting(mut signals: Signals) {
    signals.stop().await;
    tracing::info!("node stopped by a signal before it had started");
    logs::finish();
    std::process::exit(0);
}

/// Prints the only line on stdout, for people and for programs that wait for it.
fn print_ready(node: &Node) {
    let scheme = node.config().http_scheme();
    let http = node.http_address().map(|address| format!(", {scheme}://{address}")).unwrap_or_default();
    let name = node.name();
    let cluster = &node.config().cluster;
    let address = node.address();
    // The node continues even if nobody reads stdout.
    drop(print_line(format_args!("{name} is ready: cluster {cluster}, {address}{http}")));
}

impl Args for NodeArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        let config = Arg::new("config")
            .long("config")
            .value_name("FILE")
            .env("TUMEN_CONFIG")
            .value_parser(super::paths::parser())
            .help(
                "TOML file with any of the settings below. The keys are the flag names, with _ instead of -",
            );
        let flags = SETTINGS.iter().filter(|setting| !setting.secret).map(flag);
        let end_with_stdin = Arg::new(END_WITH_STDIN)
            .long("end-with-stdin")
            .action(ArgAction::SetTrue)
            .hide(true)
            .help("Exit when standard input is closed, which happens when the parent process exits");
        let bank = Arg::new(DEMO_BANK)
            .long("demo-bank")
            .action(ArgAction::SetTrue)
            .hide(true)
            .help("Run the bank application that `tumen demo` uses");
        command.arg(config).args(flags).arg(end_with_stdin).arg(bank).after_help(
            "Flags override environment variables, which override the file. Use -h for a summary, or --help for details.",
        )
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

fn flag(setting: &Setting) -> Arg {
    let lines: Vec<&str> = setting.doc.iter().map(|line| line.trim()).collect();
    let doc = lines.join(" ").replace('`', "");
    let mut notes = vec![format!("env: {}", setting.variable())];
    notes.extend(setting.also.map(|also| format!("or {also}")));
    let mut brackets = format!(" [{}]", notes.join(" "));
    let default = if setting.name == "http" { Some(HTTP_PRESET) } else { setting.default };
    if let Some(default) = default.filter(|default| !default.is_empty()) {
        brackets.push_str(&format!(" [default: {default}]"));
    }
    if let Some((low, high)) = setting.bounds {
        brackets.push_str(&format!(" [{low} to {high}]"));
    }
    let first = doc.split_inclusive(". ").next().unwrap_or_default().trim_end().to_owned();
    let is_switch = setting.shape == <bool as Value>::SHAPE;
    let flag = Arg::new(setting.name)
        .long(setting.name.replace('_', "-"))
        .value_name(setting.shape)
        .action(if setting.list { ArgAction::Append } else { ArgAction::Set })
        .allow_hyphen_values(!is_switch)
        .help_heading(setting.section)
        .help(first + &brackets)
        .long_help(doc + &brackets);
    if is_switch { flag.num_args(0..=1).default_missing_value("true") } else { flag }
}

impl FromArgMatches for NodeArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = Layer::new(Source::Flag);
        for setting in SETTINGS.iter().filter(|knob| !knob.secret) {
            if let Some(texts) = matches.get_many::<String>(setting.name) {
                flags.say(setting.name, &texts.cloned().collect::<Vec<_>>());
            }
        }
        let file = matches.get_one("config").cloned();
        Ok(Self {
            flags: Box::new(flags),
            file,
            end_with_stdin: matches.get_flag(END_WITH_STDIN),
            has_bank: matches.get_flag(DEMO_BANK),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
