//! The Postgres arbiter. Its record is one row of the table `tumen_arbiter`, and the copy of the children takes further rows.
//!
//! ```text
//!  BEGIN ─ bind the values to settings of the transaction ─ the statement, which reads them, and COMMIT
//! ```
//!
//! Each call is one transaction and one round trip, so it needs no session behind a pooler. Only its last message takes locks, so
//! a node that freezes holds none. That message has no values, so the server logs none if it fails or is slow.
//! The server can log those of the message that binds them. Only a superuser can turn that off, so the manual asks for it.

use std::error::Error as _;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join3;
use parking_lot::Mutex;
use rustls::CertificateError;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error, SimpleQueryMessage, SimpleQueryRow};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tumen_core::ClusterName;

use self::connector::{Connector, Start};
pub(super) use self::settings::DatabaseUrl;
use super::error::OpenError;
use super::url::Location;
use super::{Answer, Arbiter, CopyStore, Record};
use crate::address::Address;

mod connector;
mod parameters;
mod settings;
#[cfg(test)]
mod tests;
mod tls;
mod variables;
mod verifier;

/// Stands for the table's name with its schema in a statement.
const TABLE: &str = "$table";

/// All tables of that name in the database, whoever may use them.
const TABLES: &str = "FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace \
                      WHERE relname = 'tumen_arbiter' AND relpersistence <> 't'";

/// A server that waits for a lock doesn't notice that its client has left, so retries would use up its connections.
const BEGIN: &str = "BEGIN; SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '1s'; \
                     SET LOCAL idle_in_transaction_session_timeout = '10s'";

/// Rejects a standby. A pooler may lead to one at any time, and its record may be stale.
const CHECK_PRIMARY: &str = "SET TRANSACTION READ WRITE";

/// Also rejects a primary that an operator has made read-only, because another server may have replaced it. A setting of the
/// database or the role reaches only new sessions, so the catalogue is read too.
const CHECK_WRITABLE: &str = "DO $$ BEGIN IF current_setting('transaction_read_only')::bool OR ( \
    SELECT split_part(setting, '=', 2)::bool FROM pg_db_role_setting, unnest(setconfig) AS setting \
    WHERE split_part(setting, '=', 1) = 'default_transaction_read_only' \
    AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database())) \
    AND setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = session_user)) \
    ORDER BY setrole DESC, setdatabase DESC LIMIT 1) \
    THEN RAISE read_only_sql_transaction USING MESSAGE = 'the server is read-only'; END IF; END $$";

const BIND: &str = "SELECT set_config('tumen.key', $1, true) IS NULL, set_config('tumen.expected', $2, true) IS NULL, \
                    set_config('tumen.text', $3, true) IS NULL";

/// Outside its transaction the setting is empty, and must name no row.
const KEY: &str = "nullif(current_setting('tumen.key'), '')";
const EXPECTED: &str = "current_setting('tumen.expected')";
const TEXT: &str = "current_setting('tumen.text')";

/// Number of characters of a text of the copy that are its version.
const START_LEN: usize = 64;

/// A swap must survive a crash of the server, whatever the database's default is.
const COMMIT_DURABLY: &str = "set_config('synchronous_commit', 'on', true)";

/// Follows the cluster's name in the key of the copy. No name contains a slash.
const COPY_SUFFIX: &str = "/copy";

/// The longest copy in bytes. A stop and a takeover write all of it.
const COPY_LEN_MAX: usize = 8 << 20;

/// Shortest time between two writes of the copy by one node.
const COPY_PAUSE: Duration = Duration::from_millis(5);

impl Location for DatabaseUrl {
    fn shown(&self) -> String {
        let servers: Vec<String> = self.servers.iter().map(ToString::to_string).collect();
        format!("postgres://{}/{}", servers.join(","), self.config.get_dbname().unwrap_or_default())
    }

    fn server(&self) -> Option<Address> {
        let server = self.servers.first().filter(|server| !server.is_socket())?;
        let host = server.address.map_or_else(|| server.host.clone(), |address| address.to_string());
        Some(Address::new(host, server.port))
    }

    fn is_local(&self) -> bool {
        self.servers.iter().all(settings::Server::is_local)
    }

    fn open(&self, cluster: &ClusterName, window: Duration) -> Result<Arc<dyn Arbiter>, OpenError> {
        self.variables.log();
        self.read_credentials()?;
        let line = ConnectionSlot::new(self.clone(), window, Purpose::Record, Arc::default(), Arc::default());
        Ok(Arc::new(Row { line, key: cluster.to_string() }))
    }
}

/// One row. The text gives the version, because a counter would repeat after a restore.
struct Row {
    line: Arc<ConnectionSlot>,
    key: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Record,
    Copy,
}

/// One connection after another. The copy has a slot of its own, so that it delays no renewal.
struct ConnectionSlot {
    url: DatabaseUrl,
    window: Duration,
    purpose: Purpose,
    connector: tokio::sync::Mutex<Connector>,
    /// The connection of the last call, with the `failover` of that time. A call that fails or is dropped closes its own.
    idle: Mutex<Option<(Connection, CancellationToken)>>,
    /// Cancelled and replaced when the record has needed a new connection. The copy's connection may then lead to a
    /// previous primary.
    failover: Arc<Mutex<CancellationToken>>,
    table: Arc<KnownTable>,
}

