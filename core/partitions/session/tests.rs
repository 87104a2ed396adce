use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use super::client::{Action, Attempt, AttemptFailure, RequestTicket, SessionClient};
use super::open_requests::{OpenDecision, OpenRequests};
use super::*;
use crate::ids::Epoch;
use crate::partitions::entry::Changes;
use crate::partitions::request::MessageId;
use crate::time::MonotonicTime;

fn at(sequence: u64) -> LogPosition {
    LogPosition::new(Epoch(1), sequence)
}

fn seconds(seconds: u64) -> MonotonicTime {
    MonotonicTime::from_millis(seconds * 1000)
}

const fn numbered(session: SessionId, number: u64, lowest: u64) -> RequestIdentity {
    RequestIdentity::Numbered(NumberedRequest { session, number, lowest })
}

fn keyed(key: u64) -> RequestIdentity {
    RequestIdentity::Keyed(Keyed::new(&key.to_be_bytes(), MessageId(1), b"").unwrap())
}

fn record(identity: RequestIdentity, reply: &'static [u8]) -> LogEntry {
    LogEntry::Completed { identity, changes: Changes::default(), reply: Ok(Bytes::from_static(reply)) }
}

/// State with one session, opened at position 1, and `count` recorded requests with the same reply.
fn with_records(count: u64, reply: &'static [u8]) -> (Sessions, SessionId) {
    let mut sessions = Sessions::default();
    let session = SessionId(at(1));
    sessions.apply(at(1), &LogEntry::OpenSession { nonce: 5 });
    (1..=count).for_each(|n| sessions.apply(at(1 + n), &record(numbered(session, n, 1), reply)));
    (sessions, session)
}

const COMMITTED: LogPosition = LogPosition { epoch: Epoch(9), sequence: 0 };

#[test]
fn a_reply_is_given_again_until_the_client_has_it() {
    let (mut sessions, session) = with_records(2, b"x");
    let limits = SessionLimits::default();
    let check =
        |sessions: &Sessions, number| sessions.check(&limits, COMMITTED, &numbered(session, number, 1));
    assert_eq!(
        check(&sessions, 1),
        RequestVerdict::Answered { at: at(2), reply: Ok(Bytes::from_static(b"x")) }
    );
    assert_eq!(sessions.check(&limits, at(1), &numbered(session, 1, 1)), RequestVerdict::Running);
    assert_eq!(check(&sessions, 3), RequestVerdict::Run);
    sessions.apply(at(4), &record(numbered(session, 3, 3), b"y"));
    assert_eq!(check(&sessions, 1), RequestVerdict::Forgotten);
    assert_eq!(sessions.bytes_len(), RecordedResult::OVERHEAD + 1);
    sessions.apply(at(5), &LogEntry::Expire(Expiry { sessions: vec![session], ..Expiry::default() }));
    assert_eq!(check(&sessions, 3), RequestVerdict::Expired);
    assert_eq!(sessions.bytes_len(), 0);
}

#[test]
fn a_full_session_lets_only_its_lowest_request_in() {
    let (sessions, session) = with_records(10, &[0; 100]);
    let limits = SessionLimits { session_bytes_max: 1000, window: 100, ..SessionLimits::default() };
    let check = |number, lowest| sessions.check(&limits, COMMITTED, &numbered(session, number, lowest));
    assert_eq!(check(11, 1), RequestVerdict::Overloaded);
    assert_eq!(check(11, 11), RequestVerdict::Run);
    // Replies that the client has received do not count, even if the log does not contain their acknowledgement yet.
    assert_eq!(check(11, 7), RequestVerdict::Run);
    assert_eq!(check(107, 7), RequestVerdict::Overloaded);
    assert_eq!(check(106, 7), RequestVerdict::Run);
    // A known request receives its reply again, however full the session is.
    assert!(matches!(check(3, 1), RequestVerdict::Answered { .. }));
}

