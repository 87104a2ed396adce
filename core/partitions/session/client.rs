//! Client side of a session: one for each client and partition.
//!
//! ```text
//! request ─▶ waiting ──session open, window free──▶ sent ──answered──▶ done
//!               │                                    │  ▲
//!               │ too many: Overloaded               ▼  │ another attempt, same number
//!               ▼                                    lost or refused
//!            refused                                  │
//!                                                     └─ session expired, or abandoned ─▶ Timeout { maybe_applied }
//! ```
//!
//! A request keeps its number once it was sent, because with a second number it could take effect twice. So if a
//! session has expired, requests that were sent in it fail with an unknown outcome, and waiting requests use the next
//! session. To make this rare, a client that has received no response for half of the idle time opens a new session.
//!
//! A partition keeps all replies from the lowest unanswered number on. If a slow request forces it to keep many
//! replies, the client opens a new session for later requests, and closes the previous session once its last request
//! completes.
//!
//! Only the response to the latest attempt counts. A compare-and-set may have failed on one primary and succeeded on
//! the next when it was retried. A late response to the earlier attempt would then be wrong.

use std::collections::VecDeque;
use std::time::Duration;

use super::SessionLimits;
use crate::mark;
use crate::partitions::identity::{NumberedRequest, SessionId};
use crate::partitions::request::CallError;
use crate::time::MonotonicTime;

/// Maximum number of requests that wait for a session or for capacity in the window.
pub const WAITING_MAX: usize = 1 << 14;

/// Time after which a client acknowledges its replies, if no further request does so before.
const ACKNOWLEDGE_AFTER: Duration = Duration::from_secs(1);

/// Id of one request on the client's side. Each is greater than the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestTicket(pub u64);

/// Number of an attempt, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Attempt(pub u32);

/// An action for the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Request a session from the partition's primary. Report the result with [`SessionClient::handle_opened`],
    /// [`SessionClient::handle_open_lost`] or [`SessionClient::handle_open_rejected`].
    Open {
        /// Random number that identifies this request to open a session. A retry with the same nonce returns the same
        /// session.
        nonce: u128,
    },
    /// Send the request for the first time, as [`Attempt`] 1. For further attempts [`SessionClient::retry`] returns the
    /// identity to send.
    Send {
        /// The request.
        ticket: RequestTicket,
        /// Identity of the request on the wire.
        numbered: NumberedRequest,
    },
    /// Return this error for the request.
    Fail {
        /// The request.
        ticket: RequestTicket,
        /// Reason of the failure, and whether anything may have changed.
        failure: CallError,
    },
    /// Notify the primary that all replies below `lowest` have arrived. The message needs no reply and may be lost.
    Acknowledge {
        /// The session.
        session: SessionId,
        /// Lowest number that the client still waits for.
        lowest: u64,
    },
    /// Notify the primary that the session is no longer used. The message needs no reply and may be lost.
    End {
        /// The session.
        session: SessionId,
    },
}

/// Result of an attempt that brought no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptFailure {
    /// The attempt was rejected or never sent. It changed nothing, and never will. Only a connection that delivers each
    /// frame at most once can guarantee this: of two copies of a frame, one may be rejected and the other carried out.
    NothingChanged,
    /// The request may have arrived, or may still arrive.
    Unknown,
}

#[derive(Clone, Copy, Debug)]
struct SentRequest {
    ticket: RequestTicket,
    session: SessionId,
    number: u64,
    /// Weight of the replies that the partition keeps for the requests between this one and the next unanswered one.
    held_back: usize,
    attempt: Attempt,
    /// Time of the latest attempt.
    at: MonotonicTime,
    is_in_flight: bool,
    /// True if an earlier attempt may have been carried out.
    maybe_applied: bool,
}

#[derive(Clone, Copy, Debug)]
struct OpenSession {
    id: SessionId,
    /// Start of the latest answered attempt. The primary received a message from this client at that time or later.
    last_contact: MonotonicTime,
    next_number: u64,
    /// The latest lower bound that was sent to the primary.
    acknowledged: u64,
    /// Weight of the replies that the partition keeps for the requests after the lowest unanswered one.
    held_back: usize,
}

/// State machine of one client's session with one partition.
#[derive(Debug)]
pub struct SessionClient {
    limits: SessionLimits,
    nonce: u128,
    opening: Option<MonotonicTime>,
    open: Option<OpenSession>,
    waiting: VecDeque<RequestTicket>,
    /// The sent requests, in ticket order. Within a session, that is also the order of their numbers.
    sent: VecDeque<SentRequest>,
    /// Number of requests at the beginning of `sent` that belong to previous sessions.
    previous_len: usize,
}

