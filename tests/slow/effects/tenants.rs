//! One entity's effects and messages don't harm another's.

use tumen::collections::Map;

use super::*;

/// The time from the start of each answered webhook to its attempt.
#[derive(Clone)]
struct Delays {
    origin: Instant,
    all: Arc<Mutex<Vec<Duration>>>,
}

#[derive(Default, Serialize, Deserialize)]
struct Customer {
    notes: Vec<String>,
    index: Map<String, String>,
}

#[tumen::entity("customer")]
impl Customer {
    fn notify(&mut self, cx: &mut EntityContext<Self>, count: u32, len: usize) -> Result<()> {
        let now = cx.get::<Delays>()?.origin.elapsed();
        (0..count).try_for_each(|_| cx.effect().webhook(now, "x".repeat(len)))
    }

    #[effect]
    async fn webhook(cx: &EffectContext, started: Duration, _text: String) -> Result<()> {
        if cx.key().starts_with("dead") {
            return std::future::pending().await;
        }
        let delays = cx.get::<Delays>()?;
        delays.all.lock().push(delays.origin.elapsed() - started);
        sleep(SECOND / 20).await;
        Ok(())
    }

    async fn note(&mut self, cx: &mut EntityContext<Self>, text: String) -> Result<()> {
        match &*text {
            "long key" => _ = self.index.insert(&"k".repeat(1113), &text).await?,
            "long item" => _ = self.index.insert(&text, &"x".repeat(9 << 20)).await?,
            "long state" => self.notes.push("x".repeat(2 << 20)),
            "long message" => cx.send_to::<Self>("a").note("x".repeat(1 << 20))?,
            "empty key" => cx.send_to::<Self>("").note(String::new())?,
            "reminder" => cx.remind("", SECOND)?,
            "nested" => cx.entity::<Self>("other").note("long key".into()).await?,
            "early" if !self.notes.contains(&"ready".into()) => return Err(Error::failed("too early")),
            _ => self.notes.push(text),
        }
        Ok(())
    }

    #[returned(Customer::note)]
    fn not_noted(&mut self) {
        self.notes.push("returned".into());
    }

    fn pass(
        &mut self,
        cx: &mut EntityContext<Self>,
        to: String,
        text: String,
        delay: Duration,
    ) -> Result<()> {
        cx.send_to_after::<Self>(to, delay).note(text)
    }

    fn look_up(&mut self, cx: &mut EntityContext<Self>, text: String) -> Result<()> {
        cx.effect().echo(text)
    }

    #[effect(then = echoed)]
    async fn echo(text: String) -> Result<String> {
        Ok(text)
    }

    async fn echoed(&mut self, cx: &mut EntityContext<Self>, result: Result<String>) -> Result<()> {
        self.note(cx, result?).await
    }

    fn notes(&self) -> Vec<String> {
        self.notes.clone()
    }
}

async fn start(partitions: u32) -> (TestCluster, Delays) {
    start_with(partitions, false).await
}

async fn start_with(partitions: u32, has_disks: bool) -> (TestCluster, Delays) {
    let delays = Delays { origin: Instant::now(), all: Arc::default() };
    let provided = delays.clone();
    let setup =
        move |node: Builder| node.partitions(partitions).provide(provided.clone()).register::<Customer>();
    let cluster = if has_disks { TestCluster::new(1).seed(1).disks() } else { TestCluster::new(1).seed(1) };
    (cluster.start(setup).await, delays)
}

fn customer(cluster: &TestCluster, key: impl std::fmt::Display) -> EntityRef<Customer> {
    cluster.node(0).entity(key.to_string())
}

/// Returns the 99th percentile of the delays of 990 customers, over more than one time limit of an attempt.
async fn delay_beside(dead: usize) -> Duration {
    let (cluster, delays) = start(4).await;
    for key in 0..dead {
        customer(&cluster, format!("dead-{key}")).notify(200, 0).await.unwrap();
    }
    for key in 0..990 {
        customer(&cluster, key).notify(1, 0).await.unwrap();
        sleep(SECOND / 25).await;
    }

    let mut all = delays.all.lock().clone();
    assert_eq!(all.len(), 990);
    all.sort_unstable();
    all[980]
}

#[tokio::test]
async fn ten_of_a_thousand_customers_with_dead_webhooks_delay_no_other() {
    let without = delay_beside(0).await;
    let with = delay_beside(10).await;
    assert!(with <= without + SECOND / 100, "{with:?} against {without:?}");
}

