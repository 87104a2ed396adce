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
