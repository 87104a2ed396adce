//! The actors and steps that the quick and the slow tests of indexes share.

#![allow(dead_code, reason = "each of the two programs uses a part")]

use tumen::Builder;
use tumen::index::Lookup;
use tumen::prelude::*;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Invoice {
    pub(crate) customer: String,
    pub(crate) due_at: i64,
    pub(crate) is_paid: bool,
    pub(crate) tags: Vec<String>,
}

#[tumen::entity("invoice")]
impl Invoice {
    pub(crate) fn open(&mut self, customer: String, due_at: i64) {
        self.customer = customer;
        self.due_at = due_at;
    }

    pub(crate) fn pay(&mut self) {
        self.is_paid = true;
    }

    pub(crate) fn label(&mut self, tags: Vec<String>) {
        self.tags = tags;
    }

    pub(crate) fn cancel(&mut self, cx: &mut EntityContext<Self>) {
        cx.delete();
    }

    #[index]
    pub(crate) fn due(&self) -> Option<i64> {
        (!self.is_paid).then_some(self.due_at)
    }

    #[index(version = 2)]
    pub(crate) fn customer(&self) -> (&str, bool, i64) {
        (&self.customer, self.is_paid, self.due_at)
    }

    #[index]
    pub(crate) fn tag(&self) -> &[String] {
        assert!(self.tags.iter().all(|tag| !tag.is_empty()), "a tag is empty");
        &self.tags
    }
}

pub(crate) fn billing(node: Builder) -> Builder {
    node.register::<Invoice>()
}

pub(crate) async fn keys<V: Send + 'static>(lookup: Lookup<V>) -> String {
    lookup.await.unwrap().keys().collect()
}
