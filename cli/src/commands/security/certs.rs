//! `tumen certs`: creates an authority and the certificates of nodes. It contacts no node.

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand, value_parser};
use tumen::config::Value;
use tumen_actors::transport::tls::Expiry;
use tumen_core::NodeName;

use crate::authority;
use crate::commands::output::{print_error, print_line};

/// Options of `tumen certs`.
#[derive(Debug, Args)]
pub(crate) struct CertsArgs {
    /// Directory that contains the certificate authority and the issued files.
    #[arg(long, global = true, default_value = "certs", value_parser = crate::commands::paths::parser())]
    dir: PathBuf,
    #[command(subcommand)]
    command: CertsCommand,
}

#[derive(Debug, Subcommand)]
enum CertsCommand {
    /// Create a certificate authority (CA): ca.crt, which all nodes and clients need, and ca.key, which no node needs.
    Init {
        /// Validity in days.
        #[arg(long, default_value_t = 3650, value_parser = value_parser!(u32).range(1..=36_500))]
        days: u32,
    },
    /// Create NAME.crt and NAME.key for a node.
    Issue {
        /// Name of the node, as in `tumen node --name`.
        #[arg(value_parser = <NodeName as Value>::parse_input)]
        name: NodeName,
        /// Host name or IP address at which HTTPS clients reach the node, in addition to localhost. May be repeated.
        #[arg(long, value_delimiter = ',', value_parser = host)]
        host: Vec<String>,
        /// Validity in days. The certificate expires no later than its certificate authority.
        #[arg(long, default_value_t = 365, value_parser = value_parser!(u32).range(1..=36_500))]
        days: u32,
        /// Replace the node's files if they exist.
        #[arg(long)]
        force: bool,
    },
}

fn host(text: &str) -> Result<String, &'static str> {
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let is_valid =
        text.parse::<IpAddr>().is_ok() || text.strip_prefix("*.").unwrap_or(text).split('.').all(is_label);
    if !is_valid {
        return Err("write a host name or an IP address, without scheme and port");
    }
    Ok(text.to_owned())
}

fn validity(expiry: &Expiry) -> String {
    // The minute makes up for the time since the certificate was signed.
    let days = match (expiry.left().unwrap_or_default().as_secs() + 60) / 86_400 {
        0 => "less than a day".to_owned(),
        1 => "1 day".to_owned(),
        days => format!("{days} days"),
    };
    if expiry.is_authority {
        format!("valid for {days} only, because {}", expiry.describe())
    } else {
        format!("valid for {days}")
    }
}

pub(crate) fn run(CertsArgs { dir, command }: CertsArgs) -> ExitCode {
    let result = match command {
        CertsCommand::Init { days } => authority::init(&dir, days).map(|files| {
            let cert = files.cert.display();
            let key = files.key.display();
            format!("created {cert} and {key}; keep the key off the nodes\nnext, for each node: tumen certs issue NAME --host HOST")
        }),
        CertsCommand::Issue { name, host, days, force } => authority::issue(&dir, &name, &host, days, force).map(|(files, expiry)| {
            let [ca, cert, key] = [&files.ca, &files.cert, &files.key].map(|path| path.display());
            format!("{}; start the node with\n  --tls-ca-file {ca} --tls-cert-file {cert} --tls-key-file {key}", validity(&expiry))
        }),
    };
    match result {
        Ok(text) => {
            // The files exist even if nobody reads stdout.
            drop(print_line(text));
            ExitCode::SUCCESS
        }
        Err(err) => {
            print_error(&err);
            ExitCode::FAILURE
        }
    }
}
