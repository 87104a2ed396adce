//! Lets a test's [`Explorer`](crate::supervision::Explorer) end an attempt as a timeout does: its request has arrived, or will.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tumen_core::entities::effects::Effect;
use tumen_core::supervision::ActorName;

use crate::entities::{AttemptInfo, EffectError, EffectKind};
use crate::supervision::{Loss, Overseer};

/// Returns the code of an attempt. Only a first one fails here, so that a test doesn't use up an effect's attempts.
pub(super) fn code_of<'a>(
    kind: &'a Arc<EffectKind>,
    effect: &'a Effect,
    info: Arc<AttemptInfo>,
    overseer: &'a Overseer,
) -> BoxFuture<'a, Result<Option<Bytes>, EffectError>> {
    let Some(explorer) = overseer.explorer().filter(|_| info.id.attempt == 1) else {
        return kind.code.run(effect.letter(), info);
    };

    let actor = ActorName::entity(effect.letter().from).to_string();
    let work = format!("effect {}", kind.name);
    let timed_out = || Err(EffectError::Failed("the test let this attempt time out".to_owned()));

    // It may outlive the attempt, so it owns all that it needs.
    let kind = Arc::clone(kind);
    let effect = effect.clone();
    let mut code = Some(async move { kind.code.run(effect.letter(), info).await }.boxed());

    Box::pin(poll_fn(move |cx| {
        if let Some(late) = code.take_if(|_| explorer.loses(Loss::Attempt, &actor, &work)) {
            explorer.run_late(&actor, &work, async move { drop(late.now_or_never()) }.boxed());
            return Poll::Ready(timed_out());
        }

        let result = ready!(code.as_mut().expect("an attempt is not polled after its end").poll_unpin(cx));
        let is_lost = result.is_ok() && explorer.loses(Loss::Success, &actor, &work);
        Poll::Ready(if is_lost { timed_out() } else { result })
    }))
}
