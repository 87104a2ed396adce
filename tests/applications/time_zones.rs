//! Cron expressions in a time zone, through the skipped and the doubled hour.

use std::time::{Duration, UNIX_EPOCH};

use tumen::Schedule;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::assert_fails;

/// Midnight in UTC on 28 March and 31 October 2027. An hour later Berlin goes from 02:00 to 03:00, or back.
const SPRING: u64 = 1_806_192_000;
const AUTUMN: u64 = 1_824_940_800;

/// The minutes of the day, in UTC, at which its schedule and its timer have fired.
#[derive(Default)]
struct Bell([Vec<u64>; 2]);

#[tumen::child("bell")]
impl Bell {
    fn set(&mut self, zone: String, times: String, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.schedule("ring", Schedule::cron_in(&zone, &times)).ring(0)?;
        cx.cron("ring", &format!("CRON_TZ={zone} {times}"), Self::MESSAGES.ring(1))
    }

    fn ring(&mut self, source: usize, cx: &mut ChildContext<Self>) {
        let seconds = cx.node_handle().now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        self.0[source].push((seconds + 30) % 86_400 / 60);
    }

    fn rung(&self) -> [Vec<u64>; 2] {
        self.0.clone()
    }
}

#[tokio::test]
async fn a_time_of_day_runs_once_when_the_clocks_change_and_a_wildcard_follows_the_clock() {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.partitions(1).register::<Bell>()).await;
    let node = cluster.node(0);
    let bell = node.child::<Bell>("bell");
    let cases: [(u64, &str, &[u64]); 9] = [
        (SPRING, "30 2 * * *", &[60]),
        (SPRING, "15,45 2,3 * * *", &[60, 75, 105]),
        (SPRING, "30 * * * *", &[30, 90]),
        (AUTUMN, "30 2 * * *", &[30]),
        (AUTUMN, "30 2,14 * * *", &[30]),
        (AUTUMN, "30 * * * *", &[30, 90]),
        (AUTUMN, "30 0/1 * * *", &[30, 90]),
        (AUTUMN, "30 22-2 * * *", &[30]),
        (AUTUMN, "30 22-2/2 * * *", &[30, 90]),
    ];
    for (midnight, times, minutes) in cases {
        cluster.set_clock(0, UNIX_EPOCH + Duration::from_secs(midnight));
        node.start_child::<Bell>("bell", ()).await.unwrap();
        assert_fails(bell.set("Europe/Atlantis".into(), times.into()).await, "is not a time zone");
        assert_fails(bell.set("UTC *".into(), times.into()).await, r#""UTC *" is not a time zone"#);
        bell.set("Europe/Berlin".into(), times.into()).await.unwrap();

        cluster.advance(Duration::from_secs(7200)).await;
        assert_eq!(bell.rung().await.unwrap(), [minutes, minutes], "{times} after {midnight}");
        node.terminate_child("bell").await.unwrap();
    }
}

/// The minutes of the day, in UTC, at which a user has got a mail.
#[derive(Default, Serialize, Deserialize)]
struct User(Vec<u64>);

#[tumen::entity("user")]
impl User {
    fn subscribe(&mut self, cx: &mut EntityContext<Self>, zone: String, times: String) -> Result<()> {
        cx.schedule("mail", Schedule::cron_in(&zone, &times)).mail()
    }

    fn mail(&mut self, cx: &mut EntityContext<Self>) {
        self.0.push(cx.node_handle().now().duration_since(UNIX_EPOCH).unwrap().as_secs() % 86_400 / 60);
    }

    fn mails(&self) -> Vec<u64> {
        self.0.clone()
    }
}

#[tokio::test]
async fn each_entity_follows_its_own_zone_through_a_restart_and_a_step_of_the_clock() {
    const DAY: Duration = Duration::from_secs(86_400);
    let cluster =
        TestCluster::new(1).seed(1).disks().start(|node| node.partitions(1).register::<User>()).await;
    let user = |zone: &str| cluster.node(0).entity::<User>(zone);
    let set_clock =
        |days: u32| cluster.set_clock(0, UNIX_EPOCH + Duration::from_secs(SPRING) - 3 * DAY + days * DAY);
    let zones = ["Europe/Berlin", "America/New_York"];

    // The simulation begins in 2030.
    set_clock(1);
    for zone in zones {
        user(zone).subscribe(zone.into(), "0 9 * * *".into()).await.unwrap();
    }
    assert_fails(
        user("a").subscribe("Europe/Atlantis".into(), "0 9 * * *".into()).await,
        "is not a time zone",
    );
    assert_fails(user("a").subscribe("UTC".into(), "0 0 9 1-7 * MON".into()).await, "is ambiguous");
    cluster.advance(3 * DAY).await;

    set_clock(1);
    cluster.advance(DAY).await;
    let health = format!("{:?}", cluster.node(0).health().reasons);
    assert!(health.contains("clock is behind"), "{health}");
    set_clock(4);
    cluster.advance(DAY).await;
    assert!(cluster.node(0).health().reasons.is_empty());

    cluster.restart(0).await;
    cluster.advance(DAY / 2).await;
    // The first mail after the restart makes up for three years.
    let mails = user(zones[0]).mails().await.unwrap();
    assert_eq!((&mails[..4], mails.len()), (&[480, 480, 420, 420][..], 6));
    assert_eq!(user(zones[1]).mails().await.unwrap()[..4], [780; 4]);
}
