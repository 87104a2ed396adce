//! What nodes store or send keeps its bytes, and derived ids keep their values.
//!
//! bincode numbers fields and variants by position, so any change other than a new last variant makes old data or old nodes
//! unreadable. If a test fails, undo that change. Edit a line of `samples.txt` only to rename its variant.

mod samples;

use bytes::Bytes;
use tumen_core::cluster::arbiter::Record;
use tumen_core::cluster::deploys::stored_kinds::DataKind;
use tumen_core::cluster::deploys::stored_names::{NameRecord, Owner, ProgramNames, Root, SavedValue, Usage};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::encoding::type_names::{Content, Place, TypeNames};
use tumen_core::encoding::{self, Encoding};
use tumen_core::entities::handlers::origin::Origin;
use tumen_core::entities::indexes::{self, PartType};
use tumen_core::ids::{Kind, KindId, KindIndex, MessageId};
use tumen_core::names::Arguments;
use tumen_core::partitions::entry::LogEntry;
use tumen_core::partitions::identity::{KeyDigest, Keyed};
use tumen_core::partitions::session::keys;
use tumen_core::table::attempts::{DerivedCall, FailedAttempts};
use tumen_core::time::UnixMillis;
use tumen_core::{cluster, entities, ids, names, partitioner, partitions, supervision};

use self::samples::{assert_bytes, assert_text};

#[test]
fn raft_entries_and_snapshots_keep_their_bytes() {
    assert_bytes::<cluster::consensus::control::Command>("control::Command");
    assert_bytes::<cluster::consensus::control::ControlState>("control::ControlState");
    assert_bytes::<cluster::consensus::control::CommandOutcome>("control::CommandOutcome");
    assert_bytes::<cluster::consensus::control::Invalid>("control::Invalid");
    assert_bytes::<cluster::consensus::control::InSyncUpdateRejected>("control::InSyncUpdateRefused");
    assert_bytes::<cluster::consensus::control::BootstrapRecord>("control::BootstrapRecord");
    assert_bytes::<cluster::placement::snapshot::Mode>("snapshot::Mode");
    assert_bytes::<cluster::replication::replica_set::Change>("replica_set::Change");
    assert_bytes::<cluster::replication::replica_set::Illegal>("replica_set::Illegal");
    assert_bytes::<cluster::configuration::ExpectedVersion>("configuration::ExpectedVersion");
    assert_bytes::<cluster::configuration::Refused>("configuration::Refused");
    assert_bytes::<cluster::configuration::CatchUp>("configuration::CatchUp");
    assert_bytes::<partitioner::Partitioner>("partitioner::Partitioner");
    assert_bytes::<ids::GroupId>("ids::GroupId");
}

#[test]
fn greetings_and_relays_keep_their_bytes() {
    assert_bytes::<cluster::membership::greeting::Greeting>("greeting::Greeting");
    assert_bytes::<cluster::membership::greeting::PeerRejection>("greeting::PeerRejection");
    assert_bytes::<cluster::membership::member::NodeInfo>("member::NodeInfo");
    assert_bytes::<cluster::membership::member::Status>("member::Status");
    assert_bytes::<cluster::membership::sides::SplitPolicy>("sides::SplitPolicy");
    assert_bytes::<cluster::transport::relays::Frame>("relays::Frame");
    assert_bytes::<cluster::transport::relays::Content>("relays::Content");
}

#[test]
fn requests_to_the_leader_keep_their_bytes() {
    assert_bytes::<cluster::consensus::requests::ClusterRequest>("requests::ClusterRequest");
    assert_bytes::<cluster::consensus::requests::ClusterReply>("requests::ClusterReply");
    assert_bytes::<cluster::consensus::frames::LeaseFrame>("frames::LeaseFrame");
    assert_bytes::<cluster::consensus::frames::CoordinatorFrame>("frames::CoordinatorFrame");
    assert_bytes::<cluster::consensus::lease::Decision>("lease::Decision");
    assert_bytes::<cluster::consensus::lease::LeaseDenial>("lease::LeaseDenial");
    assert_bytes::<cluster::placement::coordinator::AskError>("ask_error::AskError");
    assert_bytes::<cluster::replication::replica_set::PartitionState>("report::PartitionState");
    assert_bytes::<cluster::replication::replica_set::CopyState>("report::CopyState");
}

#[test]
fn log_entries_and_transfers_keep_their_bytes() {
    assert_bytes::<partitions::replication::ReplicatedEntry<Bytes>>("log::ReplicatedEntry");
    assert_bytes::<partitions::replication::Body<Bytes>>("log::Body");
    assert_bytes::<partitions::replication::wire::Request<Bytes>>("wire::Request");
    assert_bytes::<partitions::replication::wire::Reply<Bytes>>("wire::Reply");
    assert_bytes::<partitions::replication::wire::StateSnapshotHeader>("wire::StateSnapshotHeader");
    assert_bytes::<partitions::transfers::messages::ReplicaRequest>("messages::ReplicaRequest");
    assert_bytes::<partitions::transfers::messages::ReplicaRequestReply>("messages::ReplicaRequestReply");
    assert_bytes::<partitions::transfers::messages::TransferDecision>("messages::TransferDecision");
}

