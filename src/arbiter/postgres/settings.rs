//! The meaning of a connection string. Each parameter of libpq 18 either works, or is rejected with its name.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use tokio_postgres::Config;
use tokio_postgres::config::{SslNegotiation, TargetSessionAttrs};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::parameters::Parameters;
use super::variables::Variables;
use super::{describe, tls};
use crate::arbiter::error::{OpenError, UrlError};
use crate::arbiter::url::read_line;

const PORT_DEFAULT: u16 = 5432;

/// Parameters that are checked, and change nothing with these values.
const WITHOUT_EFFECT: [(&str, &[&str]); 6] = [
    ("gssdelegation", &["0", "1"]),
    ("gssencmode", &["disable", "prefer"]),
    ("max_protocol_version", &["3.0", "3.2", "latest"]),
    ("min_protocol_version", &["3.0"]),
    ("replication", &["false", "off", "no", "0"]),
    ("sslcompression", &["0", "1"]),
];

/// A checked connection string.
#[derive(Clone)]
pub(in crate::arbiter) struct DatabaseUrl {
    /// At least one.
    pub(super) servers: Vec<Server>,
    /// All that the servers share. It has no host.
    pub(super) config: Config,
    pub(super) tls: tls::Settings,
    pub(super) variables: Variables,
    password_file: Option<PathBuf>,
}

/// One item of the lists `host`, `hostaddr` and `port`.
#[derive(Clone)]
pub(super) struct Server {
    /// A name, an address, or the directory of a socket.
    pub(super) host: String,
    /// The address, if it needs no lookup.
    pub(super) address: Option<IpAddr>,
    pub(super) port: u16,
}

impl DatabaseUrl {
    pub(in crate::arbiter) fn parse(base: &str, query: &str) -> Result<Self, UrlError> {
        Self::new(Parameters::from_url(base, query)?, std::env::home_dir().as_deref(), &read_variable)
    }

    pub(in crate::arbiter) fn parse_keywords(text: &str) -> Result<Self, UrlError> {
        Self::new(Parameters::from_keywords(text)?, std::env::home_dir().as_deref(), &read_variable)
    }

