//! A rejection by the runtime is never mistaken for one by the application, or the reverse.

use tumen::collections::List;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::http_client::http;
use crate::{SECOND, assert_fails};

#[tumen::typed_error]
enum ShopError {
    #[error("{0}")]
    Own(String),
}

/// An operation of a handler that the runtime rejects.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Step {
    Item,
    ItemOfOther,
    UnknownKind,
    Cycle,
    Resource,
    ReminderAfterDelete,
    TimerAfterDelete,
}

const STEPS: [(Step, &str); 7] = [
    (Step::Item, "cannot be read"),
    (Step::ItemOfOther, "cannot be read"),
    (Step::UnknownKind, "not registered"),
    (Step::Cycle, "->"),
    (Step::Resource, "has no resource"),
    (Step::ReminderAfterDelete, "a reminder would never run"),
    (Step::TimerAfterDelete, "a timer would never run"),
];

#[derive(Serialize, Deserialize)]
enum OldItem {
    Tea,
}

#[derive(Serialize, Deserialize)]
enum NewItem {
    Tea,
    Rye,
}

#[derive(Default, Serialize, Deserialize)]
struct Unregistered {}

#[tumen::entity("unregistered")]
impl Unregistered {
    fn poke(&mut self) {}
}

#[derive(Default, Serialize, Deserialize)]
struct OldShop {
    items: List<OldItem>,
    done: u32,
}

#[tumen::entity("shop")]
impl OldShop {
    async fn take(&mut self, cx: &mut EntityContext<Self>, step: Step) -> Result<(), ShopError> {
        match step {
            Step::Item => self.items.get(0).await.map(drop)?,
            Step::ItemOfOther => cx.entity::<Self>("Item").take(Step::Item).await?,
            Step::UnknownKind => cx.entity::<Unregistered>("a").poke().await?,
            Step::Cycle => cx.entity::<Self>(cx.key()).close().await?,
            Step::Resource => drop(cx.get::<String>()?),
            Step::ReminderAfterDelete => {
                cx.delete();
                cx.remind("again", SECOND).or_else(|_| cx.remind_every("again", SECOND))?;
            }
            Step::TimerAfterDelete => {
                cx.delete();
                cx.after("again", SECOND, Self::MESSAGES.close())?;
            }
        }
        Ok(())
    }

    fn close(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.remind("idle", SECOND)?;
        cx.delete();
        Ok(())
    }

    #[http]
    fn reject(&mut self, text: String, is_typed: bool) -> Result<()> {
        Err(if is_typed { ShopError::Own(text).into() } else { Error::rejected(text) })
    }

    async fn relay(&mut self, cx: &mut EntityContext<Self>, text: String, is_typed: bool) -> Result<()> {
        cx.entity::<Self>("other").reject(text, is_typed).await
    }
}

#[derive(Default, Serialize, Deserialize)]
struct NewShop {
    items: List<NewItem>,
    done: u32,
}

#[tumen::entity("shop")]
impl NewShop {
    fn fill(&mut self) -> Result<()> {
        self.items.push(&NewItem::Rye)
    }

    fn take(&mut self, step: Step) {
        tracing::debug!(?step, "taken");
        self.done += 1;
    }

    fn done(&self) -> u32 {
        self.done
    }
}

#[tokio::test]
async fn a_rejection_that_a_handler_passes_on_leaves_the_key_unused_and_lets_messages_wait() -> Result<()> {
    let cluster = TestCluster::new(3).seed(1).start(|node| node.partitions(1).register::<NewShop>()).await;
    cluster.node(0).entity::<NewShop>("Item").fill().await?;
    // The cluster has never had this older version.
    cluster.deploy(|node| node.partitions(1).register::<OldShop>().without_recorded_types());
    cluster.rolling_restart().await;
    for (step, text) in STEPS {
        let shop = cluster.node(0).entity::<OldShop>(format!("{step:?}"));
        assert_fails(shop.once_for("k")?.take(step).await.map_err(Error::from), text);
        shop.sender().take(step).await?;
        shop.sender().take(step).await?;
    }
    cluster.advance(2 * SECOND).await;
    let failing = cluster.node(0).admin().failing_messages("", 99).await?;
    assert_eq!(failing.len(), STEPS.len(), "{failing:?}");
    assert!(failing.iter().all(|it| !it.error.contains("refused by tumen")), "{failing:?}");
    cluster.deploy(|node| node.partitions(1).register::<NewShop>());
    cluster.rolling_restart().await;
    cluster.advance(SECOND).await;
    for (step, _) in STEPS {
        let shop = cluster.node(0).entity::<NewShop>(format!("{step:?}"));
        shop.once_for("k")?.take(step).await?;
        assert_eq!(shop.done().await?, 3, "{step:?}");
    }
    assert!(cluster.node(0).admin().dead_letters("", 99).await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn a_rejection_is_no_rejection_whatever_its_text() -> Result<()> {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.partitions(1).register::<OldShop>()).await;
    let texts = [
        "a node is full: of tea",
        " a node is full: of tea",
        "a backlog of sent messages is full",
        "a worker does not run: on Sundays",
        "this idempotency key was used for another request: nothing changed, choose another key",
        "shop does not accept messages of type 0123456789abcdef",
        "no (refused by tumen)",
        "no; the entity is unchanged",
    ];
    for is_typed in [false, true] {
        for text in texts {
            let shop = cluster.node(0).entity::<OldShop>(format!("{is_typed} {text}"));
            let expected = if is_typed { text.to_owned() } else { format!("rejected: {text}") };
            let error = shop.once_for("k")?.relay(text.into(), is_typed).await.unwrap_err();
            assert_eq!(error.to_string(), expected);
            assert!(error.code() == "rejected" && !error.is_safe_to_retry(), "{error:?}");
            assert_fails(shop.once_for("k")?.close().await, "used for another request");
            let body = serde_json::json!({ "text": text, "is_typed": is_typed }).to_string();
            let (status, answer) = http(&cluster, 0, "POST /entities/shop/a/reject", &[], &body).await;
            assert!(status == 422 && answer.contains(&format!("{expected:?}")), "{status} {answer}");
            shop.sender().reject(text.into(), is_typed).await?;
        }
    }
    cluster.advance(SECOND).await;
    let dead = cluster.node(0).admin().dead_letters("", 99).await?;
    assert_eq!(dead.iter().map(|it| &*it.error).collect::<Vec<_>>(), texts.repeat(2));
    Ok(())
}

#[tokio::test]
async fn a_deletion_removes_the_reminders_that_were_set_before_it() -> Result<()> {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.register::<OldShop>()).await;
    cluster.node(0).entity::<OldShop>("a").close().await?;
    assert_eq!(cluster.node(0).entities::<OldShop>().count("").await?, 0);
    Ok(())
}
