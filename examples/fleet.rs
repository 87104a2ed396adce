//! A singleton that writes to Postgres, on pods without volumes. The database is also the arbiter, which needs tumen's feature
//! `postgres`. So the pods find each other through it, and any one of them continues alone.
//!
//! ```sh
//! export DATABASE_URL=postgres://shop:secret@localhost/shop
//! export TUMEN_ARBITER=$DATABASE_URL
//! TUMEN_NAME=a TUMEN_LISTEN=127.0.0.1:7101 cargo run --example fleet
//! TUMEN_NAME=b TUMEN_LISTEN=127.0.0.1:7102 cargo run --example fleet
//! psql $DATABASE_URL -c 'TABLE meter'
//! ```
//!
//! Kill either process, and the count continues. Real pods need `TUMEN_COOKIE` in place of a name and an address.

use std::time::Duration;

use tokio_postgres::NoTls;
use tumen::config::LogFormat;
use tumen::prelude::*;

const CREATE: &str = "
    CREATE TABLE IF NOT EXISTS meter (id int PRIMARY KEY, count bigint, fence bigint, node text);
    INSERT INTO meter VALUES (1, 0, 0, '') ON CONFLICT DO NOTHING";

/// A write of a replaced instance may still be under way. The condition makes the database refuse it.
const COUNT: &str = "UPDATE meter SET count = count + 1, fence = $1, node = $2 WHERE id = 1 AND fence <= $1";

struct Meter;

#[tumen::child("meter")]
impl Meter {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        let fence = cx.fencing_token().0.cast_signed();
        let node = cx.node().to_string();
        let meter = cx.myself();

        // An error restarts the singleton, which connects again.
        cx.spawn("count", async move {
            tokio::select! {
                () = meter.stopping() => Ok(()),
                ended = count(fence, &node) => ended.map_err(|why| Error::failed(format!("{why:#}"))),
            }
        })?;
        Ok(Self)
    }
}

async fn count(fence: i64, node: &str) -> anyhow::Result<()> {
    let url = std::env::var("DATABASE_URL")?;
    let (database, connection) = tokio_postgres::connect(&url, NoTls).await?;
    tokio::spawn(connection);
    database.batch_execute(CREATE).await?;

    loop {
        let changed = database.execute(COUNT, &[&fence, &node]).await?;
        anyhow::ensure!(changed == 1, "the database has seen a larger fence than {fence}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "warn,tumen=info,openraft=off")?;

    let builder = Node::fleet("shop").env().register::<Meter>().singleton::<Meter>("meter", ());
    builder.start().await?.run_until_signal().await
}
