//! Before each step, each node begins to wait for an entity. Once the cluster has settled, the entity gets its result,
//! and each wait returns that result immediately. A wait may finish earlier only if its own node exits.

use futures_util::FutureExt;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tumen::prelude::*;

use super::Life;
use super::promises::Verdict;
use crate::SECOND;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Gate {
    password: Option<String>,
}

#[tumen::entity("gate")]
impl Gate {
    fn open(&mut self, password: String) {
        self.password = Some(password);
    }

    #[waits]
    fn password(&self) -> Option<String> {
        self.password.clone()
    }
}

/// The waits of one step.
pub(super) struct Waits {
    key: String,
    all: Vec<(Node, JoinHandle<Result<Option<String>>>)>,
}

impl Life {
    pub(super) async fn begin_waits(&self) -> Waits {
        let key = self.begun.elapsed().as_millis().to_string();
        let mut all = Vec::new();
        for node in self.cluster.ready_nodes() {
            let gate = node.entity::<Gate>(&key).within(1_000_000 * SECOND);
            all.push((node, tokio::spawn(async move { gate.password().await })));
        }
        // A wait that no primary has parked yet may be rejected.
        sleep(SECOND / 10).await;
        Waits { key, all }
    }

    pub(super) async fn check_waits(&self, Waits { key, all }: Waits) -> Verdict {
        let opened = self.cluster.any_node().entity::<Gate>(&key).open(key.clone()).await;
        opened.map_err(|err| format!("the gate doesn't open at rest: {err}"))?;

        for (node, waiting) in all {
            let has_ended = node.ended().now_or_never().is_some();
            match timeout(SECOND, waiting).await.map(Result::unwrap) {
                Ok(Ok(Some(password))) if password == key => {}
                Ok(Err(Error::Stopped)) if has_ended => {}
                other => return Err(format!("the wait on {} has come to {other:?}", node.name())),
            }
        }
        Ok(())
    }
}
