//! A question and its answer, as they are stored in the history.

use tumen::prelude::*;

// With these limits in bytes, a turn fits into an event, and the recent ones into the parameters of an effect.
const QUESTION_LEN_MAX: usize = 8000;
pub(crate) const ANSWER_LEN_MAX: usize = 32_000;

#[derive(Serialize, Deserialize)]
pub(crate) struct Answer {
    pub(crate) text: String,
    /// Why the text is incomplete, if it is.
    pub(crate) cut: Option<String>,
}

/// A question. Once it has finished, it has an answer or an error. With both, the answer is incomplete.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Turn {
    number: usize,
    pub(crate) question: String,
    pub(crate) answer: Option<String>,
    error: Option<String>,
}

impl Turn {
    pub(crate) fn new(number: usize, question: String) -> Result<Self> {
        if question.trim().is_empty() || question.len() > QUESTION_LEN_MAX {
            return Err(Error::rejected(format!("a question has 1 to {QUESTION_LEN_MAX} bytes")));
        }
        Ok(Self { number, question, answer: None, error: None })
    }

    pub(crate) fn ended(self, result: Result<Answer>) -> Self {
        match result {
            // A strict server rejects any request whose history has an empty answer.
            Ok(Answer { text, cut }) if text.trim().is_empty() => {
                Self { error: cut.or_else(|| Some("the model wrote nothing".to_owned())), ..self }
            }
            Ok(Answer { text, cut }) => Self { answer: Some(text), error: cut, ..self },
            Err(why) => Self { error: Some(why.to_string()), ..self },
        }
    }
}
