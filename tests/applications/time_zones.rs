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
        bell.set("Europe/Berlin".into(), times.into()).await.unwrap();

        cluster.advance(Duration::from_secs(7200)).await;
        assert_eq!(bell.rung().await.unwrap(), [minutes, minutes], "{times} after {midnight}");
        node.terminate_child("bell").await.unwrap();
    }
}