#[test]
fn stored_replies_and_errors_keep_their_bytes() {
    assert_bytes::<partitions::identity::RequestIdentity>("identity::RequestIdentity");
    assert_bytes::<partitions::session::Sessions>("session::Sessions");
    assert_bytes::<partitions::session::control::SessionControl>("control::SessionControl");
    assert_bytes::<partitions::request::CallError>("request::CallError");
    assert_bytes::<partitions::public_error::CallError>("public_error::CallError");
}

#[test]
fn names_and_children_keep_their_bytes() {
    assert_bytes::<names::registry::directory::Directory>("directory::Directory");
    assert_bytes::<names::registry::directory::Change>("directory::Change");
    assert_bytes::<names::registry::directory::DirectoryEvent>("directory::DirectoryEvent");
    assert_bytes::<names::registry::request::Request>("request::Request");
    assert_bytes::<names::registry::claim::Claim>("claim::Claim");
    assert_bytes::<names::registry::claim::Owner>("claim::Owner");
    assert_bytes::<names::registry::claim::ChildStatus>("claim::ChildStatus");
    assert_bytes::<names::registry::claim::Reason>("claim::Reason");
    assert_bytes::<names::children::running_children::ChildCommand>("running_children::ChildCommand");
    assert_bytes::<names::children::running_children::NodeReport>("running_children::NodeReport");
    assert_bytes::<names::children::running_children::ChildStartError>("running_children::ChildStartError");
    assert_bytes::<names::arbiter::cluster_copy::ClusterCopy>("cluster_copy::ClusterCopy");
    assert_bytes::<supervision::Restart>("supervision::Restart");
    assert_bytes::<supervision::Exit>("supervision::Exit");
}

#[test]
fn requests_to_entities_keep_their_bytes() {
    assert_bytes::<entities::messages::requests::Batch>("requests::Batch");
    assert_bytes::<entities::messages::requests::Receipt>("requests::Receipt");
    assert_bytes::<entities::messages::requests::MessageCommand>("requests::MessageCommand");
    assert_bytes::<entities::messages::requests::MessageSnapshotStep>("requests::MessageSnapshotStep");
    assert_bytes::<entities::projections::Cursor>("cursor::Cursor");
    assert_bytes::<entities::projections::Change>("cursor::Change");
    assert_bytes::<entities::watches::waits::Question>("waits::Question");
    assert_bytes::<entities::watches::waits::Accepted>("waits::Accepted");
    assert_bytes::<entities::watches::events::EventId>("events::EventId");
}

#[test]
fn a_snapshot_keeps_its_bytes_and_its_hash() {
    let snapshot = assert_bytes::<Snapshot>("snapshot::Snapshot").remove(0);
    assert_text("snapshot-hash", snapshot.sealed().hash);
}

#[test]
fn frames_keep_their_header() {
    assert_eq!(tumen_base::codec::encode(&7_u16), b"tm\x01\0\x01\x07\0"[..]);
    assert_eq!(tumen_base::codec::pack(&7_u16), b"tm\x01\0\x02\x07"[..]);
}

/// Returns the entry with these bytes, which must be its only encoding.
fn log_entry(bytes: &[u8]) -> LogEntry {
    let entry = LogEntry::decode(Bytes::copy_from_slice(bytes)).unwrap();
    assert_eq!(entry.to_bytes(), bytes);
    entry
}

#[test]
fn the_contents_of_log_entries_keep_their_bytes() {
    assert!(matches!(log_entry(&[&[1, 7][..], &[0; 15]].concat()), LogEntry::OpenSession { nonce: 7 }));
    assert!(matches!(log_entry(&[2, 1, 3, 4, 1, 5, 6, 7, 8, 9]), LogEntry::Expire(_)));
    assert!(matches!(log_entry(b"\x03\x01\x02\x03\x05\x01\x01\x07\x01a"), LogEntry::Step { .. }));
    assert_eq!(log_entry(b"\x06\0\x01\x03row").rows().len(), 1);

    // Releases before 0.1.2 number the kinds, and 0.1.0 writes no field names.
    let entry = log_entry(b"\x05\x03\x07\x01a\x87\x80\x04\x01b\x80\x80\x0c\x02kv\x01c");
    let forms = entry.changes().iter().map(|change| (change.kind.clone(), change.encoding));
    let by_number = KindId::Index(KindIndex(7));
    let by_name = KindId::Name(Kind::new("kv").unwrap());
    assert_eq!(
        forms.collect::<Vec<_>>(),
        [(by_number.clone(), Encoding::Positional), (by_number, Encoding::Named), (by_name, Encoding::Named)]
    );
}

