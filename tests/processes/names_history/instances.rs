//! Checks the replies under one name: a fencing token belongs to one instance, tokens increase, and a replaced instance
//! is silent.

use tumen_core::MonotonicTime;

/// An answer of the child `echo`.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub(super) called_at: MonotonicTime,
    pub(super) replied_at: MonotonicTime,
    pub(super) fence: u64,
    /// Rises with each answer of an instance.
    pub(super) count: u64,
    pub(super) claim: u64,
    pub(super) node: String,
}

/// Checks that the order of tokens and counts fits the times of the calls.
pub(super) fn check(answers: &[Answer]) -> Result<(), String> {
    let answers = in_order(answers);
    let Some(mut last_called) = answers.first().copied() else { return Ok(()) };

    for pair in answers.windows(2) {
        let before = pair[0];
        let answer = pair[1];
        let is_same_instance =
            answer.node == before.node && answer.claim == before.claim && answer.count > before.count;
        if answer.fence == before.fence && !is_same_instance {
            return Err(format!("two instances have one token: {before:?} and {answer:?}"));
        }

        if answer.replied_at < last_called.called_at {
            return Err(format!("a replaced instance has answered: {last_called:?} after {answer:?}"));
        }
        if answer.called_at > last_called.called_at {
            last_called = answer;
        }
    }
    Ok(())
}

/// Returns how often the name has changed its node.
pub(super) fn moves(answers: &[Answer]) -> usize {
    in_order(answers).windows(2).filter(|pair| pair[0].node != pair[1].node).count()
}

fn in_order(answers: &[Answer]) -> Vec<&Answer> {
    let mut answers: Vec<&Answer> = answers.iter().collect();
    answers.sort_by_key(|answer| (answer.fence, answer.count));
    answers
}

/// An answer to a call that takes 10 ms.
fn answer(called_ms: u64, node: &str, fence: u64, count: u64) -> Answer {
    let called_at = MonotonicTime::from_millis(called_ms);
    let replied_at = MonotonicTime::from_millis(called_ms + 10);
    Answer { called_at, replied_at, fence, count, claim: 1, node: node.to_owned() }
}

#[test]
fn only_an_overlapping_call_may_reach_the_previous_instance() {
    assert_eq!(check(&[answer(0, "b", 8, 1), answer(5, "a", 7, 1)]), Ok(()));
    assert!(check(&[answer(0, "b", 8, 1), answer(20, "a", 7, 1)]).is_err());
}

#[test]
fn two_instances_may_not_share_a_token() {
    assert_eq!(check(&[answer(0, "a", 7, 1), answer(20, "a", 7, 2)]), Ok(()));
    assert!(check(&[answer(0, "a", 7, 1), answer(20, "b", 7, 2)]).is_err());
    assert!(check(&[answer(0, "a", 7, 1), answer(20, "a", 7, 1)]).is_err());
}
