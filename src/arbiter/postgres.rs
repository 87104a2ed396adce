//! The record as a row of the table `tumen_arbiter`.
//!
//! Each call is one message and one implicit transaction. So it needs no session behind a pooler, and a node that freezes
//! holds no lock.

use std::error::Error as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_postgres::config::{Host, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, Error, SimpleQueryMessage, SimpleQueryRow};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;
use tumen_actors::task;
use tumen_core::ClusterName;

use super::error::{OpenError, UrlError};
use super::url::{Location, read_line, split_parameter};
use super::{Answer, Arbiter, Record};
use crate::config::Address;

mod tls;

const CREATE_TABLE: &str =
    "CREATE TABLE IF NOT EXISTS tumen_arbiter (cluster text PRIMARY KEY, record text NOT NULL)";

/// A server that waits for a lock doesn't notice that its client has left, so retries would use up its connections.
const LIMIT_WAITING: &str = "SET LOCAL lock_timeout = '1s'";

/// A swap must survive a crash of the server, whatever the database's default is.
const COMMIT_DURABLY: &str = "set_config('synchronous_commit', 'on', true)";

/// Time after which the next of several hosts is tried. A silent one must not use up the whole call.
const NEXT_HOST_AFTER: Duration = Duration::from_secs(1);

/// `postgres://USER:PASSWORD@HOST:PORT/DATABASE?…`
#[derive(Clone)]
pub(super) struct DatabaseUrl {
    config: Config,
    tls: tls::Parameters,
    password_file: Option<PathBuf>,
}

impl DatabaseUrl {
    pub(super) fn parse(base: &str, query: &str) -> Result<Self, UrlError> {
        let mut tls = tls::Parameters::default();
        let mut password_file = None;
        let mut others = Vec::new();
        for parameter in query.split_terminator('&') {
            match split_parameter(parameter)? {
                ("sslmode", value) => tls.mode = tls::Mode::parse(&value)?,
                ("sslrootcert", value) => tls.authorities = Some(value.into()),
                ("sslcert", value) => tls.certificate = Some(value.into()),
                ("sslkey", value) => tls.key = Some(value.into()),
                ("password_file", value) => password_file = Some(value.into()),
                _ => others.push(parameter),
            }
        }
        tls.check()?;

        let url = format!("postgres://{base}?application_name=tumen&{}", others.join("&"));
        let mut config: Config = url.parse().map_err(|why| UrlError::RefusedByClient(describe(&why)))?;
        if config.get_hosts().is_empty() {
            return Err(UrlError::NoHost);
        }
        if password_file.is_some() && config.get_password().is_some() {
            return Err(UrlError::TwoPasswords);
        }

        config.ssl_mode(tls.mode.negotiation()).target_session_attrs(TargetSessionAttrs::ReadWrite);
        if config.get_hosts().len() > 1 && config.get_connect_timeout().is_none() {
            config.connect_timeout(NEXT_HOST_AFTER);
        }
        Ok(Self { config, tls, password_file })
    }

    /// Reads the files. Each connection does so again, because their contents rotate.
    fn read_credentials(&self) -> Result<(Config, MakeRustlsConnect), OpenError> {
        let mut config = self.config.clone();
        if let Some(path) = &self.password_file {
            config.password(read_line(path)?);
        }
        Ok((config, MakeRustlsConnect::new(self.tls.read()?)))
    }
}

impl Location for DatabaseUrl {
    fn server(&self) -> Option<Address> {
        let Host::Tcp(host) = self.config.get_hosts().first()? else { return None };
        Some(Address::new(host, self.config.get_ports().first().copied().unwrap_or(5432)))
    }

    fn open(&self, cluster: &ClusterName) -> Result<Arc<dyn Arbiter>, OpenError> {
        self.read_credentials()?;
        Ok(Arc::new(Row { url: self.clone(), cluster: quote(cluster.as_str()), idle: Mutex::new(None) }))
    }
}

