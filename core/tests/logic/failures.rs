//! A failure keeps its meaning in each form, whatever its text is, and released texts keep their bytes.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tumen_core::compat::failure;
use tumen_core::partitions::failure::{Cause, Failure, Source};
use tumen_core::partitions::identity::Fingerprint;
use tumen_core::partitions::refusal::Refusal;
use tumen_core::partitions::request::{CallError, MessageId, PublicCallError};

const RELEASED: &[(&str, Refusal)] = &[
    ("a node is full: a has a replica", Refusal::NodeFull),
    ("a backlog of sent messages is full: too many wait", Refusal::BacklogFull),
    ("a worker does not run: kv on a", Refusal::NotRunning),
    ("the message \"Add\" cannot be read: it is truncated", Refusal::UnreadableMessage),
    (
        "the partition stores as many idempotency keys as it may: 256 MiB with their replies, or \
                 65,536 keys and 64 MiB before `tumen cluster upgrade`",
        Refusal::KeysFull,
    ),
    (
        "this idempotency key was used for another request: nothing changed, choose another key",
        Refusal::KeyReused,
    ),
    (
        "this idempotency key was used for another request, or for this one with other bytes; a \
                 release before 0.1.2 took part in the first call and stored too little to tell; nothing \
                 changed now; check whether the first call took effect before you choose another key; \
                 fingerprint 00000000000000ff",
        Refusal::KeyUndecided(Fingerprint(255)),
    ),
    ("there is no such message, or this order doesn't apply to it; nothing changed", Refusal::NoSuchMessage),
    (
        "entities send messages, so their backup needs a cut; nothing changed; use `tumen backup` \
                 of version 0.1.2 or later",
        Refusal::NeedsCut,
    ),
    (
        "a partition moved or was too slow while a consistent copy of the entities was read; \
                 nothing changed; repeat the command",
        Refusal::CutLost,
    ),
    (
        "cart does not accept messages of type 00000000000000ff; nothing changed",
        Refusal::UnknownMessage(MessageId(255)),
    ),
    ("this node has no worker for messages of type 00000000000000ff", Refusal::NoWorker(MessageId(255))),
    (
        "the entity does not exist, and this message is only for one that does; nothing changed",
        Refusal::NoSuchEntity,
    ),
    (
        "this message was sent as a query, but changes its worker here; nothing changed",
        Refusal::NeedsIdentity,
    ),
    ("too large; the entity is unchanged", Refusal::Other),
    ("no (refused by tumen)", Refusal::Other),
    ("no (final) (refused by tumen)", Refusal::Invalid),
];

fn texts() -> impl Strategy<Value = String> {
    let mut parts = vec![
        " ",
        "é",
        " (final)",
        "typed error {}",
        "it ran before, and its reply was erased; do not repeat it",
    ];
    parts.extend(RELEASED.iter().map(|(text, _)| *text));
    prop::collection::vec(prop::sample::select(parts), 0..4).prop_map(|parts| parts.concat())
}

fn sent(error: &CallError, reads_fields: bool) -> CallError {
    bincode::deserialize(&bincode::serialize(&error.clone().for_peer(reads_fields)).unwrap()).unwrap()
}

#[test]
fn released_texts_keep_their_meaning() {
    for &(text, refusal) in RELEASED {
        assert_eq!(failure::read(text).refusal(), Some(refusal), "{text}");
        let is_about_backup = matches!(refusal, Refusal::NeedsCut | Refusal::CutLost);
        let recognised = failure::backup_rejection(&format!("rejected: {text}"));
        assert_eq!(recognised, is_about_backup.then_some(refusal), "{text}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 1000, ..ProptestConfig::default() })]

    #[test]
    fn what_a_release_wrote_keeps_its_bytes(text in texts()) {
        for released in [PublicCallError::Rejected(text.clone()), PublicCallError::WorkerFailed(text)] {
            let bytes = bincode::serialize(&released).unwrap();
            let read: CallError = bincode::deserialize(&bytes).unwrap();
            prop_assert_eq!(bincode::serialize(&read).unwrap(), bytes);
            prop_assert_eq!(PublicCallError::from(read), released);
        }
    }

    #[test]
    fn no_text_changes_the_cause_for_an_older_node(text in texts()) {
        for own in [CallError::Rejected(text.as_str().into()), CallError::WorkerFailed(text.as_str().into())] {
            prop_assert_eq!(sent(&own, false), own);
        }
        for refusal in [Refusal::Other, Refusal::Invalid] {
            prop_assert_eq!(Refusal::of(&sent(&refusal.error(&text), false)), Some(refusal));
        }
        let not_running = Refusal::NotRunning.error(format!("a worker does not run: {text}"));
        prop_assert_eq!(Refusal::of(&sent(&not_running, false)), Some(Refusal::NotRunning));
    }

    #[test]
    fn a_released_rejection_keeps_its_text_and_its_doubt(text in texts(), is_in_doubt: bool) {
        let certain = CallError::Rejected(text.as_str().into());
        let error = if is_in_doubt { certain.clone().after_change() } else { certain.clone() };
        let released = PublicCallError::from(error.clone());
        prop_assert_eq!(&released, &PublicCallError::from(certain));
        prop_assert_eq!(released.maybe_changed(), is_in_doubt);
        prop_assert_eq!(CallError::from(released), error);
    }

    #[test]
    fn tagged_fields_carry_everything(text in texts(), maybe_changed: bool, maybe_unseen: bool, source: Option<(String, Option<String>)>) {
        let refusals = RELEASED.iter().map(|(_, refusal)| *refusal).chain([Refusal::Unavailable]);
        for cause in refusals.map(Cause::Refused).chain([Cause::Plain, Cause::Typed, Cause::ReplyErased]) {
            let mut failure = Failure::new(cause, &text);
            failure.maybe_changed = maybe_changed;
            failure.maybe_unseen = maybe_unseen;
            failure.source = source.clone().map(|(code, actor)| Source { code, actor });
            let error = CallError::Rejected(failure);
            prop_assert_eq!(sent(&error, true), error);
        }
    }
}