/// The table's name with its schema. It is looked up once, because the `search_path` of a session can change.
type KnownTable = Mutex<Option<String>>;

/// The values of [`BIND`].
#[derive(Clone, Copy, Default)]
struct Values<'a> {
    key: &'a str,
    expected: &'a str,
    text: &'a str,
}

struct Connection {
    client: Client,
    /// Begins a transaction, and repeats the check by which the connector has chosen this server.
    begin: String,
    _driver: AbortOnDropHandle<Result<(), Error>>,
}

impl Arbiter for Row {
    fn read(&self) -> Answer<'_, Option<Record>> {
        Box::pin(async { Ok(self.select("record").await?) })
    }

    fn read_start(&self) -> Answer<'_, Option<Record>> {
        Box::pin(async { Ok(self.select(&self.version()).await?) })
    }

    fn compare_and_swap<'a>(&'a self, expected: Option<&'a str>, text: &'a str) -> Answer<'a, bool> {
        let version = self.version();
        let change = match expected {
            Some(_) => {
                format!("UPDATE {TABLE} SET record = {TEXT} WHERE cluster = {KEY} AND {version} = {EXPECTED}")
            }
            None => format!(
                "INSERT INTO {TABLE} (cluster, record) VALUES ({KEY}, {TEXT}) ON CONFLICT (cluster) DO NOTHING"
            ),
        };
        let statement = format!("{change} RETURNING {COMMIT_DURABLY}");
        let values = Values { key: &self.key, expected: expected.unwrap_or_default(), text };
        Box::pin(async move { Ok(self.line.run(&statement, values).await?.is_some()) })
    }

    fn copy_store(&self) -> Option<CopyStore> {
        let ConnectionSlot { url, window, failover, table, .. } = &*self.line;
        let line =
            ConnectionSlot::new(url.clone(), *window, Purpose::Copy, Arc::clone(failover), Arc::clone(table));
        let row = |key| Self { line: Arc::clone(&line), key };
        let key = format!("{}{COPY_SUFFIX}", self.key);
        Some(
            CopyStore::new(row(key.clone()), COPY_LEN_MAX)
                .with_pause(COPY_PAUSE)
                .with_parts(|number| row(format!("{key}/{number}"))),
        )
    }
}

impl Row {
    /// Returns the expression for the version.
    fn version(&self) -> String {
        match self.line.purpose {
            Purpose::Record => "record".to_owned(),
            Purpose::Copy => format!("left(record, {START_LEN})"),
        }
    }

    async fn select(&self, expression: &str) -> Result<Option<Record>, String> {
        let statement = format!("SELECT {expression} FROM {TABLE} WHERE cluster = {KEY}");
        let values = Values { key: &self.key, ..Values::default() };
        let Some(row) = self.line.run(&statement, values).await? else { return Ok(None) };

        let text = row.try_get(0).map_err(|err| describe(&err))?;
        let version_len = if self.line.purpose == Purpose::Copy { START_LEN } else { usize::MAX };
        Ok(text.map(|text| Record::new(text, text.chars().take(version_len).collect::<String>())))
    }
}

impl ConnectionSlot {
    fn new(
        url: DatabaseUrl,
        window: Duration,
        purpose: Purpose,
        failover: Arc<Mutex<CancellationToken>>,
        table: Arc<KnownTable>,
    ) -> Arc<Self> {
        let connector = Connector::new(url.clone(), window).into();
        Arc::new(Self { url, window, purpose, connector, idle: Mutex::new(None), failover, table })
    }

    /// Runs a statement, and returns its row once it has committed.
    async fn run(&self, statement: &str, values: Values<'_>) -> Result<Option<SimpleQueryRow>, String> {
        let idle = self.idle.lock().take();
        let start = match idle {
            Some((connection, failover)) if !connection.client.is_closed() && !failover.is_cancelled() => {
                return self.run_on(connection, failover, statement, values).await;
            }
            Some(_) => Start::AtLast,
            // The last call has failed. Its server may still accept connections, and fail again.
            None => Start::AfterLast,
        };

        let connection = self.connector.lock().await.connect(start).await?;
        if self.purpose == Purpose::Record {
            std::mem::take(&mut *self.failover.lock()).cancel();
        }
        let failover = self.failover.lock().clone();
        self.run_on(connection, failover, statement, values).await
    }

    async fn run_on(
        &self,
        connection: Connection,
        failover: CancellationToken,
        statement: &str,
        values: Values<'_>,
    ) -> Result<Option<SimpleQueryRow>, String> {
        let outcome =
            failover.run_until_cancelled(connection.query_table(&self.table, statement, values)).await;
        let row = outcome
            .ok_or("Postgres: the request was given up, because the server may have failed over")??;
        *self.idle.lock() = Some((connection, failover));
        Ok(row)
    }
}

