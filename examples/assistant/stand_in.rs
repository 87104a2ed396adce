//! A stand-in for a model. It writes a fixed text slowly, so that you have time to stop the answer or to deploy.

use std::time::Duration;

use tokio::sync::mpsc::Sender;

use super::response::{Ending, Piece};

const WORD_EVERY: Duration = Duration::from_millis(250);

pub(crate) async fn answer(question: String, pieces: Sender<Piece>) {
    let text = format!(
        "I am a stand-in, not a language model, so I cannot answer \"{question:.80}\". Set MODEL_URL to talk to a real one. \
         While I write, you can press Stop, reload this page, or open it in a second window. In a cluster you can also \
         stop my node: I finish there, and each word arrives once. If you kill it, another node begins again."
    );
    for word in text.split_inclusive(' ') {
        if pieces.send(Piece::Text(word.to_owned())).await.is_err() {
            return;
        }
        tokio::time::sleep(WORD_EVERY).await;
    }
    drop(pieces.send(Piece::End(Ending::Complete)).await);
}