#[test]
fn a_repeated_opening_opens_one_session() {
    let mut requests = OpenRequests::new(SessionLimits { sessions_max: 1, ..SessionLimits::default() });
    let mut sessions = Sessions::default();
    assert_eq!(requests.check_open(seconds(0), &sessions, 5), OpenDecision::Open);
    sessions.apply(at(1), &LogEntry::OpenSession { nonce: 5 });
    sessions.apply(at(2), &LogEntry::OpenSession { nonce: 5 });
    assert_eq!(sessions.len(), 1);
    assert_eq!(requests.check_open(seconds(0), &sessions, 5), OpenDecision::Exists(SessionId(at(1))));
    assert_eq!(requests.check_open(seconds(0), &sessions, 6), OpenDecision::Overloaded);
}

#[test]
fn the_idle_time_starts_when_this_primary_first_checks() {
    let (mut sessions, session) = with_records(1, b"x");
    let mut requests =
        OpenRequests::new(SessionLimits { idle: Duration::from_secs(10), ..SessionLimits::default() });
    assert_eq!(requests.due_expiry(seconds(1000), &sessions), None);
    assert_eq!(requests.due_expiry(seconds(1009), &sessions), None);
    assert_eq!(
        requests.check(seconds(1009), &sessions, COMMITTED, &numbered(session, 2, 1)),
        RequestVerdict::Run
    );
    // A session does not expire while one of its requests is running.
    assert_eq!(requests.due_expiry(seconds(1100), &sessions), None);
    assert_eq!(requests.handle_end(&sessions, session), None);
    requests.handle_unchanged(at(2), &numbered(session, 2, 1), &Ok(Bytes::new()));
    let expiry = requests.due_expiry(seconds(1100), &sessions).unwrap();
    assert_eq!(expiry.sessions, [session]);
    sessions.apply(at(9), &LogEntry::Expire(expiry));
    assert!(sessions.is_empty());
    assert_eq!(requests.due_expiry(seconds(1101), &sessions), None);
}

#[test]
fn an_idle_session_for_casts_loses_its_replies_and_still_knows_what_ran() {
    let mut sessions = Sessions::default();
    let session = SessionId(at(1));
    sessions.apply(at(1), &LogEntry::OpenSession { nonce: resting::seed_for_casts(u128::MAX) + 1 });
    sessions.apply(at(2), &record(numbered(session, 1, 1), b"secret"));

    let mut requests = OpenRequests::new(default_limits());
    let unchanged = numbered(session, 2, 1);
    assert_eq!(requests.check(seconds(0), &sessions, COMMITTED, &unchanged), RequestVerdict::Run);
    requests.handle_unchanged(at(2), &unchanged, &Ok(Bytes::from_static(b"secret")));

    assert_eq!(requests.due_expiry(seconds(599), &sessions), None);
    let expiry = requests.due_expiry(seconds(600), &sessions).unwrap();
    sessions.apply(at(3), &LogEntry::Expire(expiry));
    assert_eq!(sessions.bytes_len(), 0);

    let much_later = seconds(365 * 86_400);
    let successor = OpenRequests::new(default_limits());
    for mut primary in [requests, successor] {
        assert_eq!(primary.due_expiry(much_later, &sessions), None);
        let check = |number| primary.check(much_later, &sessions, COMMITTED, &numbered(session, number, 1));
        let expected = [RequestVerdict::Forgotten, RequestVerdict::Forgotten, RequestVerdict::Run];
        assert_eq!([1, 2, 3].map(check), expected);
    }
}

#[test]
fn of_too_many_resting_sessions_the_one_with_the_longest_silence_ends() {
    let mut sessions = Sessions::default();
    let mut requests = OpenRequests::new(default_limits());
    for number in 1..=257 {
        sessions.apply(at(number), &LogEntry::OpenSession { nonce: resting::seed_for_casts(number.into()) });
        requests.handle_acknowledged(seconds(number), &sessions, SessionId(at(number)), 1);
    }
    requests.handle_acknowledged(seconds(300), &sessions, SessionId(at(1)), 1);

    assert_eq!(requests.due_expiry(seconds(899), &sessions), None);
    assert_eq!(requests.due_expiry(seconds(900), &sessions).unwrap().sessions, [SessionId(at(2))]);
}

