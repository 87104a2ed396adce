//! A failure keeps its meaning in each form, whatever its text is, and released texts keep their bytes.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tumen_core::partitions::failure::{Cause, Failure, Source, stored};
use tumen_core::partitions::identity::Fingerprint;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{CallError, MessageId, PublicCallError};

const RELEASED: &[(&str, RejectReason)] = &[
    ("a node is full: a has a replica", RejectReason::NodeFull),
    ("a backlog of sent messages is full: too many wait", RejectReason::BacklogFull),
    ("a worker does not run: kv on a", RejectReason::NotRunning),
    ("the message \"Add\" cannot be read: it is truncated", RejectReason::UnreadableMessage),
    (
        "the partition stores as many idempotency keys as it may: 256 MiB with their replies, or \
                 65,536 keys and 64 MiB before `tumen cluster upgrade`",
        RejectReason::KeysFull,
    ),
    (
        "this idempotency key was used for another request: nothing changed, choose another key",
        RejectReason::KeyReused,
    ),
    (
        "this idempotency key was used for another request, or for this one with other bytes; a \
                 release before 0.1.2 took part in the first call and stored too little to tell; nothing \
                 changed now; check whether the first call took effect before you choose another key; \
                 fingerprint 00000000000000ff",
        RejectReason::KeyUndecided(Fingerprint(255)),
    ),
    (
        "there is no such message, or this order doesn't apply to it; nothing changed",
        RejectReason::NoSuchMessage,
    ),
    (
        "entities send messages, so their backup needs a cut; nothing changed; use `tumen backup` \
                 of version 0.1.2 or later",
        RejectReason::NeedsConsistentSnapshot,
    ),
    (
        "a partition moved or was too slow while a consistent copy of the entities was read; \
                 nothing changed; repeat the command",
        RejectReason::ConsistentSnapshotLost,
    ),
    (
        "cart does not accept messages of type 00000000000000ff; nothing changed",
        RejectReason::UnknownMessage(MessageId(255)),
    ),
    ("this node has no worker for messages of type 00000000000000ff", RejectReason::NoWorker(MessageId(255))),
    (
        "the entity does not exist, and this message is only for one that does; nothing changed",
        RejectReason::NoSuchEntity,
    ),
    (
        "this message was sent as a query, but changes its worker here; nothing changed",
        RejectReason::NeedsIdentity,
    ),
    ("too large; the entity is unchanged", RejectReason::Other),
    ("no (refused by tumen)", RejectReason::Other),
    ("no (final) (refused by tumen)", RejectReason::Invalid),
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

/// Returns the error after a round trip in its present form, which is the stored one unless it was made for a peer.
fn read_back(error: &CallError) -> CallError {
    bincode::deserialize(&bincode::serialize(error).unwrap()).unwrap()
}

#[test]
fn released_texts_keep_their_meaning() {
    for &(text, rejection) in RELEASED {
        assert_eq!(stored::read(text).rejection(), Some(rejection), "{text}");
        let is_about_backup =
            matches!(rejection, RejectReason::NeedsConsistentSnapshot | RejectReason::ConsistentSnapshotLost);
        let recognised = stored::backup_rejection(&format!("rejected: {text}"));
        assert_eq!(recognised, is_about_backup.then_some(rejection), "{text}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 1000, ..ProptestConfig::default() })]

    #[test]
    fn what_a_release_wrote_keeps_its_bytes(text in texts()) {
        // The numbers of the variants `Rejected` and `WorkerFailed`.
for variant in [7_u32, 8] {
let bytes = bincode::serialize(&(variant, &text)).unwrap();
            let read: CallError = bincode::deserialize(&bytes).unwrap();
            prop_assert_eq!(bincode::serialize(&read).unwrap(), bytes);
        }
    }

    #[test]
    fn no_text_changes_the_cause_in_the_stored_form(text in texts()) {
        for own in [CallError::Rejected(text.as_str().into()), CallError::WorkerFailed(text.as_str().into())] {
            prop_assert_eq!(read_back(&own), own);
        }
        for rejection in [RejectReason::Other, RejectReason::Invalid] {
            prop_assert_eq!(RejectReason::of(&read_back(&rejection.error(&text))), Some(rejection));
        }
        let not_running = RejectReason::NotRunning.error(format!("a worker does not run: {text}"));
        prop_assert_eq!(RejectReason::of(&read_back(&not_running)), Some(RejectReason::NotRunning));
    }

    #[test]
    fn a_public_rejection_keeps_its_text_and_its_doubt(text in texts(), is_in_doubt: bool) {
        let certain = CallError::Rejected(text.as_str().into());
        let error = if is_in_doubt { certain.after_change() } else { certain };
        let public = PublicCallError::from(error.clone());
        prop_assert_eq!(public.maybe_changed(), is_in_doubt);
        prop_assert_eq!(CallError::from(public), error);
    }

    #[test]
    fn tagged_fields_carry_everything(text in texts(), maybe_changed: bool, maybe_unseen: bool, source: Option<(String, Option<String>)>) {
        let rejections = RELEASED.iter().map(|(_, rejection)| *rejection).chain([RejectReason::Unavailable]);
        for cause in rejections.map(Cause::RuntimeRejection).chain([Cause::Plain, Cause::Typed, Cause::ReplyErased]) {
            let mut failure = Failure::new(cause, &text);
            failure.maybe_changed = maybe_changed;
            failure.maybe_unseen = maybe_unseen;
            failure.source = source.clone().map(|(code, actor)| Source { code, actor });
            let error = CallError::Rejected(failure);
            prop_assert_eq!(read_back(&error.clone().for_peer()), error);
        }
    }
}
