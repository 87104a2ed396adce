//! Injects faults into effects during a test. The test's [`Explorer`](tumen_actors::supervision::Explorer) chooses one of these:
//!
//! - The first attempt times out while its code is waiting. The code may still continue later, beside the retry.
//! - The first attempt succeeds, but its reply is lost, so the effect runs again.
//! - The effect fails permanently, with or without having run.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tumen_actors::supervision::{ActorTracker, Explorer, FinalFailure, Loss, catch_panic};
use tumen_core::supervision::ActorName;

use crate::decisions::ledger::Effect;
use crate::{AttemptInfo, EffectError, EffectKind};

/// Returns the future of an attempt, with the fault that the explorer chooses. Only a first attempt gets a fault, so the
/// injected faults can't use up an effect's retries.
pub(super) fn code_of<'a>(
    kind: &'a Arc<EffectKind>,
    effect: &'a Effect,
    info: Arc<AttemptInfo>,
    actor_tracker: &'a ActorTracker,
) -> BoxFuture<'a, Result<Option<Bytes>, EffectError>> {
    let Some(explorer) = actor_tracker.explorer().filter(|_| info.id.attempt == 1) else {
        return kind.code.run(effect.sent_message(), info);
    };

    if let Some(failure) = choose_final_failure(explorer, kind, effect) {
        return fail_permanently(failure, kind, effect, info).boxed();
    }

    let actor = ActorName::entity(effect.sent_message().from).to_string();
    let work = format!("effect {}", kind.name);
    let timed_out = || Err(EffectError::Failed("the test let this attempt time out".to_owned()));

    // The future may outlive the attempt, so it must own its data.
    let kind = Arc::clone(kind);
    let effect = effect.clone();
    let mut code = Some(async move { kind.code.run(effect.sent_message(), info).await }.boxed());

    Box::pin(poll_fn(move |cx| {
        // The attempt times out here, and the explorer decides when its code takes one more step.
        if let Some(late) = code.take_if(|_| explorer.loses(Loss::Attempt, &actor, &work)) {
            explorer.run_late(&actor, &work, async move { drop(late.now_or_never()) }.boxed());
            return Poll::Ready(timed_out());
        }

        let result = ready!(code.as_mut().expect("an attempt is not polled after its end").poll_unpin(cx));
        let is_lost = result.is_ok() && explorer.loses(Loss::Success, &actor, &work);
        Poll::Ready(if is_lost { timed_out() } else { result })
    }))
}

/// Asks the explorer whether this effect fails permanently. An effect without a result handler never does, because its
/// failure would become a dead letter, and the application could do nothing about it.
fn choose_final_failure(explorer: &dyn Explorer, kind: &EffectKind, effect: &Effect) -> Option<FinalFailure> {
    // Only an effect with a result handler has a message for its failure.
    let result = catch_panic(|| kind.code.abandon(effect.sent_message(), &EffectError::Fatal(String::new())));
    if !matches!(result, Ok(Ok(Some(_)))) {
        return None;
    }
    explorer.begin_effect(effect.sent_message().from, kind.name, &kind.policy)
}

/// Ends the effect with this failure. One attempt stands in for all attempts, so the test
/// doesn't have to wait for the retry delays.
async fn fail_permanently(
    failure: FinalFailure,
    kind: &EffectKind,
    effect: &Effect,
    info: Arc<AttemptInfo>,
) -> Result<Option<Bytes>, EffectError> {
    match failure {
        FinalFailure::Rejected => {
            return Err(EffectError::Rejected("the test has rejected this effect".to_owned()));
        }
        FinalFailure::NotArrived => {}
        FinalFailure::Unanswered => drop(kind.code.run(effect.sent_message(), info).await),
    }
    Err(EffectError::Fatal(format!("the test let all attempts of the effect {} time out", kind.name)))
}