#[tokio::test]
async fn only_the_entities_that_fill_their_share_of_effects_are_rejected() -> Result<()> {
    let (cluster, delays) = start(1).await;
    for key in ["dead-1", "dead-2"] {
        let mut accepted = 0;
        let refusal = loop {
            match customer(&cluster, key).notify(100, 8 << 10).await {
                Ok(()) => accepted += 1,
                Err(err) => break err,
            }
            assert!(accepted < 11);
        };
        assert!(accepted >= 8 && refusal.code() == "backlog_full", "{accepted}: {refusal}");
    }

    for key in 0..20 {
        customer(&cluster, key).notify(3, 8 << 10).await?;
    }
    sleep(SECOND).await;
    assert_eq!(delays.all.lock().len(), 60);
    Ok(())
}

#[tokio::test]
async fn an_entity_has_a_share_of_the_delayed_messages_also_at_the_next_primary() -> Result<()> {
    let (cluster, _) = start_with(1, true).await;
    let send = async |key: &str| {
        customer(&cluster, key).sender_after(9999 * SECOND).note("x".repeat(1_000_000)).await
    };
    for _ in 0..16 {
        send("greedy").await?;
    }
    assert_eq!(send("greedy").await.unwrap_err().code(), "backlog_full");
    cluster.rolling_restart().await;
    sleep(SECOND).await;
    assert_eq!(send("greedy").await.unwrap_err().code(), "backlog_full");
    send("neighbour").await?;

    let node = cluster.node(0);
    assert_eq!(node.admin().message_backlog().await?.full, 1);
    node.admin().drop_message(&node.admin().delayed_messages(None, "", 1).await?[0].id).await?;
    send("greedy").await
}

#[tokio::test]
async fn an_operator_lists_and_drops_delayed_messages() -> Result<()> {
    let (cluster, _) = start(4).await;
    let node = cluster.node(0);
    customer(&cluster, "a").sender_after(9 * SECOND).note("outside".into()).await?;
    for (from, to) in [("a", "b"), ("b", "a"), ("c", "b")] {
        customer(&cluster, from).pass(to.into(), from.into(), 5 * SECOND).await?;
    }

    let mut ids = Vec::<String>::new();
    while let Some(next) = node
        .admin()
        .delayed_messages(Some("customer/a"), ids.last().map_or("", String::as_str), 1)
        .await?
        .pop()
    {
        ids.push(next.id);
    }
    assert_eq!(ids.len(), 3);
    for id in ids {
        for status in [204, 404] {
            assert_eq!(http(&cluster, 0, &format!("DELETE /cluster/messages/{id}"), &[], "").await.0, status);
        }
    }
    assert_eq!(http(&cluster, 0, "GET /cluster/messages/delayed?entity=a", &[], "").await.0, 422);

    cluster.advance(10 * SECOND).await;
    assert_eq!(customer(&cluster, "a").notes().await?, [""; 0]);
    assert_eq!(customer(&cluster, "b").notes().await?, ["c"]);
    Ok(())
}

#[tokio::test]
async fn an_invalid_value_ends_its_message_at_once() -> Result<()> {
    let (cluster, _) = start(1).await;
    let sender = customer(&cluster, "sender");
    let index = customer(&cluster, "index");
    for text in
        ["long key", "long item", "long state", "long message", "empty key", "reminder", "nested", "fine"]
    {
        sender.pass("index".into(), text.into(), Duration::ZERO).await?;
    }
    index.sender().note("long key".into()).await?;
    sleep(SECOND).await;
    assert_eq!(sender.notes().await?, ["returned"; 7]);
    assert_eq!(index.notes().await?, ["fine"]);

    let dead = cluster.node(0).admin().dead_letters("", 9).await?.remove(0);
    let refusal = index.once_for("k")?.note("long key".into()).await.unwrap_err();
    assert_eq!(refusal.rejection().as_ref(), Some(&dead.error));
    assert!(dead.error.starts_with("the key of a map") && !dead.error.contains('('), "{dead:?}");
    index.once_for("k")?.note("the key is unused".into()).await
}

#[tokio::test]
async fn a_failing_result_or_message_holds_only_its_own_sender() -> Result<()> {
    let (cluster, _) = start(1).await;
    let receiver = customer(&cluster, "r");
    receiver.look_up("early".into()).await?;
    for (from, text) in [("a", "early"), ("a", "behind"), ("b", "other")] {
        customer(&cluster, from).pass("r".into(), text.into(), Duration::ZERO).await?;
    }
    sleep(SECOND).await;
    receiver.sender().note("outside".into()).await?;
    receiver.look_up("result".into()).await?;
    sleep(SECOND).await;
    assert_eq!(receiver.notes().await?, ["other", "outside", "result"]);
    assert_eq!(cluster.node(0).admin().failing_messages("", 9).await?.len(), 2);

    receiver.note("ready".into()).await?;
    drain(&cluster).await;
    let notes = receiver.notes().await?;
    assert!(notes.len() == 7 && notes[4] == "early", "{notes:?}");
    Ok(())
}