#[test]
fn a_key_is_forgotten_after_its_age_and_not_before() {
    let limits = SessionLimits { key_age: Duration::from_secs(160), ..SessionLimits::default() };
    let mut sessions = Sessions::default();
    let mut requests = OpenRequests::new(limits);
    let mut first_uses = BTreeMap::new();
    for second in 0..1000 {
        let now = seconds(second);
        if let Some(expiry) = requests.due_expiry(now, &sessions) {
            sessions.apply(at(second * 2), &LogEntry::Expire(expiry));
        }
        if second < 500 {
            sessions.apply(at(second * 2 + 1), &record(keyed(second), b"x"));
            first_uses.insert(second, now);
        }
        first_uses.retain(|key, first_uses| {
            let held = sessions.check(&default_limits(), COMMITTED, &keyed(*key)) != RequestVerdict::Run;
            let age = now.since(*first_uses).as_secs();
            assert!(held || age >= 160, "key {key} lived {age} s");
            assert!(!held || age <= 180, "key {key} lives {age} s");
            held
        });
    }
    assert_eq!((sessions.keys_len(), sessions.bytes_len()), (0, 0));
}

fn default_limits() -> SessionLimits {
    SessionLimits::default()
}

#[test]
fn a_full_partition_removes_the_replies_that_its_clients_acknowledged() {
    let (mut sessions, session) = with_records(10, &[0; 100]);
    let mut requests = OpenRequests::new(SessionLimits { bytes_max: 3000, ..SessionLimits::default() });
    requests.handle_acknowledged(seconds(1), &sessions, session, 9);
    let expiry = requests.due_expiry(seconds(1), &sessions).unwrap();
    assert_eq!(expiry.answered, [(session, 9)]);
    sessions.apply(at(20), &LogEntry::Expire(expiry));
    assert_eq!(sessions.bytes_len(), 2 * (100 + RecordedResult::OVERHEAD));
}

fn entries() -> impl Strategy<Value = Vec<LogEntry>> {
    let reply = || prop_oneof![Just(&b""[..]), Just(&b"one"[..]), Just(&b"seventeen"[..])];
    let session = || (1_u64..6).prop_map(|sequence| SessionId(at(sequence)));
    let request = || {
        prop_oneof![
            (session(), 1_u64..20, 0_u64..20).prop_map(|(s, number, gap)| numbered(
                s,
                number,
                number - gap.min(number - 1)
            )),
            (0_u64..6).prop_map(keyed),
        ]
    };
    let expiry = (proptest::collection::vec(session(), 0..2), session(), 1_u64..20, 0_u64..40).prop_map(
        |(sessions, one, lowest, through)| {
            LogEntry::Expire(Expiry { sessions, answered: vec![(one, lowest)], keys_through: at(through) })
        },
    );
    let entry = prop_oneof![
        3 => (0_u128..6).prop_map(|nonce| LogEntry::OpenSession { nonce }),
        12 => (request(), reply()).prop_map(|(identity, reply)| record(identity, reply)),
        3 => request().prop_map(|identity| LogEntry::Step { identity, changes: Changes::default() }),
        1 => expiry,
    ];
    proptest::collection::vec(entry, 1..80)
}

proptest! {
    #[test]
    fn a_snapshot_in_the_middle_changes_nothing(entries in entries(), cut: prop::sample::Index) {
        let mut one = Sessions::default();
        let mut other = Sessions::default();
        let cut = cut.index(entries.len());
        for (sequence, entry) in (1..).zip(&entries) {
            one.apply(at(sequence), entry);
            other.apply(at(sequence), &LogEntry::decode(entry.to_bytes()).unwrap());
            if sequence as usize == cut {
                let bytes = bincode::serialize(&other).unwrap();
                other = bincode::deserialize(&bytes).unwrap();
                let text = serde_json::to_string(&other).unwrap();
                other = serde_json::from_str(&text).unwrap();
            }
            prop_assert_eq!(&one, &other);
            // Deserialisation computes the total again, which must be the same.
            let recounted = Sessions::from(SerializedSessions::from(one.clone()));
            prop_assert_eq!(one.bytes_len(), recounted.bytes_len());
        }
    }
}