    /// `home` has libpq's default files, and `environment` its variables.
    pub(super) fn new(
        mut parameters: Parameters,
        home: Option<&Path>,
        environment: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, UrlError> {
        let variables = Variables::apply(&mut parameters, environment);
        Self::check(parameters, home, variables.clone()).map_err(|err| variables.explain(err))
    }

    fn check(
        mut parameters: Parameters,
        home: Option<&Path>,
        variables: Variables,
    ) -> Result<Self, UrlError> {
        let tls = tls::Settings::take(&mut parameters, home)?;
        let servers = take_servers(&mut parameters, tls.mode);
        let password_file = parameters.take("password_file").map(PathBuf::from);
        // The parameter `service` explains a missing host, so it is rejected first.
        let config = client_config(parameters)?;
        let servers = servers?;

        if password_file.is_some() && config.get_password().is_some() {
            return Err(UrlError::TwoPasswords);
        }
        let may_skip_tls = matches!(tls.mode, tls::Mode::Allow | tls::Mode::Prefer);
        if may_skip_tls && config.get_ssl_negotiation() == SslNegotiation::Direct {
            let advice = "sslnegotiation=direct needs require, verify-ca or verify-full";
            return Err(UrlError::Invalid { name: "sslmode", advice });
        }
        Ok(Self { servers, config, tls, variables, password_file })
    }

    /// Returns a URL with only the servers and the database.
    pub(in crate::arbiter) fn show(&self) -> String {
        let servers: Vec<String> = self.servers.iter().map(Server::to_string).collect();
        format!("postgres://{}/{}", servers.join(","), self.config.get_dbname().unwrap_or_default())
    }

    /// Reads the files. Each connection does so again, because their contents rotate.
    pub(super) fn read_credentials(&self, host: &str) -> Result<(Config, MakeRustlsConnect), OpenError> {
        let mut config = self.config.clone();
        if let Some(path) = &self.password_file {
            config.password(read_line(path)?);
        }
        Ok((config, MakeRustlsConnect::new(self.tls.read(host)?)))
    }
}

impl Server {
    pub(super) fn is_socket(&self) -> bool {
        self.host.starts_with('/')
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port, .. } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

fn read_variable(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}

fn take_servers(parameters: &mut Parameters, mode: tls::Mode) -> Result<Vec<Server>, UrlError> {
    let mut take_list = |name: &str| -> Vec<String> {
        parameters.take(name).map_or_else(Vec::new, |list| list.split(',').map(str::to_owned).collect())
    };
    let hosts = take_list("host");
    let addresses = take_list("hostaddr");
    let ports = take_list("port");

    let count = hosts.len().max(addresses.len());
    if !hosts.is_empty() && !addresses.is_empty() && hosts.len() != addresses.len() {
        return Err(UrlError::Invalid { name: "hostaddr", advice: "give one for each host" });
    }
    if ports.len() > 1 && ports.len() != count {
        return Err(UrlError::Invalid { name: "port", advice: "give one for all hosts, or one for each" });
    }

    let mut servers = Vec::new();
    for at in 0..count {
        let host = hosts.get(at).map_or("", String::as_str);
        let address = addresses.get(at).map_or("", String::as_str);
        let port = ports.get(at).or(ports.first()).map_or("", String::as_str);
        // An empty item means the default socket, whose place only the build of libpq knows.
        if !host.is_empty() || !address.is_empty() {
            servers.push(parse_server(host, address, port, mode)?);
        }
    }
    if servers.is_empty() {
        return Err(UrlError::NoHost);
    }
    Ok(servers)
}

fn parse_server(host: &str, address: &str, port: &str, mode: tls::Mode) -> Result<Server, UrlError> {
    let port = match port.trim().parse() {
        _ if port.is_empty() => PORT_DEFAULT,
        Ok(port @ 1..) => port,
        _ => return Err(UrlError::Invalid { name: "port", advice: "write a number from 1 to 65535" }),
    };
    if address.is_empty() {
        if host.starts_with('@') {
            let advice = "tumen does not support abstract sockets, so name the directory of a socket";
            return Err(UrlError::Invalid { name: "host", advice });
        }
        return Ok(Server { host: host.to_owned(), address: host.parse().ok(), port });
    }

    let Ok(parsed) = address.parse() else {
        return Err(UrlError::Invalid { name: "hostaddr", advice: "write an IP address" });
    };
    let has_name = !host.is_empty() && !host.starts_with(['/', '@']);
    if !has_name && mode == tls::Mode::VerifyFull {
        return Err(UrlError::Invalid {
            name: "host",
            advice: "verify-full needs a name beside each hostaddr",
        });
    }
    Ok(Server { host: if has_name { host } else { address }.to_owned(), address: Some(parsed), port })
}

/// Takes all remaining parameters.
fn client_config(mut parameters: Parameters) -> Result<Config, UrlError> {
    for (name, choices) in WITHOUT_EFFECT {
        parameters.choose(name, choices)?;
    }
    let password = parameters.take_bytes("password");
    let fallback_name = parameters.take("fallback_application_name");
    // The arbiter writes, so it takes a primary in each case. URLs in use have `read-only`.
    let target = parameters.choose("target_session_attrs", &["any", "read-write", "primary", "read-only"])?;

    let mut query = Vec::new();
    for (name, value) in parameters.into_rest() {
        if let Some(name) = name_for_client(&name, &value)? {
            query.push(format!("{name}={}", percent_encode(&value, NON_ALPHANUMERIC)));
        }
    }
    let url = format!("postgres://?{}", query.join("&"));
    let mut config: Config = url.parse().map_err(|err| UrlError::RefusedByClient(describe(&err)))?;

    if let Some(password) = password {
        config.password(password);
    }
    if config.get_application_name().is_none() {
        config.application_name(fallback_name.as_deref().unwrap_or("tumen"));
    }
    // The client does not know `primary`, so the connector checks that.
    if target != Some("primary") {
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
    }
    Ok(config)
}

/// Returns the name under which tokio-postgres reads a parameter, or `None` if it has no effect.
fn name_for_client<'a>(name: &'a str, value: &[u8]) -> Result<Option<&'a str>, UrlError> {
    let advice = match name {
        "user" | "dbname" | "options" | "application_name" => return Ok((!value.is_empty()).then_some(name)),
        "channel_binding"
        | "connect_timeout"
        | "keepalives"
        | "keepalives_idle"
        | "keepalives_interval"
        | "keepalives_retries"
        | "load_balance_hosts"
        | "sslnegotiation"
        | "tcp_user_timeout" => return Ok(Some(name)),
        "keepalives_count" => {
            let count = str::from_utf8(value).ok().and_then(|text| text.parse::<u32>().ok());
            let count =
                count.ok_or(UrlError::Invalid { name: "keepalives_count", advice: "write a number" })?;
            // The client would pass 0 to the system, for which it does not mean the default.
            return Ok((count > 0).then_some("keepalives_retries"));
        }
        // The arbiter's own connection always has UTF-8, and never GSSAPI.
        "client_encoding" | "gsslib" | "krbsrvname" => return Ok(None),

        "passfile" => "use password_file, for a file with only the password",
        "service" => "write its parameters here",
        "require_auth" => "remove it; channel_binding=require insists on SCRAM",
        "sslpassword" => "decrypt the file of sslkey",
        "oauth_issuer"
        | "oauth_client_id"
        | "oauth_client_secret"
        | "oauth_scope"
        | "scram_client_key"
        | "scram_server_key" => "use a password or a client certificate",
        "requirepeer" | "sslcrl" | "sslcrldir" | "sslkeylogfile" => "remove it",
        _ => return Err(UrlError::UnknownKeyword(name.to_owned())),
    };

    if value.is_empty() {
        return Ok(None);
    }
    Err(UrlError::Unsupported { name: name.to_owned(), advice })
}
