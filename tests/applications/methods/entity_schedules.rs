//! An entity's schedules call its methods, and share their names with its reminders.

use std::time::Duration;

use tumen::prelude::*;
use tumen::testing::TestCluster;

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Default, Serialize, Deserialize)]
struct Alarm {
    rung: Vec<String>,
}

#[tumen::entity("alarm")]
impl Alarm {
    /// Succeeds even if the schedule is rejected, so that nothing is rolled back.
    fn set(
        &mut self,
        cx: &mut EntityContext<Self>,
        name: String,
        tone: String,
        period: Duration,
    ) -> Option<String> {
        cx.schedule(&name, period).ring(tone).err().map(|why| why.to_string())
    }

    fn set_once(&mut self, cx: &mut EntityContext<Self>, name: String, tone: String) -> Result<()> {
        cx.schedule_once(&name, MINUTE).ring(tone)
    }

    fn set_plain(&mut self, cx: &mut EntityContext<Self>, name: String) -> Result<()> {
        cx.remind(&name, MINUTE)
    }

    fn unset(&mut self, cx: &mut EntityContext<Self>, name: String) -> bool {
        cx.reminder(&name).is_some() && cx.cancel_schedule(&name)
    }

    fn ring(&mut self, tone: String) {
        self.rung.push(tone);
    }

    fn on_reminder(&mut self, name: &str) {
        self.rung.push(format!("hook {name}"));
    }

    fn rung(&self) -> Vec<String> {
        self.rung.clone()
    }
}

#[tokio::test]
async fn a_schedule_survives_a_crash_until_it_is_cancelled() -> Result<()> {
    let cluster = TestCluster::new(3).seed(1).start(|node| node.register::<Alarm>()).await;
    let alarm = cluster.node(0).entity::<Alarm>("ann");
    assert_eq!(alarm.set("wake".into(), "ü/?".into(), MINUTE).await?, None);

    cluster.crash(cluster.primary_of("ann")).await;
    let alarm = cluster.any_node().entity::<Alarm>("ann");
    assert!(alarm.rung().await?.is_empty());
    cluster.advance(MINUTE * 5 / 2).await;
    assert!(alarm.unset("wake".into()).await?);

    cluster.advance(2 * MINUTE).await;
    assert_eq!(alarm.rung().await?, ["ü/?", "ü/?"]);
    Ok(())
}

#[tokio::test]
async fn schedules_and_reminders_replace_each_other() -> Result<()> {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.register::<Alarm>()).await;
    let alarm = cluster.node(0).entity::<Alarm>("ann");
    alarm.set_plain("a".into()).await?;
    alarm.set_once("a".into(), "first".into()).await?;
    alarm.set_once("a".into(), "second".into()).await?;
    alarm.set_once("b".into(), "third".into()).await?;
    alarm.set_plain("b".into()).await?;

    cluster.advance(3 * MINUTE).await;
    assert_eq!(alarm.rung().await?, ["second", "hook b"]);
    Ok(())
}

#[tokio::test]
async fn a_rejected_schedule_leaves_the_previous_one() -> Result<()> {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.register::<Alarm>()).await;
    let alarm = cluster.node(0).entity::<Alarm>("ann");
    let long = "x".repeat(150);
    alarm.set_once("a".into(), long.clone()).await?;

    for (name, len, period, reason) in
        [("a", 200, MINUTE, "too long"), ("a/b", 1, MINUTE, "invalid"), ("a", 1, Duration::ZERO, "zero")]
    {
        let refusal = alarm.set(name.into(), "x".repeat(len), period).await?.expect(reason);
        assert!(refusal.contains(reason), "{refusal}");
    }
    let refusal = alarm.set_plain("tumen.schedule/a//alarm.ring".into()).await.unwrap_err();
    assert!(refusal.to_string().contains("reserved"), "{refusal}");

    cluster.advance(3 * MINUTE).await;
    assert_eq!(alarm.rung().await?, [long]);
    Ok(())
}

/// A version of the alarm without its hook and its methods.
#[derive(Default, Serialize, Deserialize)]
struct Mute {
    rung: Vec<String>,
}

#[tumen::entity("alarm")]
impl Mute {}

#[tokio::test]
async fn reminders_and_schedules_wait_for_a_version_that_has_their_code() -> Result<()> {
    let cluster = TestCluster::new(1).seed(1).disks().start(|node| node.register::<Alarm>()).await;
    let alarm = || cluster.node(0).entity::<Alarm>("ann");
    alarm().set_plain("a".into()).await?;
    alarm().set_once("b".into(), "method".into()).await?;

    cluster.deploy(|node| node.register::<Mute>());
    cluster.rolling_restart().await;
    cluster.advance(2 * MINUTE).await;
    assert!(cluster.node(0).entities::<Mute>().get("ann").await?.unwrap().rung.is_empty());

    cluster.deploy(|node| node.register::<Alarm>());
    cluster.rolling_restart().await;
    cluster.advance(5 * MINUTE).await;
    let mut rung = alarm().rung().await?;
    rung.sort();
    assert_eq!(rung, ["hook a", "method"]);
    Ok(())
}
