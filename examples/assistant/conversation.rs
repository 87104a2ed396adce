//! The conversation entity. An answer in progress exists only as events. A finished answer is added to the history.

use std::time::Duration;

use tumen::EffectContextOf;
use tumen::collections::List;
use tumen::prelude::*;

use super::ANSWER_WITHIN;
use super::model::{Completion, Model};
use super::response::Ending;
use super::turn::{Answer, Turn};

/// Number of turns that the model and a new page receive.
const RECENT: usize = 20;
/// Number of answers that one node writes at a time. Each has a thread. Further ones wait, and their pages show that.
const ANSWERS_MAX: u16 = 256;
/// Number of texts between two recaps. An entity keeps 1,024 events, so a new page finds the beginning or a recap.
const RECAP_EVERY: u32 = 500;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Conversation {
    turns: List<Turn>,
    open: Option<Turn>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Progress {
    /// The answer waits for a place on its node, or for its next attempt.
    Waiting(Turn),
    /// An attempt begins. Its text replaces that of an earlier one.
    Begun(Turn),
    Text(String),
    /// All text of this attempt so far.
    Recap {
        turn: Turn,
        text: String,
    },
    Ended(Turn),
}

#[tumen::entity("conversation")]
impl Conversation {
    #[http]
    type Event = Progress;

    /// Begins an answer.
    #[http]
    pub(crate) async fn ask(&mut self, cx: &mut EntityContext<Self>, question: String) -> Result<()> {
        if self.open.is_some() {
            return Err(Error::rejected("an answer is under way; wait for it, or stop it"));
        }
        let turn = Turn::new(self.turns.len(), question)?;
        let earlier = self.history().await?;
        self.open = Some(turn.clone());
        cx.emit(&Progress::Waiting(turn.clone()))?;
        cx.effect().answer(earlier, turn)
    }

    /// Stops the running answer, and keeps its text so far.
    #[http]
    fn stop(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.cancel_effects().answer().map(drop)
    }

    /// Returns the recent turns. A turn that is in progress has no answer.
    #[http]
    pub(crate) async fn history(&self) -> Result<Vec<Turn>> {
        let mut turns = self.turns.range(self.turns.len().saturating_sub(RECENT)..).await?;
        turns.extend(self.open.clone());
        Ok(turns)
    }

    #[effect(
        then = answered,
        within = ANSWER_WITHIN,
        attempts = 5,
        first_pause = Duration::from_secs(1),
        retry_for = Duration::from_secs(600),
        concurrency = ANSWERS_MAX,
        finishes_in_place
    )]
    async fn answer(cx: &EffectContextOf<Self>, earlier: Vec<Turn>, turn: Turn) -> Result<Answer> {
        cx.emit(&Progress::Begun(turn.clone())).await?;
        let completion = cx.get::<Model>()?.complete(&earlier, &turn.question);
        let (text, ending) = relay(cx, &turn, completion).await?;

        let why = match ending {
            Ending::Complete => return Ok(Answer { text, cut: None }),
            Ending::Cut(why) => return Ok(Answer { text, cut: Some(why) }),
            Ending::Failed(why) => why,
            Ending::Busy { why, pause } => {
                cx.retry_after(pause);
                why
            }
        };
        cx.emit(&Progress::Waiting(turn)).await?;
        Err(why)
    }

    fn answered(&mut self, cx: &mut EntityContext<Self>, turn: Turn, result: Result<Answer>) -> Result<()> {
        let turn = turn.ended(result);
        self.open = None;
        self.turns.push(&turn)?;
        cx.emit(&Progress::Ended(turn))
    }
}

/// Emits the text until it is complete or is stopped, and returns all of it.
async fn relay(
    cx: &EffectContextOf<Conversation>,
    turn: &Turn,
    mut completion: Completion,
) -> Result<(String, Ending)> {
    let mut text = String::new();
    let mut emitted = 0_u32;
    loop {
        let (more, ending) = tokio::select! {
            biased;
            () = cx.cancelled() => return Ok((text, Ending::Cut("it was stopped".to_owned()))),
            next = completion.next() => next,
        };

        if !more.is_empty() {
            text += &more;
            cx.emit(&Progress::Text(more)).await?;
            emitted += 1;
            if emitted.is_multiple_of(RECAP_EVERY) {
                cx.emit(&Progress::Recap { turn: turn.clone(), text: text.clone() }).await?;
            }
        }
        if let Some(ending) = ending {
            return Ok((text, ending));
        }
    }
}