/// One cluster's row. The text is its own version, because a counter would repeat after a restore.
struct Row {
    url: DatabaseUrl,
    /// The key, as a literal of SQL.
    cluster: String,
    /// The connection of the last call. A call that fails or is dropped closes its own.
    idle: Mutex<Option<Connection>>,
}

struct Connection {
    client: Client,
    _driver: AbortOnDropHandle<Result<(), Error>>,
}

impl Arbiter for Row {
    fn read(&self) -> Answer<'_, Option<Record>> {
        Box::pin(async move {
            let statement = format!("SELECT record FROM tumen_arbiter WHERE cluster = {}", self.cluster);
            let Some(row) = self.run(&statement).await? else { return Ok(None) };
            Ok(row.try_get("record")?.map(|text| Record::new(text, text)))
        })
    }

    fn compare_and_swap<'a>(&'a self, expected: Option<&'a str>, text: &'a str) -> Answer<'a, bool> {
        let cluster = &self.cluster;
        let text = quote(text);
        let change = match expected.map(quote) {
            Some(expected) => {
                format!(
                    "UPDATE tumen_arbiter SET record = {text} WHERE cluster = {cluster} AND record = {expected}"
                )
            }
            None => format!(
                "INSERT INTO tumen_arbiter (cluster, record) VALUES ({cluster}, {text}) ON CONFLICT (cluster) DO NOTHING"
            ),
        };
        let statement = format!("{change} RETURNING {COMMIT_DURABLY}");
        Box::pin(async move { Ok(self.run(&statement).await?.is_some()) })
    }
}

impl Row {
    /// Runs a statement, and returns its row once it has committed.
    async fn run(&self, statement: &str) -> Result<Option<SimpleQueryRow>, String> {
        let idle = self.idle.lock().take();
        let connection = match idle {
            Some(connection) if !connection.client.is_closed() => connection,
            _ => self.connect().await?,
        };

        let mut result = connection.query(statement).await;
        // Only now, so that a role without the right to create tables can use one that exists.
        if result.as_ref().is_err_and(|why| why.code() == Some(&SqlState::UNDEFINED_TABLE)) {
            let created = connection.query(CREATE_TABLE).await;
            // Another node may have created it at the same moment.
            result = connection.query(statement).await;
            if let (Err(why), Err(_)) = (&created, &result) {
                return Err(format!("cannot create the table tumen_arbiter in {}", describe(why)));
            }
        }

        let row = result.map_err(|why| describe(&why))?;
        *self.idle.lock() = Some(connection);
        Ok(row)
    }

    async fn connect(&self) -> Result<Connection, String> {
        let url = self.url.clone();
        let reading = task::spawn_blocking_io(move || url.read_credentials().map_err(|why| why.to_string()));
        let (config, tls) = reading.await.map_err(|why| why.to_string())??;

        let (client, driver) = config.connect(tls).await.map_err(|why| describe(&why))?;
        Ok(Connection { client, _driver: AbortOnDropHandle::new(task::spawn(driver)) })
    }
}

impl Connection {
    async fn query(&self, statement: &str) -> Result<Option<SimpleQueryRow>, Error> {
        // A standby refuses `READ WRITE`. A pooler may lead to one at any time, and its record may be old.
        let transaction = format!(
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE; {LIMIT_WAITING}; {statement}"
        );
        let messages = self.client.simple_query(&transaction).await?;
        Ok(messages.into_iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        }))
    }
}

/// Returns a literal of SQL, as `quote_literal` does. A message with several statements can't have parameters.
fn quote(text: &str) -> String {
    format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''"))
}

/// The client's error names only its kind, and has the reason as its source.
fn describe(error: &Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(refusal), _) => format!("Postgres: {}", refusal.message()),
        (None, Some(source)) => format!("Postgres: {error}: {source}"),
        (None, None) => format!("Postgres: {error}"),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn quotes_and_backslashes_stay_inside_a_literal() {
        assert_eq!(super::quote(r"it's \' ü"), r"E'it''s \\'' ü'");
    }
}