impl SessionClient {
    /// Creates a client without a session. `seed` must be random, so that two clients practically never have the same
    /// one.
    pub const fn new(limits: SessionLimits, seed: u128) -> Self {
        Self {
            limits,
            nonce: seed,
            opening: None,
            open: None,
            waiting: VecDeque::new(),
            sent: VecDeque::new(),
            previous_len: 0,
        }
    }

    /// Accepts a request that has to take effect once.
    pub fn handle_request(&mut self, now: MonotonicTime, ticket: RequestTicket) -> Vec<Action> {
        if let Some(numbered) = self.try_send(now, ticket) {
            return vec![Action::Send { ticket, numbered }];
        }
        if self.waiting.len() >= WAITING_MAX {
            return vec![Action::Fail { ticket, failure: CallError::Overloaded }];
        }
        self.waiting.push_back(ticket);
        self.send_waiting(now)
    }

    /// The usual case of [`Self::handle_request`]: the request can be sent now. `None`: nothing changed.
    #[inline]
    pub fn try_send(&mut self, now: MonotonicTime, ticket: RequestTicket) -> Option<NumberedRequest> {
        if self.waiting.is_empty() { self.assign_number(now, ticket) } else { None }
    }

    /// Starts the next attempt, and returns its number and the identity to send, which stays the same. Responses to
    /// earlier attempts are ignored from now on. Returns `None` if the request has completed.
    pub fn retry(&mut self, now: MonotonicTime, ticket: RequestTicket) -> Option<(Attempt, NumberedRequest)> {
        let at = self.find(ticket)?;
        let session = self.sent[at].session;
        let lowest = self.sent.iter().find(|sent| sent.session == session)?.number;
        let sent = &mut self.sent[at];
        sent.maybe_applied |= sent.is_in_flight;
        sent.at = now;
        sent.is_in_flight = true;
        sent.attempt = Attempt(sent.attempt.0.saturating_add(1));
        if let Some(open) = self.open.as_mut().filter(|open| open.id == session) {
            open.acknowledged = open.acknowledged.max(lowest);
        }
        Some((sent.attempt, NumberedRequest { session, number: sent.number, lowest }))
    }

    /// An attempt failed without a reply. The request waits for another attempt or for [`Self::handle_timeout`].
    pub fn handle_attempt_failed(
        &mut self,
        ticket: RequestTicket,
        attempt: Attempt,
        failure: AttemptFailure,
    ) {
        if let Some(sent) =
            self.find(ticket).map(|at| &mut self.sent[at]).filter(|sent| sent.attempt == attempt)
        {
            sent.is_in_flight = false;
            sent.maybe_applied |= failure == AttemptFailure::Unknown;
        }
    }

    /// A reply arrived, with any content. `None` means that the reply must not reach the caller, because a later
    /// attempt has replaced this one or the request has completed. For [`super::RequestVerdict::Expired`] call
    /// [`Self::handle_expired`] instead.
    pub fn handle_reply(
        &mut self,
        now: MonotonicTime,
        ticket: RequestTicket,
        attempt: Attempt,
    ) -> Option<Vec<Action>> {
        self.handle_reply_of_len(now, ticket, attempt, 0)
    }

    /// As [`Self::handle_reply`], for a reply of `len` bytes.
    pub fn handle_reply_of_len(
        &mut self,
        now: MonotonicTime,
        ticket: RequestTicket,
        attempt: Attempt,
        len: usize,
    ) -> Option<Vec<Action>> {
        let at = self.find(ticket).filter(|at| self.sent[*at].attempt == attempt)?;
        let (sent, end) = self.take_sent(at, len)?;
        if let Some(open) = self.open.as_mut().filter(|open| open.id == sent.session) {
            open.last_contact = open.last_contact.max(sent.at);
        }
        let mut actions = if self.waiting.is_empty() { Vec::new() } else { self.send_waiting(now) };
        actions.extend(end);
        Some(actions)
    }

    /// True if a reply to this request would produce no actions, so that the current time isn't needed to handle it.
    #[inline]
    pub fn ends_quietly(&self, ticket: RequestTicket) -> bool {
        self.waiting.is_empty()
            && (self.previous_len == 0 || self.sent[self.previous_len - 1].ticket < ticket)
    }

