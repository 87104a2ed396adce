//! Lets operators look after sent messages that fail, wait or are dead, and list effects.

use tumen_core::entities::messages::requests::{Backlog, MessageCommand};

use super::admin::Admin;
use crate::error::{Error, Result};
use crate::node::messages::client::{MessageBacklog, PendingEffect, ProjectionStatus, UndeliveredMessage};

impl Admin<'_> {
    /// Counts the durable messages that entities have [sent](crate::EntityContext::send) and that have not
    /// been handled yet.
    ///
    /// # Errors
    /// A partition did not respond. See [`Node::call`](crate::Node::call).
    pub async fn message_backlog(&self) -> Result<MessageBacklog> {
        let all: Backlog = self.node.message_client().backlogs().await?.into_iter().sum();
        let age = all.age(self.node.runtime().lease_guard().clock().unix());
        let Backlog { waiting, waiting_len: waiting_bytes, failing, full, delayed, dead, is_used, .. } = all;
        let oldest_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        Ok(MessageBacklog { waiting, waiting_bytes, oldest_ms, failing, full, delayed, dead, is_used })
    }

    /// Lists up to `limit` messages whose handlers have failed and that tumen is retrying. Pass `""` to get the first
    /// page, and the last id of a page to get the next page. Continue until you get an empty page.
    ///
    /// # Errors
    /// `after` is not a valid id. Otherwise, the errors are the same as for [`Self::message_backlog`].
    pub async fn failing_messages(&self, after: &str, limit: usize) -> Result<Vec<UndeliveredMessage>> {
        self.node.message_client().list_stored_messages(false, after, limit).await
    }

    /// Like [`Self::failing_messages`], but lists the dead letters, which are the messages that no handler
    /// accepted.
    ///
    /// # Errors
    /// As [`Self::failing_messages`].
    pub async fn dead_letters(&self, after: &str, limit: usize) -> Result<Vec<UndeliveredMessage>> {
        self.node.message_client().list_stored_messages(true, after, limit).await
    }

    /// Like [`Self::failing_messages`], for delayed messages that are not due yet. With `entity`, such as `cart/7`, it
    /// lists only the messages from or to that entity.
    ///
    /// # Errors
    /// A primary's version is too old to list delayed messages. Otherwise, the errors are the same as for
    /// [`Self::failing_messages`].
    pub async fn delayed_messages(
        &self,
        entity: Option<&str>,
        after: &str,
        limit: usize,
    ) -> Result<Vec<UndeliveredMessage>> {
        self.node.message_client().list_delayed(entity, after, limit).await
    }

    /// Redelivers a dead letter, behind the messages that are already queued for its receiver. For a failing message,
    /// it skips the backoff before the next retry.
    ///
    /// # Errors
    /// [`Error::NotFound`]: there is no such message. Otherwise as [`Node::call`](crate::Node::call).
    pub async fn retry_message(&self, id: &str) -> Result<()> {
        self.node.message_client().send_message_command(id, MessageCommand::Retry).await
    }

    /// Like [`Self::retry_message`], for a dead letter or a paused schedule whose calls you have undone. All calls of its handler
    /// run again, whereas a plain retry gets the stored replies to those that have taken effect.
    ///
    /// # Errors
    /// The message is not a dead letter, or the cluster's version is not 0.3.0 yet. Otherwise as [`Self::retry_message`].
    pub async fn retry_message_afresh(&self, id: &str) -> Result<()> {
        if !self.node.runtime().router().routing_table().stores_attempts() {
            return Err(Error::runtime_rejection(
                "a retry afresh needs the cluster version 0.3.0; nothing changed; upgrade all nodes, and run `tumen cluster upgrade`",
            ));
        }
        self.node.message_client().send_message_command(id, MessageCommand::RetryAfresh).await
    }

    /// Turns a failing message or a pending effect into a dead letter, so that the next one in the queue can proceed.
    ///
    /// # Errors
    /// As [`Self::retry_message`].
    pub async fn skip_message(&self, id: &str) -> Result<()> {
        self.node.message_client().send_message_command(id, MessageCommand::Skip).await
    }

    /// Permanently deletes a dead letter or a delayed message. A paused schedule then continues with its next run.
    ///
    /// # Errors
    /// As [`Self::retry_message`].
    pub async fn drop_message(&self, id: &str) -> Result<()> {
        self.node.message_client().send_message_command(id, MessageCommand::Discard).await
    }

    /// Lists up to `limit` unfinished effects. Paging works as in [`Self::failing_messages`]. If you pass
    /// `entity`, such as `order/7`, the method lists only that entity's effects, even if the entity was
    /// deleted.
    ///
    /// # Errors
    /// As [`Self::delayed_messages`].
    pub async fn effects(
        &self,
        entity: Option<&str>,
        after: &str,
        limit: usize,
    ) -> Result<Vec<PendingEffect>> {
        self.node.message_client().list_effects(entity, after, limit).await
    }

    /// Lists the [projections](crate::entity::Projected) with their lag. A partition that doesn't respond
    /// counts as not started.
    ///
    /// # Errors
    /// This node hasn't joined a cluster yet.
    pub async fn projections(&self) -> Result<Vec<ProjectionStatus>> {
        self.node.message_client().list_projections().await
    }
}