fn client() -> SessionClient {
    let limits = SessionLimits { window: 3, idle: Duration::from_secs(10), ..SessionLimits::default() };
    SessionClient::new(limits, 100)
}

const SESSION: SessionId = SessionId(LogPosition { epoch: Epoch(1), sequence: 4 });

fn send(ticket: u64, number: u64, lowest: u64) -> Action {
    Action::Send {
        ticket: RequestTicket(ticket),
        numbered: NumberedRequest { session: SESSION, number, lowest },
    }
}

fn fail(ticket: u64, maybe_applied: bool) -> Action {
    Action::Fail { ticket: RequestTicket(ticket), failure: CallError::Timeout { maybe_applied } }
}

#[test]
fn requests_wait_for_their_session_and_for_the_window() {
    let mut client = client();
    assert_eq!(client.handle_request(seconds(1), RequestTicket(1)), [Action::Open { nonce: 101 }]);
    (2..=5).for_each(|ticket| assert_eq!(client.handle_request(seconds(1), RequestTicket(ticket)), []));
    assert_eq!(client.handle_open_lost(101), [Action::Open { nonce: 101 }]);
    assert_eq!(client.handle_opened(seconds(1), 101, SESSION), [send(1, 1, 1), send(2, 2, 1), send(3, 3, 1)]);
    // The second answer does not move the window. The first one moves it past both.
    assert_eq!(client.handle_reply(seconds(1), RequestTicket(2), Attempt(1)), Some(vec![]));
    let moved = client.handle_reply(seconds(1), RequestTicket(1), Attempt(1));
    assert_eq!(moved, Some(vec![send(4, 4, 3), send(5, 5, 3)]));
    // A repeated answer to the opening has no effect, and a session from another opening is not used.
    assert_eq!(client.handle_opened(seconds(1), 101, SESSION), []);
    let stray = SessionId(at(77));
    assert_eq!(client.handle_opened(seconds(1), 99, stray), [Action::End { session: stray }]);
}

#[test]
fn only_the_newest_try_is_believed() {
    let mut client = client();
    client.handle_request(seconds(1), RequestTicket(1));
    client.handle_opened(seconds(1), 101, SESSION);
    let again = client.retry(seconds(2), RequestTicket(1));
    assert_eq!(again, Some((Attempt(2), NumberedRequest { session: SESSION, number: 1, lowest: 1 })));
    assert_eq!(client.handle_reply(seconds(2), RequestTicket(1), Attempt(1)), None);
    assert_eq!(client.handle_reply(seconds(2), RequestTicket(1), Attempt(2)), Some(vec![]));
    assert_eq!(client.retry(seconds(2), RequestTicket(1)), None);
}

#[test]
fn a_timeout_says_whether_the_request_may_have_been_applied() {
    let mut client = client();
    (1..=5).for_each(|ticket| drop(client.handle_request(seconds(1), RequestTicket(ticket))));
    client.handle_opened(seconds(1), 101, SESSION);
    assert_eq!(client.handle_timeout(seconds(1), RequestTicket(5)), [fail(5, false)]);
    client.handle_attempt_failed(RequestTicket(1), Attempt(1), AttemptFailure::NothingChanged);
    assert_eq!(client.handle_timeout(seconds(1), RequestTicket(1)), [fail(1, false), send(4, 4, 2)]);
    assert_eq!(client.handle_timeout(seconds(1), RequestTicket(2)), [fail(2, true)]);
    // Once the outcome is unknown, a later rejection does not make it known.
    client.handle_attempt_failed(RequestTicket(3), Attempt(1), AttemptFailure::Unknown);
    client.retry(seconds(1), RequestTicket(3));
    client.handle_attempt_failed(RequestTicket(3), Attempt(2), AttemptFailure::NothingChanged);
    assert_eq!(client.handle_timeout(seconds(1), RequestTicket(3)), [fail(3, true)]);
    assert_eq!(client.handle_timeout(seconds(1), RequestTicket(3)), []);
}

