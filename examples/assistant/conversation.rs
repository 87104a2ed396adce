//! The actor. A running answer exists only as events, and a finished one enters the history.

use tumen::EffectContextOf;
use tumen::collections::List;
use tumen::prelude::*;

use crate::ANSWER_WITHIN;
use crate::model::{Model, Turn};

/// Number of turns that the model and a new page receive.
const RECENT: usize = 20;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Conversation {
    turns: List<Turn>,
    open: Option<Turn>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Progress {
    /// An attempt begins. Its text replaces that of an earlier one.
    Begun(Turn),
    Text(String),
    Ended(Turn),
}

#[tumen::entity("conversation")]
impl Conversation {
    #[http]
    type Event = Progress;

    /// Begins an answer.
    #[http]
    async fn ask(&mut self, cx: &mut EntityContext<Self>, question: String) -> Result<()> {
        if self.open.is_some() {
            return Err(Error::rejected("an answer is under way; wait for it, or stop it"));
        }
        let turn = Turn::new(self.turns.len(), question)?;
        let earlier = self.history().await?;
        self.open = Some(turn.clone());
        cx.effect().answer(earlier, turn)
    }

    /// Ends the running answer, and keeps its text so far.
    #[http]
    fn stop(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.cancel_effects().answer().map(drop)
    }

    /// Returns the recent turns. One that is under way has no answer.
    #[http]
    async fn history(&self) -> Result<Vec<Turn>> {
        let mut turns = self.turns.range(self.turns.len().saturating_sub(RECENT)..).await?;
        turns.extend(self.open.clone());
        Ok(turns)
    }

    #[effect(then = answered, within = ANSWER_WITHIN, attempts = 5, finishes_in_place)]
    async fn answer(cx: &EffectContextOf<Self>, earlier: Vec<Turn>, turn: Turn) -> Result<String> {
        cx.emit(&Progress::Begun(turn.clone())).await?;
        let mut completion = cx.get::<Model>()?.complete(&earlier, &turn.question);
        let mut answer = String::new();
        loop {
            let text = tokio::select! {
                biased;
                () = cx.cancelled() => None,
                text = completion.next() => text?,
            };
            let Some(text) = text else { return Ok(answer) };
            answer += &text;
            cx.emit(&Progress::Text(text)).await?;
        }
    }

    fn answered(&mut self, cx: &mut EntityContext<Self>, turn: Turn, result: Result<String>) -> Result<()> {
        let turn = turn.ended(result);
        self.open = None;
        self.turns.push(&turn)?;
        cx.emit(&Progress::Ended(turn))
    }
}
