//! Finds the primary among the hosts and their addresses.
//!
//! ```text
//!  db-1  lookup ─ connect ─ TLS ─ (frozen) ───────────────────────┤ limit
//!  db-2           └─ a twentieth of the window ─▶ lookup ─ connect ─ TLS ─ log in ─ is it a primary? ─▶ used
//! ```
//!
//! An attempt is a task that outlives the call which began it. So a silent server delays the others only a little, and a slow
//! one is reached even if that takes longer than the node waits for one call.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use rustls::CertificateError;
use tokio::time::{Instant, timeout};
use tokio_postgres::config::{LoadBalanceHosts, SslMode, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Config, Error};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;
use tumen_actors::{clock, task};

use super::settings::{DatabaseUrl, Server};
use super::tls::{Authorities, Mode};
use super::{BEGIN, CHECK_PRIMARY, CHECK_WRITABLE, Connection, certificate_error, describe};

pub(super) struct Connector {
    url: Arc<DatabaseUrl>,
    window: Duration,
    attempts: Vec<Attempt>,
    /// Where the last connection led.
    last: Option<Target>,
}

/// Whose turn is first, relative to the server of the last connection.
#[derive(Clone, Copy)]
pub(super) enum Start {
    AtLast,
    AfterLast,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Target {
    /// Index into the URL's servers.
    server: usize,
    /// `None` for a socket, and for a name that needs a lookup.
    address: Option<IpAddr>,
}

struct Attempt {
    target: Target,
    begun: Instant,
    task: AbortOnDropHandle<Result<Progress, String>>,
}

enum Progress {
    Resolved(Vec<IpAddr>),
    Connected(Connection),
}

impl Connector {
    pub(super) fn new(url: DatabaseUrl, window: Duration) -> Self {
        Self { url: Arc::new(url), window, attempts: Vec::new(), last: None }
    }

    /// Returns the first connection to a primary. If this is dropped or fails, the next call continues its attempts.
    pub(super) async fn connect(&mut self, start: Start) -> Result<Connection, String> {
        let begun = Instant::now();
        let servers = self.url.servers.iter().enumerate();
        let targets = servers.map(|(server, it)| Target { server, address: it.address }).collect();
        let mut waiting = self.order(targets, self.last.map(|last| last.server), start);
        let mut failures = BTreeSet::new();

        loop {
            self.begin_next(&mut waiting);
            // A server that has rejected the connection may be promoted at any time, so a silent server must not delay
            // the next attempt on it.
            let is_overdue = waiting.is_empty() && !failures.is_empty() && begun.elapsed() >= self.window / 8;
            if self.attempts.is_empty() || is_overdue {
                failures.extend(self.attempts.iter().map(|it| self.describe(it.target, "no answer yet")));
                return Err(Vec::from_iter(failures).join("; "));
            }

            let Ok((target, outcome)) = timeout(self.window / 20, self.next_outcome()).await else {
                continue;
            };
            match outcome {
                Ok(Progress::Connected(connection)) => {
                    self.attempts.clear();
                    self.last = Some(target);
                    return Ok(connection);
                }
                Ok(Progress::Resolved(addresses)) => {
                    let targets: Vec<_> =
                        addresses.into_iter().map(|it| Target { address: Some(it), ..target }).collect();
                    let last = targets.iter().position(|it| Some(*it) == self.last);
                    let later = std::mem::replace(&mut waiting, self.order(targets, last, start));
                    waiting.extend(later);
                }
                Err(err) => {
                    failures.insert(self.describe(target, &err));
                }
            }
        }
    }

    /// Puts the hosts, or the addresses of one, in the order of their turns.
    fn order(&self, mut targets: Vec<Target>, last: Option<usize>, start: Start) -> VecDeque<Target> {
        let first = match (last, start) {
            (Some(last), Start::AtLast) => last,
            (Some(last), Start::AfterLast) => last + 1,
            (None, _) if self.url.config.get_load_balance_hosts() == LoadBalanceHosts::Random => {
                clock::random_u64() as usize
            }
            (None, _) => 0,
        };
        let first = first % targets.len().max(1);
        targets.rotate_left(first);
        targets.into()
    }

    /// Begins an attempt at the first target that has none. One that has been silent for a call gets another after all others,
    /// because its address may lead to a new server by now.
    fn begin_next(&mut self, waiting: &mut VecDeque<Target>) {
        let silence = |target: &Target| {
            self.attempts.iter().filter(|it| it.target == *target).map(|it| it.begun.elapsed()).min()
        };
        waiting.retain(|target| silence(target).is_none_or(|time| time >= self.window / 4));
        let next = waiting.iter().position(|target| silence(target).is_none()).unwrap_or(0);
        let Some(target) = waiting.remove(next) else { return };

        let url = Arc::clone(&self.url);
        let limit = url.config.get_connect_timeout().copied().unwrap_or(self.window);
        let task = task::spawn(async move {
            let outcome = timeout(limit, advance(url, target)).await;
            outcome.unwrap_or_else(|_| Err(format!("no answer within {limit:?}")))
        });
        self.attempts.push(Attempt { target, begun: Instant::now(), task: AbortOnDropHandle::new(task) });
    }

