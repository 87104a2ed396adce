//! Lists the effects that have not finished.

use serde::{Deserialize, Serialize};
use tumen_core::UnixMillis;
use tumen_core::entities::effects::{EffectProgress, id_of};
use tumen_core::entities::messages::DurableMessage;
use tumen_core::entities::messages::requests::{LIST_EFFECTS, Listed};

use super::effect_id::EffectId;
use super::{MessageClient, key_of, parse_id};
use crate::error::Result;

/// An effect that has not completed yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PendingEffect {
    /// The effect's id as a message. Use this id in operator commands, and to request the next page.
    pub id: String,
    /// The id that the effect's attempts see.
    pub effect_id: EffectId,
    /// The entity that started the effect, as `kind/key`.
    pub entity: String,
    /// Name of the effect's kind, such as `order.charge`.
    pub name: String,
    /// Time at which the effect was started, in milliseconds since 1970.
    pub since_unix_ms: u64,
    /// Number of attempts that have begun.
    pub attempts: u32,
    /// `true` during an attempt.
    pub is_running: bool,
    /// `true` if the effect may already have run. That is the case after an attempt, and after a restore.
    pub may_have_run: bool,
    /// If the effect is waiting for a retry, the time at which its backoff expires, in milliseconds since 1970.
    pub paused_until_unix_ms: Option<u64>,
    /// The effect's last error.
    pub error: Option<String>,
}

impl MessageClient {
    pub(crate) async fn list_effects(
        &self,
        entity: Option<&str>,
        after: &str,
        limit: usize,
    ) -> Result<Vec<PendingEffect>> {
        let after = (!after.is_empty()).then(|| parse_id(after)).transpose()?;
        let mut indexes: Vec<u32> = match entity {
            Some(_) if self.entities.entity_kinds().all.is_empty() => Vec::new(),
            Some(entity) => vec![self.partitions.partition_of(key_of(entity)?.as_bytes())?.index],
            None => (0..)
                .zip(self.backlogs().await?)
                .filter(|(_, it)| it.waiting > 0)
                .map(|(index, _)| index)
                .collect(),
        };
        indexes.retain(|index| after.is_none_or(|(first, _)| *index >= first));

        let now = self.partitions.runtime().lease_guard().clock().unix();
        let mut found = Vec::new();
        for index in indexes {
            let mut after = after.filter(|(first, _)| *first == index).map(|(_, number)| (now, number));
            while found.len() < limit {
                let page: Vec<(Listed, bool)> =
                    self.search(index, LIST_EFFECTS, entity, after, limit - found.len()).await?;
                let Some((last, _)) = page.last() else { break };
                after = Some((now, last.number));
                found.extend(
                    page.iter().filter_map(|(listed, is_running)| pending(now, index, listed, *is_running)),
                );
            }
        }
        Ok(found)
    }
}

fn pending(now: UnixMillis, partition: u32, listed: &Listed, is_running: bool) -> Option<PendingEffect> {
    let message = DurableMessage::decode(&listed.sent_message)?;
    let progress = EffectProgress::decode(message.cause);
    Some(PendingEffect {
        id: format!("{partition}-{}", listed.number),
        effect_id: EffectId(id_of(message.to)?),
        entity: message.from.to_owned(),
        name: message.name.to_owned(),
        since_unix_ms: message.since.0,
        attempts: progress.attempts,
        is_running,
        may_have_run: progress.may_have_run(),
        paused_until_unix_ms: (!is_running && progress.not_before > now).then_some(progress.not_before.0),
        error: (!progress.error.is_empty()).then_some(progress.error),
    })
}
