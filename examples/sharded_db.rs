//! A SQLite database for each partition. A node that takes over a partition receives the database file, and then the later changes.
//!
//! ```sh
//! HTTP_ADDR=127.0.0.1:8101 cargo run --example sharded_db
//! curl --oauth2-bearer "$(tumen token)" -d '{"cents": 250}' http://127.0.0.1:8101/workers/orders/ann/insert
//! curl --oauth2-bearer "$(tumen token)" -X POST http://127.0.0.1:8101/workers/orders/ann/total
//! ```
//!
//! The files in `shards/of-NODE` are working copies. tumen's log and replicas make the data durable, so SQLite needn't sync.
//! Each statement blocks its thread, because `apply` can't await. So keep statements short, and the files on a local disk.

use std::path::PathBuf;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use rusqlite::Connection;
use tempfile::NamedTempFile;
use tumen::config::LogFormat;
use tumen::prelude::*;

const SETUP: &str = "PRAGMA synchronous = OFF; PRAGMA journal_mode = MEMORY;
    CREATE TABLE IF NOT EXISTS orders (customer TEXT NOT NULL, cents INTEGER NOT NULL);
    CREATE INDEX IF NOT EXISTS by_customer ON orders (customer);";

static FOLDER: LazyLock<PathBuf> = LazyLock::new(|| {
    PathBuf::from(format!("shards/of-{}", std::env::var("NODE_ID").unwrap_or("node-1".into())))
});

/// The orders of one partition's customers. `snapshot` and `restore` replace the serde encoding.
#[derive(Default, Serialize, Deserialize)]
struct Orders {
    #[serde(skip)]
    database: Database,
}

struct Database {
    connection: Mutex<Connection>,
    /// Removed when the replica is dropped.
    file: NamedTempFile,
}

#[derive(Serialize, Deserialize)]
struct Insert {
    customer: String,
    cents: u32,
}

impl Database {
    #[tumen::fallible]
    fn with_contents(bytes: &[u8]) -> Result<Self> {
        let file = tempfile::Builder::new().prefix("orders-").suffix(".sqlite").tempfile_in(&*FOLDER)?;
        std::fs::write(&file, bytes)?;

        let connection = Connection::open(&file)?;
        connection.execute_batch(SETUP)?;
        Ok(Self { connection: Mutex::new(connection), file })
    }

    fn connection(&self) -> MutexGuard<'_, Connection> {
        self.connection.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for Database {
    fn default() -> Self {
        Self::with_contents(&[]).unwrap_or_else(|why| exit(&why))
    }
}

/// A replica that skipped a change would differ from the others. So this node shuts down, and the others continue.
fn exit(why: &dyn std::fmt::Display) -> ! {
    eprintln!("cannot write to {}: {why}", FOLDER.display());
    std::process::exit(1)
}

#[tumen::worker("orders", replicated)]
impl Orders {
    fn apply(&mut self, Insert { customer, cents }: Insert) {
        let inserted =
            self.database.connection().execute("INSERT INTO orders VALUES (?1, ?2)", (customer, cents));
        if let Err(why) = inserted {
            exit(&why);
        }
    }

    fn snapshot(&self) -> Result<Bytes> {
        Ok(std::fs::read(&self.database.file)?.into())
    }

    fn restore(file: &[u8]) -> Result<Self> {
        Ok(Self { database: Database::with_contents(file)? })
    }

    /// The key is the customer.
    #[http]
    fn insert(&mut self, cx: &mut Context<Self>, cents: u32) -> Result<()> {
        cx.commit(self, Insert { customer: cx.key()?.into(), cents })
    }

    #[http]
    fn total(&self, cx: &Context<Self>) -> Result<i64> {
        let sum = "SELECT coalesce(sum(cents), 0) FROM orders WHERE customer = ?1";
        Ok(self.database.connection().query_row(sum, [cx.key()?], |row| row.get(0))?)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "info")?;

    // A process that was killed has left its working copies.
    drop(std::fs::remove_dir_all(&*FOLDER));
    std::fs::create_dir_all(&*FOLDER).unwrap_or_else(|why| exit(&why));

    let node = Node::builder("sharded-db", "node-1").partitions(12).env().register::<Orders>();
    node.start().await?.run_until_signal().await
}