    /// The deadline of a request has passed. The caller receives an error.
    pub fn handle_timeout(&mut self, now: MonotonicTime, ticket: RequestTicket) -> Vec<Action> {
        let (maybe_applied, end) = match self.find(ticket).and_then(|at| self.take_sent(at, 0)) {
            Some((sent, end)) => (sent.maybe_applied || sent.is_in_flight, end),
            None if self.waiting.contains(&ticket) => {
                self.waiting.retain(|waiting| *waiting != ticket);
                (false, None)
            }
            None => return Vec::new(),
        };
        let mut actions = vec![Action::Fail { ticket, failure: CallError::Timeout { maybe_applied } }];
        actions.extend(self.send_waiting(now));
        actions.extend(end);
        actions
    }

    /// The primary no longer has this session. Requests that were sent in it fail with an unknown outcome, and waiting
    /// requests use the next session.
    pub fn handle_expired(&mut self, now: MonotonicTime, session: SessionId) -> Vec<Action> {
        let was_open = self.open.take_if(|open| open.id == session).is_some();
        let mut actions = self.fail_sent(|sent| sent.session == session);
        if was_open {
            actions.extend(self.send_waiting(now));
        }
        actions
    }

    /// A failover has lost the entry that opened this session, and with it the entries of all its requests. Sent
    /// requests fail without having had an effect, so their callers may retry them in the next session.
    pub fn handle_lost(&mut self, now: MonotonicTime, session: SessionId) -> Vec<Action> {
        mark!("session: a failover lost the entry that opened it");
        for sent in self.sent.iter_mut().filter(|sent| sent.session == session) {
            sent.maybe_applied = false;
            sent.is_in_flight = false;
        }
        self.handle_expired(now, session)
    }

    /// A session was opened.
    pub fn handle_opened(&mut self, now: MonotonicTime, nonce: u128, id: SessionId) -> Vec<Action> {
        match self.opening {
            Some(requested_at) if nonce == self.nonce => {
                self.opening = None;
                self.open = Some(OpenSession {
                    id,
                    last_contact: requested_at,
                    next_number: 1,
                    acknowledged: 1,
                    held_back: 0,
                });
                self.send_waiting(now)
            }
            // The opening was requested twice, and the session is in use.
            _ if self.open.is_some_and(|open| open.id == id) => Vec::new(),
            _ if self.sent.iter().any(|sent| sent.session == id) => Vec::new(),
            _ => vec![Action::End { session: id }],
        }
    }

    /// A request to open a session got no reply. It is retried with the same nonce.
    pub fn handle_open_lost(&mut self, nonce: u128) -> Vec<Action> {
        if self.opening.is_none() || nonce != self.nonce {
            return Vec::new();
        }
        if self.waiting.is_empty() {
            self.opening = None;
            return Vec::new();
        }
        vec![Action::Open { nonce }]
    }

    /// The primary rejected the request to open a session. All waiting requests fail, and the next request tries again.
    pub fn handle_open_rejected(&mut self, nonce: u128, failure: &CallError) -> Vec<Action> {
        if self.opening.is_none() || nonce != self.nonce {
            return Vec::new();
        }
        self.opening = None;
        self.fail_waiting(failure)
    }

    /// Processes the passage of time. Call it about once a second. It acknowledges replies that the primary does not
    /// know to have arrived.
    pub fn handle_tick(&mut self, now: MonotonicTime) -> Vec<Action> {
        let lowest = self.lowest();
        if self.sent.is_empty() {
            self.sent.shrink_to_fit();
        }
        match &mut self.open {
            Some(open) if open.acknowledged < lowest && now.since(open.last_contact) >= ACKNOWLEDGE_AFTER => {
                open.acknowledged = lowest;
                vec![Action::Acknowledge { session: open.id, lowest }]
            }
            Some(_) | None => Vec::new(),
        }
    }

    /// The client stops. Sent requests fail with an unknown outcome, and waiting requests fail without having had an
    /// effect.
    pub fn handle_end(&mut self) -> Vec<Action> {
        let mut actions = self.fail_sent(|_| true);
        actions.extend(self.fail_waiting(&CallError::NotReady));
        actions.extend(self.open.take().map(|open| Action::End { session: open.id }));
        self.opening = None;
        actions
    }

    fn send_waiting(&mut self, now: MonotonicTime) -> Vec<Action> {
        let mut actions = Vec::new();
        actions.extend(self.end_if_stale(now));
        if self.is_held_back() && !self.waiting.is_empty() {
            self.open = None;
            self.previous_len = self.sent.len();
        }
        while let Some(ticket) = self.waiting.front().copied() {
            if self.open.is_none() {
                actions.extend(self.start_opening(now));
            }
            let Some(numbered) = self.assign_number(now, ticket) else { break };
            self.waiting.pop_front();
            actions.push(Action::Send { ticket, numbered });
        }
        actions
    }

