//! A singleton that writes to Postgres, on pods without volumes. The database is also the arbiter (the cluster's external
//! tie-breaker), which requires tumen's feature `postgres`. The pods discover each other through the arbiter, and any single pod
//! can continue alone.
//!
//! ```sh
//! export DATABASE_URL=postgres://shop:secret@localhost/shop
//! export TUMEN_ARBITER=$DATABASE_URL
//! psql $DATABASE_URL -c "ALTER ROLE shop SET idle_in_transaction_session_timeout = '5s'"   # releases a frozen pod's row lock
//! TUMEN_NAME=a TUMEN_LISTEN=127.0.0.1:7101 cargo run --example fleet
//! TUMEN_NAME=b TUMEN_LISTEN=127.0.0.1:7102 cargo run --example fleet
//! psql $DATABASE_URL -c 'TABLE meter'
//! ```
//!
//! Kill either process, and the count continues. On real pods, set `TUMEN_COOKIE` instead of a name and an address.

use std::time::Duration;

use tokio_postgres::NoTls;
use tokio_postgres::types::Type;
use tumen::config::LogFormat;
use tumen::prelude::*;

const CREATE: &str =
    "CREATE TABLE IF NOT EXISTS meter (id int PRIMARY KEY, count bigint, fence bigint, node text)";
const INSERT: &str = "INSERT INTO meter VALUES ($1, 0, 0, '') ON CONFLICT DO NOTHING";

/// A write from a replaced instance may still be in flight. The condition makes the database reject it.
const COUNT: &str =
    "UPDATE meter SET count = count + 1, fence = $1, node = $2 WHERE id = $3 AND fence <= $1 RETURNING count";

struct Meter;

#[tumen::child("meter")]
impl Meter {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        // Only the tokens of one name are comparable. So a further singleton, such as `meter-2`, has its own row.
        let id = cx.name().to_string().strip_prefix("meter-").and_then(|id| id.parse().ok()).unwrap_or(1);
        let fence = cx.fencing_token().0.cast_signed();
        let node = cx.node().to_string();
        let meter = cx.myself();

        // An error restarts the singleton, which connects again.
        cx.spawn("count", async move {
            tokio::select! {
                biased;
                () = meter.stopping() => Ok(()),
                ended = count(id, fence, &node) => ended.map_err(|why| Error::failed(format!("{why:#}"))),
            }
        })?;
        Ok(Self)
    }
}

async fn count(id: i32, fence: i64, node: &str) -> anyhow::Result<()> {
    let url = std::env::var("DATABASE_URL")?;
    let (mut database, connection) = tokio_postgres::connect(&url, NoTls).await?;
    tokio::spawn(connection);
    database.batch_execute(CREATE).await?;
    // Typed queries prepare no statement, which a pooler might lose.
    database.query_typed(INSERT, &[(&id, Type::INT4)]).await?;

    loop {
        // If the pod loses its lease, tumen drops this future after 5 s, which rolls the transaction back.
        let transaction = database.transaction().await?;
        let changed = transaction
            .query_typed(COUNT, &[(&fence, Type::INT8), (&node, Type::TEXT), (&id, Type::INT4)])
            .await?;
        anyhow::ensure!(changed.len() == 1, "the database has seen a larger fence than {fence}");
        // The row stays locked until the commit, so any further statement here is fenced too.
        transaction.commit().await?;

        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "warn,tumen=info,openraft=off")?;

    let builder = Node::fleet("shop").env().register::<Meter>().singleton::<Meter>("meter", ());
    builder.start().await?.run_until_signal().await
}
