//! Mistakes that no assertion of their test notices.

use tokio::time::sleep;
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::Exploration;

use super::{Twin, explore, retry};
use crate::SECOND;

#[derive(Default, Serialize, Deserialize)]
struct Ratings {
    sum: u64,
    count: u64,
    mean: u64,
    is_closed: bool,
}

#[tumen::entity("ratings")]
impl Ratings {
    fn average_later(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.timer("average").after(SECOND / 10).average()
    }

    fn ask_for_average(&mut self, cx: &mut EntityContext<Self>, of: String) -> Result<()> {
        cx.send_to::<Self>(of).average()
    }

    fn average(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        self.mean = match *cx.get::<Twin>()? {
            Twin::Mistaken => self.sum / self.count,
            Twin::Correct => self.sum.checked_div(self.count).unwrap_or(0),
        };
        Ok(())
    }

    fn forward(&mut self, cx: &mut EntityContext<Self>, to: String, stars: u64) -> Result<()> {
        cx.send_to::<Self>(to).rate(stars)
    }

    fn rate(&mut self, stars: u64) -> Result<()> {
        if stars > 5 {
            return Err(Error::rejected("a rating has at most five stars"));
        }
        self.sum += stars;
        self.count += 1;
        Ok(())
    }

    fn close(&mut self) {
        self.is_closed = true;
    }

    fn is_closed(&self) -> bool {
        self.is_closed
    }
}

pub(super) fn timer_panics(twin: Twin) -> Exploration {
    explore(twin, Builder::register::<Ratings>, async |cluster| {
        retry(async || cluster.client().entity::<Ratings>("tea").average_later().await).await;
        sleep(SECOND).await;
    })
}

pub(super) fn sent_message_panics(twin: Twin) -> Exploration {
    explore(twin, Builder::register::<Ratings>, async |cluster| {
        retry(async || cluster.client().entity::<Ratings>("tea").ask_for_average("jam".into()).await).await;
    })
}

/// The sender has no method for a message that returns.
pub(super) fn dead_letter(twin: Twin) -> Exploration {
    let stars = if twin == Twin::Mistaken { 10 } else { 5 };
    explore(twin, Builder::register::<Ratings>, async move |cluster| {
        retry(async || cluster.client().entity::<Ratings>("tea").forward("jam".into(), stars).await).await;
    })
}

/// The mistaken test closes another entity than the one that it waits for.
pub(super) fn endless_wait(twin: Twin) -> Exploration {
    let closed = if twin == Twin::Mistaken { "jam" } else { "tea" };
    explore(twin, Builder::register::<Ratings>, async move |cluster| {
        retry(async || cluster.client().entity::<Ratings>(closed).close().await).await;
        while !retry(async || cluster.client().entity::<Ratings>("tea").is_closed().await).await {
            sleep(SECOND).await;
        }
    })
}

/// Nobody reads the result of the job, so only the panic shows the mistake.
pub(super) fn blocking_job_panics(twin: Twin) -> Exploration {
    let count = u64::from(twin == Twin::Correct);
    explore(twin, Builder::register::<Ratings>, async move |_| {
        drop(tokio::task::spawn_blocking(move || 5 / count).await);
    })
}