#[test]
fn the_replies_in_log_entries_keep_their_bytes() {
    let replies: [&[u8]; 12] = [
        b"\0\x01a",
        b"\x01\x07",
        b"\x02",
        b"\x03",
        b"\x04",
        b"\x05",
        b"\x06",
        b"\x07\x01a",
        b"\x08",
        b"\x09",
        b"\x0a\x01a",
        b"\x0b\x01a",
    ];
    for reply in replies {
        let entry = log_entry(&[&[4, 2][..], &[7; 24], &[0], reply].concat());
        let meaning = match entry.changes_and_reply().unwrap().1.unwrap() {
            Ok(bytes) => format!("ok {}", bytes.escape_ascii()),
            Err(error) => format!("{} {}", error.code(), error.maybe_changed()),
        };
        assert_text(&format!("reply-{}", reply[0]), meaning);
    }
}

/// 0.1.14 has written this record.
#[test]
fn the_arbiters_record_keeps_its_text() {
    let text = "tumen=1 cluster=jobs id=a38faca789488924 generation=0 recoveries=0 time=1736105543471 window_ms=4000 \
                binding=true term=1 data=false copy=true ancestors= members=127.0.0.1:4 cookies=2120995004 nonce=11590019865975177541";
    assert_eq!(Record::parse(text).unwrap().to_string(), text);
}

#[test]
fn message_types_keep_their_ids() {
    let ids = MessageId::all_of("shop::cart::Put<alloc::string::String>");
    assert_text("message-ids", format!("{:x?}", ids.map(|(id, _)| id.0).collect::<Vec<_>>()));
}

#[test]
fn idempotency_keys_keep_their_digests() {
    let message = MessageId::of("shop::Add").in_encoding(Encoding::Named);
    let keyed = Keyed::new(b"first", message, b"body").unwrap();
    assert_text("key-digest", keyed.key.0);
    assert_text("key-fingerprint", keyed.fingerprint.0);
    assert_text("key-owner", keys::owner_of(&keys::sent_kind("account"), b"ann"));
}

#[test]
fn effects_and_sent_messages_keep_their_ids() {
    assert_text(
        "effect-id",
        Origin::of_reminder("account/ann", "bill", UnixMillis(7)).next_effect("charge", 1),
    );
    let mut origin = Origin::of_durable_message("account/ann", 7);
    assert_text("sent-message-id", origin.next_message_id("account.deposit", "account/bob", 1));
}

#[test]
fn indexes_and_projections_keep_their_ids() {
    let parts = [PartType::Integer, PartType::Text, PartType::Bool];
    assert_text("index-fingerprint", indexes::fingerprint("ticket", "due", &parts, 1, "self.due", 2));
    assert_text("projection-collection", format!("{:x?}", entities::projections::owed_collection("sales").0));
}

#[test]
fn a_childs_arguments_keep_their_bytes_and_their_fingerprint() {
    let fingerprint = encoding::fingerprint(&("url", Some(7_u32), [1.5_f64])).unwrap();
    let arguments = Arguments { positional: b"ab", named: b"cd", fingerprint: Some(fingerprint) };
    assert_text("arguments", arguments.write().escape_ascii());
}

#[test]
fn failed_attempts_keep_their_bytes() {
    let calls = vec![DerivedCall::new(7, 3, MessageId::of("stock.take"), b"tea")];
    let attempts = FailedAttempts { id: Some(5), calls, has_diverged: true };
    assert_text("failed-attempts", attempts.encode().escape_ascii());
    assert_text("key-effect-id", Origin::of_key(KeyDigest(5), UnixMillis(7)).next_effect("charge", 1));
}

/// With another hash, a rollback would count as a new version.
#[test]
fn recorded_names_keep_their_bytes_and_their_hash() {
    let root = Place { content: Content::Struct, ..Place::default() };
    let field = Place { is_required: true, alias_of: Some(".b".into()), ..Place::default() };
    let names = TypeNames::new([(String::new(), root), (".a".into(), field)].into());
    assert_text("type-names-hash", names.hash());
    assert_text(
        "saved-names",
        SavedValue { value: &[7], ..Default::default() }.write(&names, 999).escape_ascii(),
    );

    let owner = Owner::Data(DataKind::Entity("account".into()));
    let types = vec![(Root { label: "account".into(), owner, usage: Usage::State(1) }, names)];
    let mut record = NameRecord::default();
    record.add_types(&ProgramNames { types, ..Default::default() });
    assert_text("name-record", encoding::encode(&record).unwrap().escape_ascii());
}
