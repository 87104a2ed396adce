//! The meaning of a connection string. Each parameter either works, or is rejected with its name.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslNegotiation, TargetSessionAttrs};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::parameters::Parameters;
use super::tls;
use super::variables::Variables;
use crate::address::Address;
use crate::arbiter::error::{OpenError, UrlError};
use crate::arbiter::url::read_line;

const PORT_DEFAULT: u16 = 5432;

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
        let mut tls = tls::Settings::take(&mut parameters, home)?;
        let servers = take_servers(&mut parameters, tls.mode);
        let password_file = parameters.take("password_file").map(PathBuf::from);
        // The parameter `service` explains a missing host, so it is rejected first.
        let config = client_config(parameters)?;
        let servers = servers?;
        if !servers.iter().all(Server::is_local) {
            tls.verify_by_default();
        }

        // These parts are shown, also in the server's errors. After a wrong separator they include the next parameter.
        let hosts = servers.iter().map(|server| ("host", Some(&*server.host)));
        for (name, value) in hosts.chain([("user", config.get_user()), ("dbname", config.get_dbname())]) {
            if value.is_some_and(|value| value.contains('=')) {
                let advice =
                    "it contains =, so separate the parameters with spaces, or with ? and & in a URL";
                return Err(UrlError::Invalid { name, advice });
            }
        }

        if password_file.is_some() && config.get_password().is_some_and(|password| !password.is_empty()) {
            return Err(UrlError::TwoPasswords);
        }
        let may_skip_tls = matches!(tls.mode, tls::Mode::Allow | tls::Mode::Prefer);
        if may_skip_tls && config.get_ssl_negotiation() == SslNegotiation::Direct {
            let advice = "sslnegotiation=direct needs require, verify-ca or verify-full";
            return Err(UrlError::Invalid { name: "sslmode", advice });
        }
        Ok(Self { servers, config, tls, variables, password_file })
    }

    /// Reads the files. Each connection does so again, because their contents rotate.
    pub(super) fn read_credentials(&self) -> Result<(Config, MakeRustlsConnect), OpenError> {
        let mut config = self.config.clone();
        if let Some(path) = &self.password_file {
            config.password(read_line(path)?);
        }
        Ok((config, MakeRustlsConnect::new(self.tls.read()?)))
    }
}

impl Server {
    pub(super) fn is_socket(&self) -> bool {
        self.host.starts_with('/')
    }

    pub(super) fn is_local(&self) -> bool {
        let host = self.address.map_or_else(|| self.host.clone(), |address| address.to_string());
        self.is_socket() || Address::new(host, self.port).is_loopback()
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
    let (url, query) = parameters.take_servers()?;
    let hosts = if query.get_hosts().is_empty() { url.get_hosts() } else { query.get_hosts() };
    let ports = if query.get_ports().is_empty() { url.get_ports() } else { query.get_ports() };
    let addresses = query.get_hostaddrs();

    let count = hosts.len().max(addresses.len());
    if !hosts.is_empty() && !addresses.is_empty() && hosts.len() != addresses.len() {
        return Err(UrlError::Invalid { name: "hostaddr", advice: "give one for each host" });
    }
    if ports.len() > 1 && ports.len() != count {
        return Err(UrlError::Invalid { name: "port", advice: "give one for all hosts, or one for each" });
    }

    let mut servers = Vec::new();
    for at in 0..count {
        let address = addresses.get(at).copied();
        let host = match (hosts.get(at), address) {
            (Some(Host::Tcp(name)), _) if !name.is_empty() => name.clone(),
            (Some(Host::Unix(directory)), None) => directory.display().to_string(),
            // An empty item means the default socket, whose place only the build of libpq knows.
            (_, None) => continue,
            (_, Some(_)) if mode == tls::Mode::VerifyFull => {
                let advice = "verify-full needs a name beside each hostaddr";
                return Err(UrlError::Invalid { name: "host", advice });
            }
            (_, Some(address)) => address.to_string(),
        };
        let port = ports.get(at).or(ports.first()).copied().unwrap_or(PORT_DEFAULT);
        servers.push(Server { address: address.or_else(|| host.parse().ok()), host, port });
    }
    if servers.is_empty() {
        return Err(UrlError::NoHost);
    }
    Ok(servers)
}

/// Takes all remaining parameters.
fn client_config(mut parameters: Parameters) -> Result<Config, UrlError> {
    // Applications' URLs often have these. The arbiter's own connection always uses UTF-8, and never GSSAPI.
    parameters.take("client_encoding");
    parameters.choose("gssencmode", &["disable", "prefer"])?;
    // The arbiter writes, so it takes a primary in each case. URLs in use have `read-only`.
    let target = parameters.choose("target_session_attrs", &["any", "read-write", "primary", "read-only"])?;

    let mut config = parameters.into_config()?;
    if config.get_application_name().is_none() {
        config.application_name("tumen");
    }
    // The client does not know `primary`, so the connector checks that.
    if target != Some("primary") {
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
    }
    Ok(config)
}
