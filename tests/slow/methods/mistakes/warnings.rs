#![deny(deprecated)]
use tumen::prelude::*;

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "tumen::__private::serde")]
struct Logged;

#[tumen::worker("logged", replicated)]
impl Logged {
    fn apply(&mut self, _change: u8) {}
    fn wait(&mut self, cx: &mut Context<Self>) -> Result<u8> { cx.reply_later(drop) } //~ always fails
}

#[derive(Default)]
struct Plain;

#[tumen::worker("plain")]
impl Plain {
    fn wait(&mut self, cx: &mut Context<Self>) -> Result<u8> { cx.reply_later(drop) }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "tumen::__private::serde")]
struct Stored;

#[tumen::entity("stored")]
impl Stored {
    const MODE: Mode = Mode::Sync; //~ only in a replicated worker

    fn on_start(&mut self) {} //~ use `on_activate`, `on_deactivate`
    async fn on_stop(&mut self) {} //~ `on_stop` is no hook of this entity

    fn on_call(&mut self) {} //~ `on_call` is no hook of this entity, so tumen never calls it by itself
    fn on_message(&mut self, _text: String) {} //~ If the name is meant, add #[allow(deprecated)]
    async fn pre_start(&mut self) {} //~ use `on_activate`

    #[allow(deprecated)]
    fn on_promote(&mut self) {}

    #[allow(deprecated)]
    fn on_cast(&mut self) {}

    fn on_payment(&mut self) {}
}

#[derive(Default)]
struct Named;

#[tumen::child("named")]
impl Named {
    const MODE: Mode = Mode::Sync; //~ only in a replicated worker

    fn on_start() {} //~ `on_start` is no hook of this child
    fn post_stop(&mut self) {} //~ `post_stop` is no hook of this child
}
