//! Effects that emit and finish in place. Each step has an entity of its own, which always has one of them in progress.

use futures_util::StreamExt;
use tokio::time::timeout;
use tumen::entity::EventId;
use tumen::prelude::*;
use tumen::{EffectContextOf, Watched};

use super::Life;
use super::plan::{Loss, Service, Terms};
use super::promises::Verdict;
use super::rest::within;
use crate::SECOND;

const WORDS: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Word {
    speech: u32,
    attempt: u32,
    number: u32,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Speaker {
    begun: u32,
    ended: u32,
    is_stopped: bool,
}

#[tumen::entity("speaker")]
impl Speaker {
    type Event = Word;

    /// Keeps two effects open, so that one waits for its turn.
    fn continue_speaking(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        while !self.is_stopped && self.begun < self.ended + 2 {
            cx.effect().speak(self.begun)?;
            self.begun += 1;
        }
        Ok(())
    }

    /// Returns the number of effects without a result.
    fn stop(&mut self, cx: &mut EntityContext<Self>) -> Result<i64> {
        self.is_stopped = true;
        cx.cancel_all_effects()?;
        Ok(i64::from(self.begun) - i64::from(self.ended))
    }

    #[effect(then = spoken, ordered, finishes_in_place)]
    async fn speak(cx: &EffectContextOf<Self>, speech: u32) -> Result<()> {
        for number in 0..WORDS {
            cx.emit(&Word { speech, attempt: cx.attempt(), number }).await?;
            if timeout(SECOND / 2, cx.cancelled()).await.is_ok() {
                break;
            }
        }
        Ok(())
    }

    fn spoken(&mut self, cx: &mut EntityContext<Self>, _result: Result<()>) -> Result<()> {
        self.ended += 1;
        self.continue_speaking(cx)
    }
}

impl Word {
    const fn follows(self, previous: Self) -> bool {
        if self.speech != previous.speech {
            return self.speech == previous.speech + 1 && previous.number + 1 == WORDS && self.number == 0;
        }
        if self.attempt != previous.attempt {
            return self.attempt > previous.attempt && self.number == 0;
        }
        self.number == previous.number + 1
    }
}

impl Life {
    /// Returns the key of the step's speaker. A step without clients has none.
    pub(super) async fn start_speaker(&self, terms: Terms) -> Option<String> {
        if terms.service == Service::Closed {
            return None;
        }
        let key = self.begun.elapsed().as_millis().to_string();
        self.cluster.any_node().entity::<Speaker>(&key).continue_speaking().await.unwrap();
        Some(key)
    }

    /// Each effect has one result, the words have no gap and no repeat, and an operation causes no second attempt.
    pub(super) async fn check_speaker(&self, key: Option<String>, terms: Terms) -> Verdict {
        let Some(key) = key else { return Ok(()) };
        let speaker = self.cluster.any_node().entity::<Speaker>(key);
        let has_ended = async || match speaker.stop().await {
            Ok(0) => Ok(()),
            open => Err(format!("the speaker has open effects: {open:?}")),
        };
        within(40 * SECOND, has_ended).await?;
        if matches!(terms.loss, Loss::Memory | Loss::LastChanges) {
            return Ok(());
        }

        let mut events = speaker.watch(EventId::START);
        let mut previous = None;
        for _ in 0..speaker.last_event().await.unwrap().number() {
            let Some(Ok(Watched::Event { event: word, .. })) = events.next().await else {
                return Err(format!("the word after {previous:?} is missing"));
            };
            let is_repeated = word.attempt > 1 && terms.service != Service::Interrupted;
            if is_repeated || previous.is_some_and(|previous| !word.follows(previous)) {
                return Err(format!("{word:?} follows {previous:?}"));
            }
            previous = Some(word);
        }
        previous.map(drop).ok_or_else(|| "the speaker has said nothing".to_owned())
    }
}