impl Connection {
    async fn query_table(
        &self,
        known: &KnownTable,
        statement: &str,
        values: Values<'_>,
    ) -> Result<Option<SimpleQueryRow>, String> {
        let table = known.lock().clone();
        if let Some(table) = table {
            match self.query(&statement.replace(TABLE, &table), values).await {
                Err(err)
                    if [SqlState::UNDEFINED_TABLE, SqlState::UNDEFINED_SCHEMA]
                        .iter()
                        .any(|it| err.code() == Some(it)) => {}
                result => return result.map_err(|err| format!("Postgres: {}", describe(&err))),
            }
        }

        let table = self.find_or_create_table().await?;
        *known.lock() = Some(table.clone());
        self.query(&statement.replace(TABLE, &table), values)
            .await
            .map_err(|err| format!("Postgres: {}", describe(&err)))
    }

    /// A second table would be a second record, so none is created while the database has one.
    async fn find_or_create_table(&self) -> Result<String, String> {
        // A role without the right to create tables can use one that exists.
        if let Some(table) = self.find_table().await? {
            return Ok(table);
        }

        // The lock orders nodes that would create it in different schemas.
        let create = format!(
            "SET LOCAL search_path TO DEFAULT; DO $$ BEGIN PERFORM pg_advisory_xact_lock(hashtext('tumen_arbiter')); \
             IF NOT EXISTS (SELECT {TABLES}) THEN CREATE TABLE tumen_arbiter (cluster text PRIMARY KEY, record text NOT NULL); \
             END IF; END $$"
        );
        let created = self.query(&create, Values::default()).await;
        match (self.find_table().await?, created) {
            (Some(table), _) => Ok(table),
            (None, Err(err)) => Err(format!("cannot create the table tumen_arbiter in Postgres: {}", describe(&err))),
            (None, Ok(_)) => Err("Postgres has a table tumen_arbiter that this role may not read, or several outside its search_path; \
                grant SELECT, INSERT and UPDATE on the cluster's table, and add its schema to the role's search_path"
                .to_owned()),
        }
    }

    /// Returns the table in the role's own `search_path`, or else the only one that the role may read. A `SET` of another
    /// client, which a pooler may pass on, has no effect.
    async fn find_table(&self) -> Result<Option<String>, String> {
        let find = format!(
            "SET LOCAL search_path TO DEFAULT; \
             WITH tables AS (SELECT nspname, pg_class.oid = to_regclass('tumen_arbiter') AS is_in_path, \
             has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(pg_class.oid, 'SELECT') AS is_readable {TABLES}) \
             SELECT format('%I.tumen_arbiter', nspname) FROM tables \
             WHERE is_in_path OR is_readable AND (SELECT count(*) FROM tables WHERE is_readable) = 1 \
             ORDER BY is_in_path DESC NULLS LAST"
        );
        let row = self
            .query(&find, Values::default())
            .await
            .map_err(|err| format!("Postgres: {}", describe(&err)))?;
        Ok(row.and_then(|row| Some(row.try_get(0).ok()??.to_owned())))
    }

    async fn query(&self, statement: &str, values: Values<'_>) -> Result<Option<SimpleQueryRow>, Error> {
        // The client sends each request at its first poll. A typed one prepares no statement, which a pooler might lose.
        let (begun, bound, row) = join3(
            self.client.batch_execute(&self.begin),
            self.client.execute_typed(
                BIND,
                &[(&values.key, Type::TEXT), (&values.expected, Type::TEXT), (&values.text, Type::TEXT)],
            ),
            self.first_row(&format!("{statement}; COMMIT")),
        )
        .await;

        let outcome = begun.and(bound).and(row);
        if outcome.is_err() {
            drop(self.client.batch_execute("ROLLBACK").await);
        }
        outcome
    }

    async fn first_row(&self, statements: &str) -> Result<Option<SimpleQueryRow>, Error> {
        let messages = self.client.simple_query(statements).await?;
        Ok(messages.into_iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        }))
    }
}

/// The client's error names only its kind, and has the reason as its source.
fn describe(error: &Error) -> String {
    match (error.as_db_error(), error.source(), certificate_error(error)) {
        (Some(rejection), ..) => format!("{}{}", rejection.message(), remedy(rejection.code())),
        (None, Some(source), Some(reason)) => format!("{error}: {source}; {}", verifier::remedy(reason)),
        (None, Some(source), None) => format!("{error}: {source}"),
        (None, None, _) => error.to_string(),
    }
}

fn remedy(code: &SqlState) -> &'static str {
    match *code {
        SqlState::INSUFFICIENT_PRIVILEGE => {
            "; the role needs SELECT, INSERT and UPDATE on the table tumen_arbiter"
        }
        SqlState::READ_ONLY_SQL_TRANSACTION => "; connect to the primary, with a role that may write",
        _ => "",
    }
}

/// Returns why the server's certificate was rejected, if that is the cause.
fn certificate_error(error: &Error) -> Option<&CertificateError> {
    match error.source()?.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref()? {
        rustls::Error::InvalidCertificate(reason) => Some(reason),
        _ => None,
    }
}
