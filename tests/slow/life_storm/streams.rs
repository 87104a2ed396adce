//! Readers of streamed replies. Any step may abort a stream, but none may leave a gap, end it early without an error,
//! or let it hang. At rest each stream is complete.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tumen::StreamTo;
use tumen::prelude::*;

use super::Life;
use super::application::{Account, Cache, KEYS, Ledger, Part, SET};
use super::clients::Target;
use super::model::model;
use super::plan::Service;
use super::promises::Verdict;
use crate::SECOND;

const TARGETS: [Target; 5] = [Target::Tree, Target::Set, Target::Cache, Target::Account, Target::Ledger];
const ITEMS: u32 = 5;
const SILENT_MAX: Duration = Duration::from_secs(15);
/// The code of a frozen node keeps running, but its sessions never time out. So to its readers, a dead sender looks
/// connected and busy, and the manual's bound for that is 30 s.
const FROZEN_SILENT_MAX: Duration = Duration::from_secs(31);

/// The task of each stream.
pub(super) async fn count(pause: Duration, out: StreamTo<u32>) -> Result<()> {
    for number in 0..ITEMS {
        sleep(pause).await;
        out.send(number).await?;
    }
    out.finish()
}

impl Life {
    pub(super) async fn run_readers(&self, service: Service, is_over: &CancellationToken) {
        if service != Service::Closed {
            join_all(TARGETS.map(|target| self.run_reader(target, is_over))).await;
        }
    }

    pub(super) async fn streams_complete(&self) -> Verdict {
        for target in TARGETS.into_iter().filter(|it| *it != Target::Set || self.orders().shards > 0) {
            let end = read(&self.cluster.any_node(), target, Duration::ZERO).await;
            end.map_err(|err| format!("a stream of {target:?} fails at rest: {err}"))?;
        }
        Ok(())
    }

    async fn run_reader(&self, target: Target, is_over: &CancellationToken) {
        while !is_over.is_cancelled() {
            let ready = self.cluster.ready_nodes();
            if !ready.is_empty() {
                let end = read(&self.pick(&ready), target, SECOND / 5).await;
                tracing::info!(?target, ?end, "stream ended");
            }
            is_over.run_until_cancelled(self.sleep_up_to(SECOND)).await;
        }
    }
}

async fn read(node: &Node, target: Target, pause: Duration) -> Result<()> {
    let mut numbers = match target {
        Target::Tree => node.child::<Part>("import/read").count(pause).await?,
        Target::Set => node.shard::<Part>(SET, KEYS[0]).count(pause).await?,
        Target::Cache => node.worker::<Cache>("cache").count(pause).await?,
        Target::Account => node.entity::<Account>("account").count(pause).await?,
        Target::Ledger => node.worker::<Ledger>("ledger").count(pause).await?,
    };
    for expected in (0..ITEMS).map(Some).chain([None]) {
        let mut next = timeout(SILENT_MAX, numbers.next()).await;
        if next.is_err() && model(|model| model.events.frozen.contains(&node.name().to_string())) {
            next = timeout(FROZEN_SILENT_MAX - SILENT_MAX, numbers.next()).await;
        }
        let next = next.unwrap_or_else(|_| panic!("a stream of {target:?} hangs on {}", node.name()));
        assert_eq!(next.transpose()?, expected, "a stream of {target:?} on {}", node.name());
    }
    Ok(())
}