#[test]
fn an_expired_session_ends_its_sent_requests_and_the_others_use_the_next_one() {
    let mut client = client();
    (1..=4).for_each(|ticket| drop(client.handle_request(seconds(1), RequestTicket(ticket))));
    client.handle_opened(seconds(1), 101, SESSION);
    let actions = client.handle_expired(seconds(2), SESSION);
    assert_eq!(actions, [fail(1, true), fail(2, true), fail(3, true), Action::Open { nonce: 102 }]);
    assert_eq!(client.handle_expired(seconds(2), SESSION), []);
    let next = SessionId(at(9));
    let sent = Action::Send {
        ticket: RequestTicket(4),
        numbered: NumberedRequest { session: next, number: 1, lowest: 1 },
    };
    assert_eq!(client.handle_opened(seconds(2), 102, next), [sent]);
}

#[test]
fn a_session_is_left_before_it_can_expire() {
    let mut client = client();
    client.handle_request(seconds(1), RequestTicket(1));
    client.handle_opened(seconds(1), 101, SESSION);
    client.handle_reply(seconds(1), RequestTicket(1), Attempt(1));
    let acknowledged = Action::Acknowledge { session: SESSION, lowest: 2 };
    assert_eq!(client.handle_tick(seconds(3)), [acknowledged]);
    assert_eq!(client.handle_tick(seconds(4)), []);
    let renewed = [Action::End { session: SESSION }, Action::Open { nonce: 102 }];
    assert_eq!(client.handle_request(seconds(7), RequestTicket(2)), renewed);
}

#[test]
fn a_rejected_opening_fails_all_waiting_requests() {
    let mut client = client();
    client.handle_request(seconds(1), RequestTicket(1));
    let rejected = Action::Fail { ticket: RequestTicket(1), failure: CallError::Overloaded };
    assert_eq!(client.handle_open_rejected(101, &CallError::Overloaded), [rejected]);
    assert_eq!(client.handle_request(seconds(2), RequestTicket(2)), [Action::Open { nonce: 102 }]);
    let stopped = Action::Fail { ticket: RequestTicket(2), failure: CallError::NotReady };
    assert_eq!(client.handle_end(), [stopped]);
}

/// A primary that logs requests with an idempotency key.
struct KeyedLog {
    sessions: Sessions,
    requests: OpenRequests,
    end: u64,
}

impl KeyedLog {
    fn new(limits: SessionLimits) -> Self {
        Self { sessions: Sessions::default(), requests: OpenRequests::new(limits), end: 0 }
    }

    fn append(&mut self, entry: &LogEntry) {
        self.end += 1;
        self.sessions.apply(at(self.end), entry);
    }

    /// Sends a message with the key `k` in these bytes. If it runs, its reply is the name of its owner.
    fn send(
        &mut self,
        owner: &'static str,
        message: u8,
        bytes: &[u8],
    ) -> Result<RequestVerdict, keys::KeyConflict> {
        let request = Keyed::new(b"k", MessageId(1), bytes).unwrap();
        let rows = NoRows { has_capacity: !self.requests.are_keys_full(&self.sessions) };
        let (keyed, verdict) = self.requests.check_keyed(
            &self.sessions,
            &rows,
            COMMITTED,
            request,
            Some(note(owner, message)),
        )?;
        if verdict == RequestVerdict::Run {
            self.append(&self.requests.note_before(&self.sessions, &keyed, at(self.end + 1)).unwrap());
            self.append(&record(RequestIdentity::Keyed(keyed), owner.as_bytes()));
            self.requests.handle_logged(&RequestIdentity::Keyed(keyed));
        }
        Ok(verdict)
    }
}

/// The table before the switch of formats.
struct NoRows {
    has_capacity: bool,
}

impl key_rows::KeyRows for NoRows {
    fn get(&self, _: &[u8]) -> Option<crate::table::Row> {
        None
    }

    fn has_capacity(&self) -> bool {
        self.has_capacity
    }
}

fn note(owner: &str, message: u8) -> keys::KeyNote {
    let content = crate::partitions::content::Content::of(&message).unwrap();
    keys::KeyNote::new("account", owner.as_bytes(), content.digest("pay", crate::encoding::Encoding::Named))
}

