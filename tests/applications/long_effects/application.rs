//! An entity whose effects emit numbered words.

use std::sync::{Arc, Mutex};

use futures_util::StreamExt;
use tokio::time::{sleep, timeout};
use tumen::entity::EventId;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, EffectContextOf, Watched};

use crate::SECOND;

pub(super) const KEY: &str = "story";

/// What the attempts have done outside the cluster: the number of the attempt, for each word.
#[derive(Clone, Default)]
pub(super) struct Outside(pub(super) Arc<Mutex<Vec<u32>>>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Told {
    Word { attempt: u32, number: u32 },
    End(Result<u32, String>),
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Story;

#[tumen::entity("story")]
impl Story {
    type Event = Told;

    /// Tells a word each second.
    pub(super) fn begin(&mut self, cx: &mut EntityContext<Self>, words: u32) -> Result<()> {
        cx.effect().tell(words)
    }

    pub(super) fn begin_ordinary(&mut self, cx: &mut EntityContext<Self>, words: u32) -> Result<()> {
        cx.effect().mumble(words)
    }

    pub(super) fn begin_silent(&mut self, cx: &mut EntityContext<Self>, words: u32) -> Result<()> {
        cx.effect().think(words)
    }

    pub(super) fn stop(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.cancel_all_effects().map(drop)
    }

    pub(super) fn erase(&mut self, cx: &mut EntityContext<Self>) {
        cx.delete();
    }

    #[effect(then = told, within = 60 * SECOND, ordered, finishes_in_place)]
    async fn tell(cx: &EffectContextOf<Self>, words: u32) -> Result<u32> {
        emit_words(cx, words).await
    }

    #[effect]
    async fn mumble(cx: &EffectContextOf<Self>, words: u32) -> Result<u32> {
        emit_words(cx, words).await
    }

    #[effect(then = told, within = 60 * SECOND, finishes_in_place)]
    async fn think(cx: &tumen::EffectContext, words: u32) -> Result<u32> {
        for _ in 0..words {
            cx.get::<Outside>()?.0.lock().unwrap().push(cx.attempt());
            sleep(SECOND).await;
        }
        Ok(cx.attempt())
    }

    fn told(&mut self, cx: &mut EntityContext<Self>, result: Result<u32>) -> Result<()> {
        cx.emit(&Told::End(result.map_err(|why| why.to_string())))
    }
}

async fn emit_words(cx: &EffectContextOf<Story>, words: u32) -> Result<u32> {
    for number in 0..words {
        cx.emit(&Told::Word { attempt: cx.attempt(), number }).await?;
        if timeout(SECOND, cx.cancelled()).await.is_ok() {
            return Ok(number + 1);
        }
    }
    Ok(words)
}

pub(super) fn stories(node: Builder) -> Builder {
    node.mode(Mode::Sync).partitions(1).stop_deadline(40 * SECOND).register::<Story>()
}

pub(super) fn story(cluster: &TestCluster) -> EntityRef<Story> {
    cluster.ready_nodes()[0].entity(KEY)
}

/// Moves the partition off a node that keeps running, and returns that node.
pub(super) async fn move_away(cluster: &TestCluster) -> usize {
    let from = cluster.primary_of(KEY);
    let node = cluster.node(from);
    timeout(3 * SECOND, node.admin().drain()).await.expect("the partition waits").unwrap();
    sleep(SECOND / 10).await;
    assert_ne!(cluster.primary_of(KEY), from);
    from
}

/// Returns the events up to this number of results.
pub(super) async fn read(story: &EntityRef<Story>, mut results: usize) -> Vec<Told> {
    let mut events = story.watch(EventId::START);
    let mut all = Vec::new();
    while results > 0 {
        let next = timeout(40 * SECOND, events.next()).await;
        let Ok(Some(Ok(Watched::Event { event, .. }))) = next else { panic!("{next:?} after {all:?}") };
        results -= usize::from(matches!(event, Told::End(_)));
        all.push(event);
    }
    all
}

/// The events of an effect whose attempts have told these numbers of words.
pub(super) fn attempts(counts: &[u32]) -> Vec<Told> {
    let mut all = Vec::new();
    for (attempt, count) in (1..).zip(counts) {
        all.extend((0..*count).map(|number| Told::Word { attempt, number }));
    }
    all.extend(counts.last().map(|count| Told::End(Ok(*count))));
    all
}
