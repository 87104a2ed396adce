//! Slow handlers delay neither other kinds of entity, nor the calls to their own.

use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;

/// More handlers than one kind can run at a time.
const CROWD: usize = 1100;
const LONG: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Way {
    Reminder,
    Timer,
    Message,
}

const WAYS: [Way; 3] = [Way::Reminder, Way::Timer, Way::Message];

macro_rules! kind {
    ($name:ident, $kind:literal) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name {
            takes: Duration,
            done: u32,
            ballast: String,
        }

        #[tumen::entity($kind)]
        impl $name {
            fn plan(
                &mut self,
                cx: &mut EntityContext<Self>,
                way: Way,
                delay: Duration,
                takes: Duration,
            ) -> Result<()> {
                self.takes = takes;
                match way {
                    Way::Reminder => cx.remind("work", delay),
                    Way::Timer => cx.after("work", delay, Self::MESSAGES.work(takes)),
                    Way::Message => cx.send_to_same_key_after::<Self>(delay).work(takes),
                }
            }

            fn repeat(&mut self, cx: &mut EntityContext<Self>, takes: Duration) -> Result<()> {
                self.takes = takes;
                cx.remind_every("work", takes / 2)
            }

            async fn work(&mut self, takes: Duration) {
                sleep(takes).await;
                self.done += 1;
            }

            async fn on_reminder(&mut self) {
                self.work(self.takes).await;
            }

            fn grow(&mut self, len: usize) {
                self.ballast = "x".repeat(len);
            }

            fn done(&self) -> u32 {
                self.done
            }
        }
    };
}
kind!(Slow, "slow");
kind!(Quick, "quick");

fn application(node: Builder) -> Builder {
    node.partitions(1).register::<Slow>().register::<Quick>()
}

async fn quick_work_passes_a_crowd(cluster: TestCluster, way: Way, ballast: usize) -> Result<()> {
    let node = cluster.node(0);
    let due = Instant::now() + 10 * SECOND;
    let crowd: Vec<_> = (0..CROWD).map(|nth| node.entity::<Slow>(nth.to_string())).collect();
    for some in crowd.chunks(100) {
        try_join_all(some.iter().map(|slow| slow.plan(way, due - Instant::now(), LONG))).await?;
    }
    let quick = WAYS.map(|way| node.entity::<Quick>(format!("{way:?}")));
    for (quick, way) in quick.iter().zip(WAYS) {
        quick.plan(way, due + 2 * SECOND - Instant::now(), Duration::ZERO).await?;
    }
    // This pushes the reminders into files.
    for nth in 0..ballast {
        node.entity::<Quick>(nth.to_string()).grow(20_000).await?;
    }
    tokio::time::sleep_until(due + 2 * SECOND + SECOND / 5).await;
    for quick in &quick {
        assert_eq!(quick.done().await?, 1, "{quick:?} behind {way:?}");
    }
    for expected in [1024, CROWD] {
        cluster.advance(LONG).await;
        let mut done = 0;
        for slow in &crowd {
            done += slow.done().await? as usize;
        }
        assert_eq!(done, expected, "{way:?}");
    }
    Ok(())
}

#[tokio::test]
async fn slow_handlers_of_one_kind_delay_no_other_kind() -> Result<()> {
    for way in WAYS {
        quick_work_passes_a_crowd(TestCluster::new(1).seed(1).start(application).await, way, 0).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_reminder_in_a_file_passes_those_of_a_slow_kind() -> Result<()> {
    let cluster =
        TestCluster::new(1).seed(1).disks().start(|node| application(node).memory_budget(1_500_000)).await;
    quick_work_passes_a_crowd(cluster, Way::Reminder, 100).await
}

#[tokio::test]
async fn calls_share_the_time_of_an_entity_with_its_messages_and_reminders() -> Result<()> {
    let cluster = TestCluster::new(1).seed(1).start(application).await;
    let time_of_calls = async |entity: &EntityRef<Slow>, takes| {
        let begun = Instant::now();
        try_join_all((0..20).map(|_| entity.work(takes))).await.unwrap();
        begun.elapsed()
    };
    let receiver = cluster.node(0).entity::<Slow>("receiver");
    for _ in 0..400 {
        receiver.sender().work(SECOND / 10).await?;
    }
    let quick = time_of_calls(&receiver, Duration::ZERO).await;
    assert!(quick < SECOND / 4, "{quick:?}");
    let slow = time_of_calls(&receiver, SECOND / 10).await;
    assert!((3800..4300).contains(&slow.as_millis()), "messages get half of the time: {slow:?}");
    cluster.advance(41 * SECOND).await;
    assert_eq!(receiver.done().await?, 440);

    let reminded = cluster.node(0).entity::<Slow>("reminded");
    reminded.repeat(SECOND).await?;
    cluster.advance(SECOND).await;
    let quick = time_of_calls(&reminded, Duration::ZERO).await;
    assert!(quick <= SECOND, "{quick:?}");
    Ok(())
}
