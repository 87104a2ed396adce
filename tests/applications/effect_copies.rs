//! An effect that copies an entity into a database: its sequence, and who learns why the database rejects it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;
use tumen::EffectContext;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::http;

/// As in `tokio-postgres`, only the source has the reason.
#[derive(Debug, thiserror::Error)]
#[error("db error")]
struct DbError(#[source] std::io::Error);

/// A chain without an end.
#[derive(Debug)]
struct Endless(String);

impl std::fmt::Display for Endless {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Endless {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(self)
    }
}

fn refuse(reason: &str) -> Result<(), DbError> {
    Err(DbError(std::io::Error::other(reason)))
}

/// A table with one row, which the highest sequence wins.
#[derive(Default)]
struct Table {
    is_repaired: bool,
    sequence: u128,
    name: Option<String>,
    writes: u32,
}

type Database = Arc<Mutex<Table>>;

#[derive(Default, Serialize, Deserialize)]
struct Customer {
    result: Option<String>,
}

#[tumen::entity("customer")]
impl Customer {
    fn rename(&mut self, cx: &mut EntityContext<Self>, name: String) -> Result<()> {
        cx.effect().copy(Some(name))
    }

    fn erase(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.delete();
        cx.effect().copy(None)
    }

    #[effect(ordered, retry_for = Duration::MAX)]
    async fn copy(cx: &EffectContext, name: Option<String>) -> Result<()> {
        let database = cx.get::<Database>()?;
        let mut table = database.lock();
        if name.is_some() && !table.is_repaired {
            refuse("value too long for the column")?;
        }

        table.writes += 1;
        if table.sequence < cx.sequence() {
            table.sequence = cx.sequence();
            table.name = name;
        }
        Ok(())
    }

    fn start_audit(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.effect().audit()
    }

    #[effect(then = audited, attempts = 1)]
    async fn audit(_cx: &EffectContext) -> Result<()> {
        Ok(refuse("a secret row")?)
    }

    fn audited(&mut self, result: Result<()>) {
        self.result = result.err().map(|why| why.to_string());
    }

    fn result(&self) -> Option<String> {
        self.result.clone()
    }

    #[http]
    fn write(&mut self) -> Result<()> {
        Ok(refuse("a secret row")?)
    }

    fn write_boxed(&mut self) -> Result<()> {
        let endless = std::io::Error::other(Endless("long\n".repeat(1000)));
        let written: Result<(), Box<dyn std::error::Error>> = Err(Box::new(DbError(endless)));
        Ok(written?)
    }
}

async fn start(database: &Database) -> TestCluster {
    let database = Arc::clone(database);
    TestCluster::new(3).seed(1).start(move |node| node.provide(database.clone()).register::<Customer>()).await
}

#[tokio::test]
async fn a_retried_effect_keeps_its_sequence() -> Result<()> {
    let database = Database::default();
    let cluster = start(&database).await;
    let node = cluster.node(0);
    node.entity::<Customer>("ann").rename("Ann".into()).await?;
    node.entity::<Customer>("ann").erase().await?;
    sleep(SECOND).await;

    let failing = node.admin().failing_messages("", 9).await?.remove(0);
    assert_eq!(failing.error, "db error: value too long for the column");
    node.admin().skip_message(&failing.id).await?;
    sleep(SECOND).await;
    assert_eq!(database.lock().writes, 1, "the deletion is copied");

    // Only the replicas can tell the next primary the sequence.
    cluster.crash(cluster.primary_of("ann")).await;
    database.lock().is_repaired = true;
    let node = cluster.any_node();
    let dead = node.admin().dead_letters("", 9).await?.remove(0);
    node.admin().retry_message(&dead.id).await?;
    sleep(SECOND).await;

    assert_eq!(database.lock().writes, 2);
    assert_eq!(database.lock().name, None);
    assert_eq!(node.admin().dead_letters("", 9).await?, []);
    Ok(())
}

#[tokio::test]
async fn only_operators_see_the_sources_of_an_error() -> Result<()> {
    let cluster = start(&Database::default()).await;
    let node = cluster.node(0);
    for from in 0..3 {
        let (status, body) = http(&cluster, from, "POST /entities/customer/ann/write", &[], "").await;
        assert_eq!(status, 500);
        assert!(body.contains("carried out: db error\""), "{body}");
    }

    node.entity::<Customer>("ann").start_audit().await?;
    node.entity::<Customer>("bob").sender().write().await?;
    node.entity::<Customer>("cem").sender().write_boxed().await?;
    sleep(SECOND).await;
    let result = node.entity::<Customer>("ann").result().await?.unwrap();
    assert!(result.ends_with("attempt 1: db error"), "{result}");

    let failing = node.admin().failing_messages("", 9).await?;
    let error_of = |to: &str| &failing.iter().find(|message| message.to == to).unwrap().error;
    assert_eq!(error_of("customer/bob"), "db error: a secret row");
    assert!(error_of("customer/cem").starts_with("db error: long long "));
    assert_eq!(error_of("customer/cem").len(), "db error: ".len() + 1024);
    Ok(())
}
