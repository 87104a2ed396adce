//! The crawler's worker, and a child that stands for one host.

use std::time::Duration;

use tokio::time::sleep;
use tumen::partitions::PartitionId;
use tumen::prelude::*;

/// More casts than any queue holds.
pub(crate) const FLOOD: usize = 40_000;
const PATIENCE: Duration = Duration::from_secs(50);

#[derive(Default)]
pub(crate) struct Crawler {
    links: usize,
    queue: Vec<String>,
    results: Vec<Result<String, String>>,
}

#[tumen::worker("crawler")]
impl Crawler {
    /// Sends the links of a large page to another partition.
    pub(crate) async fn flood(&mut self, cx: &mut Context<Self>, to: u32) -> Result<()> {
        // The other handler begins too.
        sleep(Duration::from_millis(200)).await;
        let other = cx.node_handle().worker_of::<Self>(PartitionId::user(to));
        for _ in 0..FLOOD {
            other.cast_within(PATIENCE).link().await?;
        }
        Ok(())
    }

    pub(crate) async fn flood_host(&mut self, cx: &mut Context<Self>) -> Result<()> {
        let host = cx.node_handle().child::<Host>("host");
        for _ in 0..FLOOD {
            host.cast_within(PATIENCE).visit().await?;
        }
        Ok(())
    }

    pub(crate) fn link(&mut self) {
        self.links += 1;
    }

    pub(crate) fn links(&self) -> usize {
        self.links
    }

    pub(crate) async fn rest(&mut self, time: Duration) {
        sleep(time).await;
    }

    pub(crate) fn enqueue(&mut self, cx: &mut Context<Self>, url: String) -> Result<()> {
        self.queue.push(url);
        let crawler = cx.myself();
        cx.ensure_task("drain", async move {
            while let Some(url) = crawler.take().await? {
                crawler.fetched(Ok(url)).await?;
            }
            // It closes its connection.
            sleep(Duration::from_millis(20)).await;
            Ok(())
        })
    }

    fn take(&mut self) -> Option<String> {
        self.queue.pop()
    }

    pub(crate) fn fetch(&mut self, cx: &mut Context<Self>, url: String) -> Result<()> {
        cx.spawn_then(&url.clone(), download(url), |crawler, page| crawler.cast().fetched(page))
    }

    fn fetched(&mut self, page: Result<String, String>) {
        self.results.push(page);
    }

    pub(crate) fn results(&self) -> Vec<Result<String, String>> {
        self.results.clone()
    }

    /// Gives each of these hosts a task that runs until it is asked to stop.
    pub(crate) fn follow(&mut self, cx: &mut Context<Self>, hosts: usize) -> Result<()> {
        for host in 0..hosts {
            let stopping = cx.stopping();
            cx.spawn(&host.to_string(), async move {
                stopping.await;
                Ok(())
            })?;
        }
        Ok(())
    }

    pub(crate) fn forget(&mut self, cx: &mut Context<Self>, hosts: usize) {
        for host in 0..hosts {
            cx.cancel_task(&host.to_string());
        }
    }
}

async fn download(url: String) -> Result<String> {
    match url.as_str() {
        "missing" => return Err(Error::failed("404")),
        "malformed" => panic!("no <html>"),
        _ => sleep(Duration::from_secs(1)).await,
    }
    Ok(url)
}

#[derive(Default)]
pub(crate) struct Host {
    visits: usize,
    ticks: usize,
}

#[tumen::child("host")]
impl Host {
    pub(crate) async fn ask_for_flood(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.node_handle().worker::<Crawler>("host").flood_host().await
    }

    pub(crate) fn visit(&mut self) {
        self.visits += 1;
    }

    /// Stops after every fourth call.
    pub(crate) fn visit_briefly(&mut self, cx: &mut ChildContext<Self>) {
        self.visits += 1;
        if self.visits == 4 {
            cx.stop();
        }
    }

    pub(crate) async fn rest(&mut self, time: Duration) {
        sleep(time).await;
    }

    pub(crate) fn start_ticking(&mut self, cx: &mut ChildContext<Self>, period: Duration) -> Result<()> {
        cx.timer("tick").every(period).tick()
    }

    fn tick(&mut self) {
        self.ticks += 1;
    }

    pub(crate) fn ticks(&self) -> usize {
        self.ticks
    }
}
