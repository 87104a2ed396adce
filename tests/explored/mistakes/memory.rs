//! Mistakes that keep something only in memory.

use std::collections::BTreeSet;

use tokio::time::sleep;
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::Exploration;

use super::{Outside, Twin, explore, retry};
use crate::SECOND;

const KEYS: [&str; 4] = ["a", "b", "c", "d"];

#[derive(Default, Serialize, Deserialize)]
struct Seat {
    is_held: bool,
}

#[tumen::entity("seat")]
impl Seat {
    fn hold(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        self.is_held = true;
        match *cx.get::<Twin>()? {
            Twin::Mistaken => cx.timer("hold").after(2 * SECOND).release(),
            Twin::Correct => cx.schedule_once("hold", 2 * SECOND).release(),
        }
    }

    fn release(&mut self) {
        self.is_held = false;
    }

    fn is_held(&self) -> bool {
        self.is_held
    }
}

/// Reported in <https://github.com/dotnet/orleans/issues/4128>.
pub(super) fn timer_for_schedule(twin: Twin) -> Exploration {
    explore(twin, Builder::register::<Seat>, async |cluster| {
        let seats = KEYS.map(|key| cluster.client().entity::<Seat>(key));
        for seat in &seats {
            retry(async || seat.hold().await).await;
        }

        cluster.end_faults().await;
        cluster.advance(60 * SECOND).await;
        for seat in &seats {
            assert!(!seat.is_held().await.unwrap(), "each hold ends");
        }
    })
}

/// The number of the last ticket.
struct Tickets(u8);

#[tumen::child("tickets")]
impl Tickets {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        let handed = cx.handed().and_then(|bytes| bytes.first().copied());
        Ok(Self(cx.saved()?.or(handed).unwrap_or(0)))
    }

    async fn draw(&mut self, cx: &mut ChildContext<Self>) -> Result<u8> {
        self.0 += 1;
        if *cx.get::<Twin>()? == Twin::Correct {
            cx.save(&self.0).await?;
        }
        Ok(self.0)
    }

    fn on_handover(&mut self) -> Option<Vec<u8>> {
        Some(vec![self.0])
    }
}

/// Only an orderly move hands over. Reported in <https://github.com/bitwalker/swarm/issues/47>.
pub(super) fn state_only_handed_over(twin: Twin) -> Exploration {
    let application = |node: Builder| node.register::<Tickets>().singleton::<Tickets>("tickets", ());
    explore(twin, application, async |cluster| {
        let machine = cluster.client().child::<Tickets>("tickets");
        let mut tickets = BTreeSet::new();
        for _ in 0..10 {
            let ticket = retry(async || machine.draw().await).await;
            assert!(tickets.insert(ticket), "a ticket was given out twice: {ticket}");
            sleep(SECOND / 10).await;
        }
    })
}

struct Guests(BTreeSet<String>);

#[tumen::child("guests")]
impl Guests {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        Ok(Self(cx.saved()?.unwrap_or_default()))
    }

    async fn invite(&mut self, cx: &mut ChildContext<Self>, guest: String) -> Result<()> {
        let mut longer = self.0.clone();
        if !longer.insert(guest) {
            return Ok(());
        }

        if *cx.get::<Twin>()? == Twin::Mistaken {
            self.0 = longer.clone();
        }
        cx.save(&longer).await?;
        self.0 = longer;
        Ok(())
    }

    fn count(&self) -> usize {
        self.0.len()
    }
}

/// After a failed save, the retry finds the guest in memory and saves nothing.
pub(super) fn changed_before_save(twin: Twin) -> Exploration {
    let application = |node: Builder| node.register::<Guests>().singleton::<Guests>("guests", ());
    explore(twin, application, async |cluster| {
        let guests = cluster.client().child::<Guests>("guests");
        for guest in KEYS {
            retry(async || guests.invite(guest.into()).await).await;
        }

        cluster.end_faults().await;
        assert_eq!(guests.count().await.unwrap(), KEYS.len(), "each guest is on the list");
    })
}

struct Printer;

#[tumen::child("printer")]
impl Printer {
    fn start() -> Self {
        Self
    }

    async fn print(&mut self, cx: &mut ChildContext<Self>, job: String) -> Result<()> {
        cx.get::<Outside>()?.order(&job, Some(job.clone())).await;
        Ok(())
    }
}

/// Reported in <https://github.com/akkadotnet/akka.net/issues/3448>.
pub(super) fn cast_taken_for_delivered(twin: Twin) -> Exploration {
    let application = |node: Builder| node.register::<Printer>().singleton::<Printer>("printer", ());
    explore(twin, application, async move |cluster| {
        let printer = cluster.client().child::<Printer>("printer");
        for job in KEYS {
            match twin {
                Twin::Mistaken => retry(async || printer.cast().print(job.into())).await,
                Twin::Correct => retry(async || printer.print(job.into()).await).await,
            }
            sleep(SECOND / 10).await;
        }

        cluster.end_faults().await;
        cluster.advance(30 * SECOND).await;
        assert_eq!(cluster.get::<Outside>().data().sorted_orders(), KEYS, "each job is done");
    })
}
