//! The guide's copy of entities in SQL, through outages, crashes, deletions and requests that arrive late.

use std::sync::atomic::{AtomicBool, Ordering};

use rusqlite::Connection;

use super::*;

const TABLE: &str = "CREATE TABLE customers (key TEXT PRIMARY KEY, sequence TEXT NOT NULL, name TEXT)";
const WRITE: &str = "INSERT INTO customers VALUES ($1, $2, $3) ON CONFLICT (key)
    DO UPDATE SET sequence = $2, name = $3 WHERE customers.sequence < $2";

#[derive(Default, Serialize, Deserialize)]
struct Customer {
    name: String,
}

#[tumen::entity("customer")]
impl Customer {
    fn rename(&mut self, cx: &mut EntityContext<Self>, name: String) -> Result<()> {
        self.name = name;
        cx.effect().copy(Some(self.name.clone()))
    }

    fn erase(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.delete();
        cx.effect().copy(None)
    }

    #[effect(ordered, retry_for = Duration::MAX)]
    async fn copy(cx: &EffectContext, name: Option<String>) -> Result<()> {
        let sequence = format!("{:032x}", cx.sequence());
        cx.get::<Database>()?.execute(WRITE, (cx.key().to_owned(), sequence, name)).await
    }
}

type Row = (String, String, Option<String>);

#[derive(Clone)]
struct Database {
    connection: Arc<Mutex<Connection>>,
    is_down: Arc<AtomicBool>,
    requests: Arc<Mutex<Vec<Row>>>,
}

impl Database {
    async fn execute(&self, statement: &str, row: Row) -> Result<()> {
        self.requests.lock().push(row.clone());
        sleep(SECOND / 5).await;
        if self.is_down.load(Ordering::Relaxed) {
            return Err(Error::failed("the database is down"));
        }
        self.connection.lock().execute(statement, row).map(drop).map_err(Error::failed)
    }
}

#[test]
fn the_guide_has_this_recipe() {
    let source = include_str!("sql_copy.rs");
    let recipe = &source[source.find("const TABLE").unwrap()..source.find("\ntype Row").unwrap()];
    assert!(include_str!("../../../docs/guide/projections.md").contains(recipe));
}

#[tokio::test]
async fn ordered_effects_keep_a_table_equal_to_the_entities() -> Result<()> {
    let connection = Arc::new(Mutex::new(Connection::open_in_memory().unwrap()));
    connection.lock().execute(TABLE, ()).unwrap();
    let database = Database { connection, is_down: Arc::default(), requests: Arc::default() };
    let provided = database.clone();
    let setup = move |node: Builder| node.mode(Mode::Sync).provide(provided.clone()).register::<Customer>();
    let cluster = TestCluster::new(3).seed(1).start(setup).await;

    for round in 0..3 {
        database.is_down.store(round != 1, Ordering::Relaxed);
        for step in 0..60 {
            let customer = cluster.any_node().entity::<Customer>((step % 20).to_string());
            match cluster.random(3) {
                0 => customer.erase().await?,
                _ => customer.rename(format!("{round}.{step}")).await?,
            }
        }
        cluster.crash(round).await;
        cluster.restart(round).await;
        cluster.settle().await;
    }
    database.is_down.store(false, Ordering::Relaxed);
    drain(&cluster).await;

    let requests = database.requests.lock().clone();
    for key in (0..20).map(|key| key.to_string()) {
        let own: Vec<_> = requests.iter().filter(|row| row.0 == key).collect();
        assert!(own.is_sorted(), "{own:?}");
        // The first request arrives once more, long after its attempt has finished.
        database.execute(WRITE, own[0].clone()).await?;

        let stored = cluster.node(0).entities::<Customer>().get(&key).await?.map(|customer| customer.name);
        let query = "SELECT name FROM customers WHERE key = $1";
        let copied: Option<String> =
            database.connection.lock().query_row(query, [&key], |row| row.get(0)).unwrap();
        assert_eq!(copied, stored, "{own:?}");
    }
    Ok(())
}
