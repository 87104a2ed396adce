//! An optional move does no harm: it fails no long call, loses no handover, and stops at most one child in an outage.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tumen::prelude::*;
use tumen::supervision::Supervision;
use tumen::testing::{Hook, Injection};

use super::Life;
use crate::SECOND;
use crate::http_client::HttpClient;

const THINKERS: usize = 16;
/// More than the log carries.
const NOTES_LEN: usize = 20_000;
const THOUGHT: Duration = Duration::from_secs(3);

pub(super) struct Thinker {
    notes: Vec<u8>,
}

#[tumen::child("thinker")]
impl Thinker {
    const SUPERVISION: Supervision =
        Supervision::new().stop_within(Duration::from_millis(500)).pauses(Duration::from_millis(20), SECOND);

    fn start(cx: &mut ChildContext<Self>) -> Self {
        Self { notes: cx.handed().map(|notes| notes.to_vec()).unwrap_or_default() }
    }

    async fn think(&mut self, time: Duration) {
        self.notes = vec![1; NOTES_LEN];
        sleep(time).await;
    }

    fn notes_len(&self) -> usize {
        self.notes.len()
    }

    fn on_handover(&mut self) -> Option<Vec<u8>> {
        Some(std::mem::take(&mut self.notes))
    }
}

impl Life {
    pub(super) async fn make_optional_moves(&self) {
        let node = self.cluster.any_node();
        let names: Vec<String> = (0..THINKERS).map(|number| format!("thinker-{number}")).collect();
        for name in &names {
            node.spawn_child::<Thinker>(name, ()).await.unwrap();
        }

        let think = async |name: &String| {
            let time = self.pick(&[Duration::ZERO, THOUGHT, THOUGHT]);
            node.child::<Thinker>(name).think(time).await.expect("an optional move has failed a call");
        };
        tokio::join!(biased; join_all(names.iter().map(think)), self.grow_and_rebalance(&node, &names));

        for name in &names {
            assert_eq!(node.child::<Thinker>(name).notes_len().await.unwrap(), NOTES_LEN, "{name}");
            node.terminate_child(name).await.unwrap();
        }
    }

    async fn grow_and_rebalance(&self, node: &Node, names: &[String]) {
        let added = self.cluster.add_node().await;
        let has_outage = self.pick(&[true, false]);
        if has_outage {
            self.cluster.inject(Injection::error().kind("thinker").hook(Hook::Start));
        }
        self.cluster.settle().await;
        HttpClient::at(&self.cluster, added).send("GET /ready?actors=tried", "").await;

        if self.orders().release.rebalances {
            sleep(THOUGHT).await;
        } else if let Ok(Err(error)) = timeout(THOUGHT, node.admin().rebalance_children()).await {
            assert!(has_outage, "{error}");
        }

        if has_outage {
            let down = names.iter().filter(|name| node.lookup(name).ok().flatten().is_none()).count();
            assert!(down <= 1, "optional moves have stopped {down} children that can't start");
            self.cluster.end_failures();
        }
    }
}