    /// Records a request as sent, if the session is open and its window has capacity.
    fn assign_number(&mut self, now: MonotonicTime, ticket: RequestTicket) -> Option<NumberedRequest> {
        debug_assert!(self.sent.back().is_none_or(|last| last.ticket < ticket), "tickets rise");
        let lowest = self.lowest();
        let is_left = self.is_stale(now) || self.is_held_back();
        let open =
            self.open.as_mut().filter(|open| !is_left && open.next_number - lowest < self.limits.window)?;
        let number = open.next_number;
        open.next_number = number + 1;
        open.acknowledged = lowest;
        self.sent.push_back(SentRequest {
            ticket,
            session: open.id,
            number,
            held_back: 0,
            attempt: Attempt(1),
            at: now,
            is_in_flight: true,
            maybe_applied: false,
        });
        Some(NumberedRequest { session: open.id, number, lowest })
    }

    /// Removes a sent request whose reply has `len` bytes. If that was the last request of a previous session, the
    /// returned action closes that session.
    fn take_sent(&mut self, at: usize, len: usize) -> Option<(SentRequest, Option<Action>)> {
        let sent = if at == 0 { self.sent.pop_front() } else { self.sent.remove(at) }?;
        if at < self.previous_len {
            self.previous_len -= 1;
            let is_used = self.sent.iter().take(self.previous_len).any(|other| other.session == sent.session);
            return Some((sent, (!is_used).then_some(Action::End { session: sent.session })));
        }
        // The fixed part of the weight makes half a window of short replies reach the limit too.
        let weight = len + 2 * self.held_back_max() / self.limits.window.max(1) as usize;
        match &mut self.open {
            Some(open) if at == self.previous_len => open.held_back -= sent.held_back,
            Some(open) => {
                open.held_back += weight;
                self.sent[at - 1].held_back += weight + sent.held_back;
            }
            None => {}
        }
        Some((sent, None))
    }

    const fn held_back_max(&self) -> usize {
        self.limits.session_bytes_max / 8
    }

    /// True if slow requests force the partition to keep so many replies that the session would soon be full.
    fn is_held_back(&self) -> bool {
        self.open.is_some_and(|open| open.held_back > self.held_back_max())
    }

    /// Index of a sent request. Usually the oldest one is answered first.
    fn find(&self, ticket: RequestTicket) -> Option<usize> {
        if self.sent.front()?.ticket == ticket {
            return Some(0);
        }
        self.sent.binary_search_by_key(&ticket, |sent| sent.ticket).ok()
    }

    /// Lowest number that the client still waits for, or the next number if it waits for none.
    fn lowest(&self) -> u64 {
        let next = self.open.map_or(1, |open| open.next_number);
        self.sent.get(self.previous_len).map_or(next, |lowest| lowest.number)
    }

    /// True if the session may soon expire on the primary. No new requests are sent in it.
    fn is_stale(&self, now: MonotonicTime) -> bool {
        self.open.is_some_and(|open| now.since(open.last_contact) > self.limits.idle / 2)
    }

    fn end_if_stale(&mut self, now: MonotonicTime) -> Option<Action> {
        let leave = self.is_stale(now) && self.sent.len() == self.previous_len && !self.waiting.is_empty();
        if !leave {
            return None;
        }
        let left = self.open.take()?;
        Some(Action::End { session: left.id })
    }

    fn start_opening(&mut self, now: MonotonicTime) -> Option<Action> {
        if self.opening.is_some() {
            return None;
        }
        self.nonce = self.nonce.wrapping_add(1);
        self.opening = Some(now);
        Some(Action::Open { nonce: self.nonce })
    }

    fn fail_sent(&mut self, fails: impl Fn(&SentRequest) -> bool) -> Vec<Action> {
        let fail = |sent @ SentRequest { ticket, .. }: SentRequest| {
            let maybe_applied = sent.maybe_applied || sent.is_in_flight;
            Action::Fail { ticket, failure: CallError::Timeout { maybe_applied } }
        };
        self.previous_len -= self.sent.iter().take(self.previous_len).filter(|sent| fails(sent)).count();
        let actions = self.sent.iter().copied().filter(&fails).map(fail).collect();
        self.sent.retain(|sent| !fails(sent));
        actions
    }

    fn fail_waiting(&mut self, failure: &CallError) -> Vec<Action> {
        let fail = |ticket| Action::Fail { ticket, failure: failure.clone() };
        self.waiting.drain(..).map(fail).collect()
    }
}