    /// Waits for the end of an attempt. There must be one.
    async fn next_outcome(&mut self) -> (Target, Result<Progress, String>) {
        let (outcome, at, _) = select_all(self.attempts.iter_mut().map(|it| &mut it.task)).await;
        (self.attempts.remove(at).target, outcome.unwrap_or_else(|err| Err(err.to_string())))
    }

    fn describe(&self, target: Target, reason: &str) -> String {
        let server = &self.url.servers[target.server];
        match target.address {
            Some(address) if server.host.parse() != Ok(address) => {
                format!("Postgres at {server} ({address}): {reason}")
            }
            _ => format!("Postgres at {server}: {reason}"),
        }
    }
}

/// Looks up a name, or connects to one address or socket.
async fn advance(url: Arc<DatabaseUrl>, target: Target) -> Result<Progress, String> {
    let server = &url.servers[target.server];
    if target.address.is_none() && !server.is_socket() {
        return look_up(server).await.map(Progress::Resolved);
    }

    let files = Arc::clone(&url);
    let reading = task::spawn_blocking_io(move || files.read_credentials().map_err(|err| err.to_string()));
    let (mut config, tls) = reading.await.map_err(|err| err.to_string())??;
    config.host(&server.host).port(server.port);
    if let Some(address) = target.address {
        config.hostaddr(address);
    }

    let mode = if server.is_socket() { Mode::Disable } else { url.tls.mode };
    let connection = negotiate(&mut config, &tls, mode, &url.tls.authorities).await;
    let connection = connection.map_err(|err| url.tls.explain(err))?;
    // With any other value the client has already asked more.
    if config.get_target_session_attrs() == TargetSessionAttrs::Any {
        let row = connection.first_row("SELECT pg_is_in_recovery()").await.map_err(|err| describe(&err))?;
        if row.is_none_or(|row| row.try_get(0).ok().flatten() != Some("f")) {
            return Err("the server is a standby".to_owned());
        }
    }
    Ok(Progress::Connected(connection))
}

async fn look_up(server: &Server) -> Result<Vec<IpAddr>, String> {
    let found =
        tokio::net::lookup_host((server.host.as_str(), server.port)).await.map_err(|err| err.to_string())?;
    let addresses: Vec<_> = found.map(|address| address.ip()).collect();
    if addresses.is_empty() {
        return Err("the name has no address".to_owned());
    }
    Ok(addresses)
}

/// Logs in with or without TLS. The modes `allow` and `prefer` try the other way if the server rejects the first.
async fn negotiate(
    config: &mut Config,
    tls: &MakeRustlsConnect,
    mode: Mode,
    authorities: &Authorities,
) -> Result<Connection, String> {
    let first = match mode {
        Mode::Disable | Mode::Allow => SslMode::Disable,
        Mode::Prefer => SslMode::Prefer,
        Mode::Require | Mode::VerifyCa | Mode::VerifyFull => SslMode::Require,
    };
    let rejection = match log_in(config.ssl_mode(first), tls).await {
        Ok(connection) => return Ok(connection),
        Err(err) => err,
    };

    let has_no_rule = rejection.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION);
    // libpq gives up TLS after any failed handshake, but some fail only with rustls. So the only reason to send in the clear
    // is a default file of authorities that is meant for another server.
    let may_drop_tls = matches!(authorities, Authorities::Default(_))
        && certificate_error(&rejection) == Some(&CertificateError::UnknownIssuer);
    let second = match mode {
        Mode::Allow if rejection.as_db_error().is_some() => SslMode::Require,
        Mode::Prefer if has_no_rule || may_drop_tls => SslMode::Disable,
        _ => return Err(describe(&rejection)),
    };
    let outcome = log_in(config.ssl_mode(second), tls).await;
    outcome.map_err(|err| format!("{}, and then: {}", describe(&rejection), describe(&err)))
}

async fn log_in(config: &Config, tls: &MakeRustlsConnect) -> Result<Connection, Error> {
    let (client, driver) = config.connect(tls.clone()).await?;
    let is_any_primary = config.get_target_session_attrs() == TargetSessionAttrs::Any;
    let begin = format!("{BEGIN}; {}", if is_any_primary { CHECK_PRIMARY } else { CHECK_WRITABLE });
    Ok(Connection { client, begin, _driver: AbortOnDropHandle::new(task::spawn(driver)) })
}
