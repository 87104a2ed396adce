//! The record as a row of the table `tumen_arbiter`, and the copy of the children as another one.
//!
//! Each call is one message and one implicit transaction. So it needs no session behind a pooler, and a node that freezes
//! holds no lock.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error, SimpleQueryMessage, SimpleQueryRow};
use tokio_util::task::AbortOnDropHandle;
use tumen_core::ClusterName;

use self::connector::{Connector, Start};
pub(super) use self::settings::DatabaseUrl;
use super::error::OpenError;
use super::url::Location;
use super::{Answer, Arbiter, CopyStore, Record};
use crate::address::Address;

mod certificate;
mod connector;
mod parameters;
mod settings;
#[cfg(test)]
mod tests;
mod tls;
mod variables;
mod verifier;

const CREATE_TABLE: &str =
    "CREATE TABLE IF NOT EXISTS tumen_arbiter (cluster text PRIMARY KEY, record text NOT NULL)";

/// A server that waits for a lock doesn't notice that its client has left, so retries would use up its connections.
const LIMIT_WAITING: &str = "SET LOCAL lock_timeout = '1s'";

/// A swap must survive a crash of the server, whatever the database's default is.
const COMMIT_DURABLY: &str = "set_config('synchronous_commit', 'on', true)";

/// Follows the cluster's name in the key of the copy. No name contains a slash.
const COPY_SUFFIX: &str = "/copy";

/// The longest copy in bytes. Each change writes all of it, also to the server's log.
const COPY_LEN_MAX: usize = 8 << 20;

impl Location for DatabaseUrl {
    fn server(&self) -> Option<Address> {
        let server = self.servers.first().filter(|server| !server.is_socket())?;
        let host = server.address.map_or_else(|| server.host.clone(), |address| address.to_string());
        Some(Address::new(host, server.port))
    }

    fn open(&self, cluster: &ClusterName, window: Duration) -> Result<Arc<dyn Arbiter>, OpenError> {
        self.variables.log();
        self.read_credentials()?;
        Ok(Arc::new(Row::new(self.clone(), window, cluster.to_string(), None)))
    }
}

/// One row, with a connection of its own. The text gives the version, because a counter would repeat after a restore.
struct Row {
    url: DatabaseUrl,
    window: Duration,
    connector: tokio::sync::Mutex<Connector>,
    key: String,
    /// Number of characters that are the version. `None`: all.
    version_len: Option<usize>,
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
            let cluster = quote(&self.key);
            let statement = format!("SELECT record FROM tumen_arbiter WHERE cluster = {cluster}");
            let Some(row) = self.run(&statement).await? else { return Ok(None) };
            let version_len = self.version_len.unwrap_or(usize::MAX);
            let version = |text: &str| text.chars().take(version_len).collect::<String>();
            Ok(row.try_get("record")?.map(|text| Record::new(text, version(text))))
        })
    }

    fn compare_and_swap<'a>(&'a self, expected: Option<&'a str>, text: &'a str) -> Answer<'a, bool> {
        let cluster = quote(&self.key);
        let version =
            self.version_len.map_or_else(|| "record".to_owned(), |len| format!("left(record, {len})"));
        let text = quote(text);
        let change = match expected.map(quote) {
            Some(expected) => {
                format!(
                    "UPDATE tumen_arbiter SET record = {text} WHERE cluster = {cluster} AND {version} = {expected}"
                )
            }
            None => format!(
                "INSERT INTO tumen_arbiter (cluster, record) VALUES ({cluster}, {text}) ON CONFLICT (cluster) DO NOTHING"
            ),
        };
        let statement = format!("{change} RETURNING {COMMIT_DURABLY}");
        Box::pin(async move { Ok(self.run(&statement).await?.is_some()) })
    }

    fn copy_store(&self) -> Option<CopyStore> {
        let key = format!("{}{COPY_SUFFIX}", self.key);
        Some(CopyStore::new(Self::new(self.url.clone(), self.window, key, Some(64)), COPY_LEN_MAX))
    }
}

impl Row {
    fn new(url: DatabaseUrl, window: Duration, key: String, version_len: Option<usize>) -> Self {
        let connector = Connector::new(url.clone(), window).into();
        Self { url, window, connector, key, version_len, idle: Mutex::new(None) }
    }

    /// Runs a statement, and returns its row once it has committed.
    async fn run(&self, statement: &str) -> Result<Option<SimpleQueryRow>, String> {
        let idle = self.idle.lock().take();
        let connection = match idle {
            Some(connection) if !connection.client.is_closed() => connection,
            Some(_) => self.connector.lock().await.connect(Start::AtLast).await?,
            // The last call has failed. Its server may still accept connections, and fail again.
            None => self.connector.lock().await.connect(Start::AfterLast).await?,
        };

        let mut result = connection.query(statement).await;
        // Only now, so that a role without the right to create tables can use one that exists.
        if result.as_ref().is_err_and(|why| why.code() == Some(&SqlState::UNDEFINED_TABLE)) {
            let created = connection.query(CREATE_TABLE).await;
            // Another node may have created it at the same moment.
            result = connection.query(statement).await;
            if let (Err(why), Err(_)) = (&created, &result) {
                return Err(format!("cannot create the table tumen_arbiter in Postgres: {}", describe(why)));
            }
        }

        let row = result.map_err(|why| format!("Postgres: {}", describe(&why)))?;
        *self.idle.lock() = Some(connection);
        Ok(row)
    }
}

impl Connection {
    async fn query(&self, statement: &str) -> Result<Option<SimpleQueryRow>, Error> {
        // A standby refuses `READ WRITE`. A pooler may lead to one at any time, and its record may be old.
        let transaction = format!(
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE; {LIMIT_WAITING}; {statement}"
        );
        self.first_row(&transaction).await
    }

    async fn first_row(&self, statements: &str) -> Result<Option<SimpleQueryRow>, Error> {
        let messages = self.client.simple_query(statements).await?;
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
        (Some(refusal), _) => refusal.message().to_owned(),
        (None, Some(source)) => format!("{error}: {source}"),
        (None, None) => error.to_string(),
    }
}
