//! A conversation with a language model. Answers stream to a web page, can be cancelled, and continue through a deploy.
//!
//! ```sh
//! HTTP_ADDR=127.0.0.1:8101 cargo run --example assistant    # then open http://127.0.0.1:8101/?conversation=first
//! curl -d '{"question": "Why is the sky blue?"}' http://127.0.0.1:8101/entities/conversation/first/ask
//! curl -N 'http://127.0.0.1:8101/entities/conversation/first/events?after=0'
//! ```
//!
//! By default, a stand-in generates the answers. To use a real model, set `MODEL_URL` to a chat completions endpoint, such as
//! `http://127.0.0.1:8080/v1/chat/completions`. `MODEL_NAME` and `MODEL_KEY` are sent to that server. The example has no login,
//! so anybody who reaches its port can use the model.

mod conversation;
mod model;
mod response;
mod stand_in;
mod turn;

use std::time::Duration;

use tumen::axum::Router;
use tumen::axum::response::Html;
use tumen::axum::routing::get;
use tumen::config::LogFormat;
use tumen::prelude::*;

use self::conversation::Conversation;
use self::model::Model;

/// Time limit of one answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(120);

fn application(node: tumen::Builder) -> tumen::Builder {
    // Effects get 80 % of a stop's time.
    node.stop_deadline(ANSWER_WITHIN * 5 / 4).register::<Conversation>()
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "info")?;

    let script = ([("content-type", "text/javascript; charset=utf-8")], include_str!("page.js"));
    let routes =
        Router::new().route("/", get(Html(include_str!("page.html")))).route("/page.js", get(script));

    // The page has no token. Without a login, the hook lets every visitor use every conversation.
    let node = application(Node::builder("assistant", "node-1")).env().authorize(async |_| Ok(true));
    node.provide(Model::from_env()?).routes(routes).start().await?.run_until_signal().await
}

#[cfg(test)]
#[path = "../tests/assistant.rs"]
mod tests;
