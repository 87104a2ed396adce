//! Decides what becomes of an effect after an attempt. Without moves it stays in its inbox, and pauses.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tumen_core::encoding::Encoding;
use tumen_core::entities::mail::{Letter, Moves, Tray};
use tumen_core::partitions::request::{CallError, MessageId};

use super::attempt::{Attempt, Ended};
use crate::alarm::LEASE_CHECK_EVERY;
use crate::clock::random_u64;
use crate::entities::host::activations::InboxLetter;
use crate::entities::host::mail::Mail;
use crate::entities::host::partition::Partition;
use crate::entities::host::verdicts::{self, Verdict};
use crate::entities::oversight::Ending;
use crate::entities::{EffectError, EffectKind};
use crate::supervision::catch_panic;

pub(super) fn of_attempt(partition: &Partition, mail: &mut Mail, ended: Ended) -> Option<Moves> {
    let Ended { attempt: Attempt { turn, letter: stored }, result } = ended;
    let kind = &turn.kind;
    let letter = Letter::decode(&stored.bytes)?;
    let answer = match result {
        None => {
            mail.inboxes.pause(letter.to, partition.now.mail + LEASE_CHECK_EVERY);
            return None;
        }
        Some(Ok(answer)) => answer,
        Some(Err(EffectError::Refused(why))) => return of_refusal(partition, mail, &stored, why),
        Some(Err(error)) => {
            let error = final_error(partition, mail, kind, &letter, error)?;
            kind.failures.fetch_add(1, Ordering::Relaxed);
            let Ok(Some(answer)) = catch_panic(|| kind.code.give_up(letter, &error)) else {
                return verdicts::burying(partition, stored.number, &letter, &error.to_string());
            };
            Some(answer)
        }
    };

    let name = kind.code.result_name();
    let message = MessageId::of(name).in_encoding(Encoding::Named);
    // It has no sender, so it becomes a dead letter if the entity rejects it.
    let to_entity = Letter { to: letter.from, from: "", message, name, since: partition.unix(), ..letter };
    let added = answer.iter().map(|body| (Tray::Inbox, Letter { body, ..to_entity }.encode())).collect();

    // One entry replaces the effect by its result. Otherwise a failover leaves no result, or two (O14).
    Some(Moves { removed: [(Tray::Inbox, stored.number)].into(), added, ..Moves::default() })
}

/// Records a failure. `None`: another attempt follows.
fn final_error(
    partition: &Partition,
    mail: &mut Mail,
    kind: &EffectKind,
    letter: &Letter<'_>,
    error: EffectError,
) -> Option<EffectError> {
    let now = partition.now.mail;
    mail.mark_changed();
    let failure = mail.inboxes.handle_failed(now, letter.to, error.to_string())?;
    let EffectError::Failed(error) = error else { return Some(error) };
    let entity = letter.from;
    let effect = kind.name;
    let attempts = failure.count;
    let Some(pause) = kind.policy.pause(attempts, now.since(failure.since), random_u64()) else {
        tracing::warn!(?entity, effect, attempts, error, "effect failed, no further attempt follows");
        return Some(EffectError::Fatal(format!(
            "the effect {effect} was given up after attempt {attempts}: {error}"
        )));
    };
    tracing::warn!(?entity, effect, attempts, error, "effect failed, it runs again later");
    mail.inboxes.pause(letter.to, now + pause);
    None
}

/// An effect that this program cannot run waits for a deploy, as an unknown message does.
pub(super) fn of_refusal(
    partition: &Partition,
    mail: &mut Mail,
    stored: &InboxLetter,
    why: String,
) -> Option<Moves> {
    let verdict = Verdict::of(&CallError::Rejected(why), Ending::Refused, Duration::ZERO);
    verdicts::judge(partition, mail, stored, verdict)
}