fn with_bytes(bytes: &[u8]) -> RequestIdentity {
    RequestIdentity::Keyed(Keyed::new(b"k", MessageId(1), bytes).unwrap())
}

fn answered(sequence: u64, reply: &'static str) -> RequestVerdict {
    RequestVerdict::Answered { at: at(sequence), reply: Ok(reply.into()) }
}

#[test]
fn a_key_with_a_note_is_found_by_a_release_that_knows_no_notes() {
    let mut log = KeyedLog::new(default_limits());
    assert_eq!(log.send("ann", 1, b"one order"), Ok(RequestVerdict::Run));
    assert_eq!(
        log.sessions.check(&default_limits(), COMMITTED, &with_bytes(b"one order")),
        answered(2, "ann")
    );
    assert_eq!(log.send("ben", 1, b"one order"), Ok(RequestVerdict::Run));
    assert_eq!(log.send("ann", 1, b"another order"), Ok(answered(2, "ann")));
    assert_eq!(log.send("ben", 1, b"another order"), Ok(answered(4, "ben")));
    assert_eq!(log.send("ben", 2, b"more"), Err(keys::KeyConflict::OtherRequest));
    assert_eq!(log.sessions.keys_len(), 2);
    // The key of the second owner outlives that of the first.
    log.append(&LogEntry::Expire(Expiry { keys_through: at(2), ..Expiry::default() }));
    assert_eq!(log.send("ben", 1, b"another order"), Ok(answered(4, "ben")));
    log.append(&LogEntry::Expire(Expiry { keys_through: at(4), ..Expiry::default() }));
    assert_eq!(log.sessions, Sessions::default());
}

#[test]
fn a_key_without_a_note_never_runs_again_unless_the_runtime_had_rejected_it() {
    let mut log = KeyedLog::new(default_limits());
    // A failover truncated the log between a note and its key.
    log.append(&note("ben", 9).entry(KeyDigest::of(b"k").unwrap(), LogPosition::new(Epoch::ZERO, 2)));
    log.append(&record(with_bytes(b"first"), b"old"));
    assert_eq!(log.send("ann", 1, b"first"), Ok(answered(2, "old")));
    let conflict = log.send("ann", 1, b"other").unwrap_err();
    assert_eq!(conflict, keys::KeyConflict::Undecided(Fingerprint::of(MessageId(1), b"first")));
    assert_eq!(keys::KeyConflict::of(&Err(conflict.into())), Some(conflict));

    for (reason, is_runtime_rejection) in
        [("account does not accept messages of type 07; nothing changed", true), ("no money", false)]
    {
        let mut log = KeyedLog::new(default_limits());
        let reply = Err(CallError::Rejected(reason.into()));
        log.append(&LogEntry::Completed {
            identity: with_bytes(b"first"),
            changes: Changes::default(),
            reply,
        });
        assert_eq!(log.send("ann", 1, b"first") == Ok(RequestVerdict::Run), is_runtime_rejection);
        assert_ne!(log.send("ann", 1, b"first"), Ok(RequestVerdict::Run));
    }
}

#[test]
fn full_keys_leave_sessions_their_room_and_expire() {
    for limits in [
        SessionLimits { keys_max: 2, ..default_limits() },
        SessionLimits { bytes_max: 400, ..default_limits() },
    ] {
        let mut log = KeyedLog::new(limits.clone());
        let verdicts = ["ann", "ben", "cy"].map(|owner| log.send(owner, 1, b"").unwrap());
        assert_eq!(verdicts, [RequestVerdict::Run, RequestVerdict::Run, RequestVerdict::Overloaded]);
        log.append(&LogEntry::OpenSession { nonce: 1 });
        let numbered = NumberedRequest { session: SessionId(at(log.end)), number: 1, lowest: 1 };
        assert_eq!(
            log.sessions.check(&limits, COMMITTED, &RequestIdentity::Numbered(numbered)),
            RequestVerdict::Run
        );
        log.append(&LogEntry::Expire(Expiry { keys_through: at(2), ..Expiry::default() }));
        assert_eq!(log.send("cy", 1, b""), Ok(RequestVerdict::Run));
    }
}
