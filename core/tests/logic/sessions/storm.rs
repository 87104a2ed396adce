//! Clients, a network that loses, duplicates and reorders messages, a partition whose primary crashes, and an oracle
//! that counts how often each job took effect.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tumen_core::MonotonicTime;
use tumen_core::ids::Epoch;
use tumen_core::partitions::identity::{Keyed, RequestIdentity, SessionId};
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::partitions::session::client::{
    Action, Attempt, AttemptFailure, RequestTicket, SessionClient,
};
use tumen_core::partitions::session::resting::seed_for_casts;
use tumen_core::partitions::session::{RequestVerdict, SessionLimits};

use super::partition::{Flaw, Job, Primary, Replica, RequestAttempt, Work};

/// Number of events in the storms, which shows that they are meaningful.
#[derive(Clone, Debug, Default)]
pub(crate) struct Seen {
    pub(crate) answered: usize,
    pub(crate) answered_again: usize,
    pub(crate) crashes: usize,
    pub(crate) expired: usize,
    pub(crate) in_doubt: usize,
    pub(crate) forgotten: usize,
    pub(crate) joined: usize,
    pub(crate) overloaded: usize,
}

impl Seen {
    pub(crate) fn add(&mut self, other: &Self) {
        self.answered += other.answered;
        self.answered_again += other.answered_again;
        self.crashes += other.crashes;
        self.expired += other.expired;
        self.in_doubt += other.in_doubt;
        self.forgotten += other.forgotten;
        self.joined += other.joined;
        self.overloaded += other.overloaded;
    }

    fn note(&mut self, verdict: &RequestVerdict) {
        match verdict {
            RequestVerdict::Answered { .. } => self.answered_again += 1,
            RequestVerdict::Running => self.joined += 1,
            RequestVerdict::InDoubt => self.in_doubt += 1,
            RequestVerdict::Expired => self.expired += 1,
            RequestVerdict::Forgotten => self.forgotten += 1,
            RequestVerdict::Overloaded => self.overloaded += 1,
            RequestVerdict::Run | RequestVerdict::ReplyDropped | RequestVerdict::KeyReused => {}
        }
    }
}

enum Message {
    Request(RequestAttempt),
    Reply(RequestAttempt, Reply),
    Open { from: usize, nonce: u128 },
    Opened { to: usize, nonce: u128, session: Option<SessionId> },
    Acknowledge { session: SessionId, lowest: u64 },
    End(SessionId),
}

struct KeyedJob {
    job: Job,
    identity: RequestIdentity,
    since: MonotonicTime,
    done: bool,
}

pub(crate) struct Storm {
    rng: SmallRng,
    limits: SessionLimits,
    now: MonotonicTime,
    primary: Option<Primary>,
    clients: Vec<SessionClient>,
    /// Epoch that each client knows.
    epochs: Vec<Epoch>,
    jobs: BTreeMap<u64, Job>,
    open_tickets: Vec<BTreeSet<u64>>,
    keyed: Vec<KeyedJob>,
    network: Vec<(MonotonicTime, Message)>,
    uncommitted_opens: Vec<(usize, u128, SessionId)>,
    /// Replies that the caller of each job received.
    received: BTreeMap<u64, Vec<Reply>>,
    results: BTreeMap<u64, Reply>,
    contradicted: Option<String>,
    register: u64,
    seen: Seen,
}

impl Storm {
    pub(crate) fn new(seed: u64, flaw: Flaw) -> Self {
        let limits = SessionLimits {
            sessions_max: 16,
            window: 8,
            session_bytes_max: 600,
            bytes_max: 8000,
            keys_max: 64,
            idle: Duration::from_secs(10),
            key_age: Duration::from_secs(40),
        };
        let primary = Primary::adopt(flaw, limits.clone(), Epoch(1), Replica::default(), Vec::new());
        let client = |seed| SessionClient::new(limits.clone(), seed);
        Self {
            rng: SmallRng::seed_from_u64(seed),
            now: MonotonicTime::from_millis(1_000_000),
            primary: Some(primary),
            clients: [1 << 64, 2 << 64, seed_for_casts(3 << 64)].map(client).into(),
            epochs: vec![Epoch(1); 3],
            jobs: BTreeMap::new(),
            open_tickets: vec![BTreeSet::new(); 3],
            keyed: Vec::new(),
            network: Vec::new(),
            uncommitted_opens: Vec::new(),
            received: BTreeMap::new(),
            results: BTreeMap::new(),
            contradicted: None,
            register: 0,
            seen: Seen::default(),
            limits,
        }
    }

    fn primary(&mut self) -> &mut Primary {
        self.primary.as_mut().unwrap()
    }

    /// Runs `steps` steps, lets all requests complete, and checks the results.
    pub(crate) fn run(mut self, steps: usize) -> Result<Seen, String> {
        for _ in 0..steps {
            self.step();
            if self.rng.random_range(0..20) == 0 {
                self.check_replicas()?;
            }
        }
        self.end_faults();
        self.check_replicas()?;
        self.verdict()?;
        Ok(self.seen)
    }

    fn step(&mut self) {
        self.now += Duration::from_millis(self.rng.random_range(0..20));
        match self.rng.random_range(0..1000) {
            0..160 => self.new_job(),
            160..200 => self.new_keyed_job(),
            200..260 => self.retry(),
            260..300 => self.retry_keyed(),
            300..310 => self.abandon(),
            310..600 => self.deliver(),
            600..830 => {
                let now = self.now;
                self.primary().work(now);
            }
            830..960 => {
                let more = self.rng.random_range(1..4);
                self.primary().advance_commit_index(more);
            }
            960..985 => self.tick(),
            985..990 => self.now += Duration::from_millis(self.rng.random_range(0..8000)),
            _ => self.crash(),
        }
        self.collect();
    }

    fn random_work(&mut self) -> Work {
        match self.rng.random_range(0..10) {
            0..4 => Work::Add,
            4..6 => Work::AddSlowly,
            6 => Work::AddAndRefuse,
            7..9 => {
                let guess = self.register.saturating_sub(self.rng.random_range(0..2));
                self.register += 1;
                Work::Swap { from: guess, to: self.register }
            }
            _ => Work::Read,
        }
    }

    fn next_job(&mut self) -> Job {
        let job = Job { id: self.jobs.len() as u64, work: self.random_work() };
        self.jobs.insert(job.id, job);
        job
    }

    fn new_job(&mut self) {
        let job = self.next_job();
        let client = self.rng.random_range(0..self.clients.len());
        self.open_tickets[client].insert(job.id);
        let actions = self.clients[client].handle_request(self.now, RequestTicket(job.id));
        self.carry_out(client, actions);
    }

    fn new_keyed_job(&mut self) {
        let job = self.next_job();
        let keyed = Keyed::new(&job.id.to_be_bytes(), MessageId(1), b"body").unwrap();
        self.keyed.push(KeyedJob {
            job,
            identity: RequestIdentity::Keyed(keyed),
            since: self.now,
            done: false,
        });
        let last = self.keyed.len() - 1;
        self.send_keyed(last);
    }

    fn send_keyed(&mut self, at: usize) {
        let from = self.rng.random_range(0..self.clients.len());
        let KeyedJob { job, identity, .. } = self.keyed[at];
        let request = RequestAttempt {
            job,
            identity,
            epoch: self.epochs[from],
            from,
            attempt: Attempt(1),
            duplicated: false,
        };
        self.send(Message::Request(request));
    }

    fn retry(&mut self) {
        let client = self.rng.random_range(0..self.clients.len());
        let tickets: Vec<_> = self.open_tickets[client].iter().copied().collect();
        if tickets.is_empty() {
            return;
        }
        let ticket = tickets[self.rng.random_range(0..tickets.len())];
        if let Some((attempt, numbered)) = self.clients[client].retry(self.now, RequestTicket(ticket)) {
            let job = self.jobs[&ticket];
            let identity = RequestIdentity::Numbered(numbered);
            let request = RequestAttempt {
                job,
                identity,
                epoch: self.epochs[client],
                from: client,
                attempt,
                duplicated: false,
            };
            self.send(Message::Request(request));
        }
    }

    fn retry_keyed(&mut self) {
        // A client must not use a key for longer than keys are remembered.
        let fresh = self.limits.key_age / 2;
        let open = |keyed: &KeyedJob, now: MonotonicTime| !keyed.done && now.since(keyed.since) < fresh;
        let open: Vec<_> = (0..self.keyed.len()).filter(|at| open(&self.keyed[*at], self.now)).collect();
        if !open.is_empty() {
            let at = open[self.rng.random_range(0..open.len())];
            self.send_keyed(at);
        }
    }

    fn abandon(&mut self) {
        let client = self.rng.random_range(0..self.clients.len());
        if let Some(ticket) = self.open_tickets[client].first().copied() {
            let actions = self.clients[client].handle_timeout(self.now, RequestTicket(ticket));
            self.carry_out(client, actions);
        }
    }

    fn tick(&mut self) {
        let now = self.now;
        self.primary().tick(now);
        for client in 0..self.clients.len() {
            let actions = self.clients[client].handle_tick(now);
            self.carry_out(client, actions);
        }
    }

    fn crash(&mut self) {
        self.seen.crashes += 1;
        let primary = self.primary.take().unwrap();
        let kept = self.rng.random_range(0..=primary.uncommitted_len());
        self.primary = Some(primary.crash(kept));
        self.uncommitted_opens.clear();
    }

    fn carry_out(&mut self, client: usize, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Open { nonce } => self.send(Message::Open { from: client, nonce }),
                Action::Send { ticket, numbered } => {
                    let job = self.jobs[&ticket.0];
                    let identity = RequestIdentity::Numbered(numbered);
                    let attempt = Attempt(1);
                    let request = RequestAttempt {
                        job,
                        identity,
                        epoch: self.epochs[client],
                        from: client,
                        attempt,
                        duplicated: false,
                    };
                    self.send(Message::Request(request));
                }
                Action::Fail { ticket, failure } => {
                    assert!(self.open_tickets[client].remove(&ticket.0), "a request ends once");
                    self.received.entry(ticket.0).or_default().push(Err(failure));
                }
                Action::Acknowledge { session, lowest } => {
                    self.send(Message::Acknowledge { session, lowest });
                }
                Action::End { session } => self.send(Message::End(session)),
            }
        }
    }

    /// Sends a message. Some are lost, and some arrive twice.
    fn send(&mut self, mut message: Message) {
        match (self.rng.random_range(0..20), &mut message) {
            (0, Message::Open { from, nonce }) => {
                let from = *from;
                let nonce = *nonce;
                let actions = self.clients[from].handle_open_lost(nonce);
                self.carry_out(from, actions);
                return;
            }
            (0, _) => return,
            (1 | 2, Message::Request(request)) => {
                request.duplicated = true;
                self.network.push((self.now, Message::Request(request.clone())));
            }
            (1 | 2, Message::Open { from, nonce }) => {
                self.network.push((self.now, Message::Open { from: *from, nonce: *nonce }));
            }
            _ => {}
        }
        self.network.push((self.now, message));
    }

    fn deliver(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let at = self.rng.random_range(0..self.network.len());
        let (sent, message) = self.network.swap_remove(at);
        let now = self.now;
        match message {
            // The network never delays a message for as long as a key is remembered.
            Message::Request(RequestAttempt { identity: RequestIdentity::Keyed(_), .. })
                if now.since(sent) > self.limits.key_age / 4 => {}
            Message::Request(request) => self.primary().enqueue(request),
            Message::Reply(request, reply) => self.replied(&request, reply),
            Message::Open { from, nonce } => match self.primary().open(now, nonce) {
                Some(session) => self.uncommitted_opens.push((from, nonce, session)),
                None => self.send(Message::Opened { to: from, nonce, session: None }),
            },
            Message::Opened { to, nonce, session } => {
                let actions = match session {
                    Some(session) => self.clients[to].handle_opened(now, nonce, session),
                    None => self.clients[to].handle_open_rejected(nonce, &CallError::Overloaded),
                };
                self.carry_out(to, actions);
            }
            Message::Acknowledge { session, lowest } => self.primary().acknowledge(now, session, lowest),
            Message::End(session) => self.primary().end_session(session),
        }
    }

    /// Sends the replies that the primary has released.
    fn collect(&mut self) {
        let verdicts = std::mem::take(&mut self.primary().seen);
        verdicts.iter().for_each(|verdict| self.seen.note(verdict));
        for (request, reply) in self.primary().take_replies() {
            self.send(Message::Reply(request, reply));
        }
        let commit_position = self.primary().commit_position();
        let is_committed = |(_, _, session): &mut (usize, u128, SessionId)| session.0 <= commit_position;
        let opened: Vec<_> = self.uncommitted_opens.extract_if(.., is_committed).collect();
        for (to, nonce, session) in opened {
            self.send(Message::Opened { to, nonce, session: Some(session) });
        }
    }

    /// Every reply to a job that changed something must be the same, even if no client waits for it any longer.
    fn check_repetition(&mut self, request: &RequestAttempt, reply: &Reply) {
        if is_result(reply) && !matches!(request.job.work, Work::Swap { .. } | Work::Read) {
            let first = self.results.entry(request.job.id).or_insert_with(|| reply.clone());
            if first != reply {
                self.contradicted = Some(format!("{:?} was answered {first:?} and {reply:?}", request.job));
            }
        }
    }

    fn replied(&mut self, request: &RequestAttempt, reply: Reply) {
        let job = request.job.id;
        let client = request.from;
        self.check_repetition(request, &reply);
        if matches!(reply, Err(CallError::Stale { .. })) {
            self.epochs[client] = self.primary().epoch();
            if let RequestIdentity::Numbered(_) = request.identity {
                let end =
                    if request.duplicated { AttemptFailure::Unknown } else { AttemptFailure::NothingChanged };
                self.clients[client].handle_attempt_failed(RequestTicket(job), request.attempt, end);
            }
            return;
        }
        match request.identity {
            RequestIdentity::Keyed(_) => {
                let Some(keyed) = self.keyed.iter_mut().find(|keyed| keyed.job.id == job) else { return };
                // A client without capacity for its request tries again.
                keyed.done |= reply != Err(CallError::Overloaded);
                self.received.entry(job).or_default().push(reply);
            }
            RequestIdentity::Numbered(numbered) => {
                // The outcome is unknown because the session has expired. The client's state machine decides about its
                // other requests.
                let expired = matches!(reply, Err(CallError::Timeout { .. }))
                    && !self.primary().sessions().is_open(numbered.session);
                let actions = if expired {
                    self.clients[client].handle_expired(self.now, numbered.session)
                } else {
                    let ticket = RequestTicket(job);
                    let accepted = self.clients[client].handle_reply(self.now, ticket, request.attempt);
                    let Some(actions) = accepted else { return };
                    assert!(self.open_tickets[client].remove(&job), "a request is answered once");
                    self.received.entry(job).or_default().push(reply);
                    actions
                };
                self.carry_out(client, actions);
            }
        }
    }

    /// Stops the faults, and lets all waiting requests complete.
    fn end_faults(&mut self) {
        for _ in 0..60 {
            let now = self.now;
            for _ in 0..20 {
                self.deliver();
                self.primary().work(now);
                self.collect();
            }
            self.primary().advance_commit_index(usize::MAX);
            self.retry();
            self.tick();
            self.collect();
            self.now += Duration::from_millis(10);
        }
        for client in 0..self.clients.len() {
            let actions = self.clients[client].handle_end();
            self.carry_out(client, actions);
            assert!(self.open_tickets[client].is_empty(), "every request ends");
        }
        self.primary().advance_commit_index(usize::MAX);
        // The last step may have begun a handler. Its step is committed by now, so it returns.
        if self.primary().is_handling() {
            let now = self.now;
            self.primary().work(now);
            self.primary().advance_commit_index(usize::MAX);
        }
    }

    /// Checks that the replica equals the primary when both have applied the same entries.
    fn check_replicas(&mut self) -> Result<(), String> {
        let primary = self.primary();
        if primary.uncommitted_len() > 0 {
            return Ok(());
        }
        let ours = primary.sessions();
        let theirs = &primary.replica.sessions;
        if ours != theirs {
            return Err("two replicas that applied the same entries differ".into());
        }
        Ok(())
    }

    fn verdict(&mut self) -> Result<(), String> {
        let state = self.primary().state().clone();
        if state != self.primary().replica.state {
            return Err("the replica's state differs".into());
        }
        if let Some(reason) = self.contradicted.take() {
            return Err(reason);
        }
        if let Some(job) = state.torn {
            return Err(format!("the compare-and-set {job} was applied to what it had not compared with"));
        }
        let count = |job: u64, part: u8| state.applied.get(&(job, part)).copied().unwrap_or(0);
        for (id, job) in &self.jobs {
            let parts = (count(*id, 0), count(*id, 1));
            if parts.0 > 1 || parts.1 > 1 || parts.1 > parts.0 {
                return Err(format!("{job:?} was applied {parts:?} times"));
            }
            let received = self.received.get(id).map_or(&[][..], Vec::as_slice);
            for reply in received {
                check_reply(job, parts, reply)?;
            }
            let mut results = received.iter().filter(|reply| is_result(reply));
            let first = results.next();
            self.seen.answered += usize::from(first.is_some());
            if results.any(|other| Some(other) != first) {
                return Err(format!("{job:?} was answered in different ways: {received:?}"));
            }
        }
        Ok(())
    }
}

/// True if the reply is the result of a handler.
fn is_result(reply: &Reply) -> bool {
    matches!(reply, Ok(_) | Err(CallError::Rejected(_)))
}

/// Checks that the job took effect as the reply states.
fn check_reply(job: &Job, parts: (u32, u32), reply: &Reply) -> Result<(), String> {
    let wanted = match (reply, job.work) {
        (Ok(_), Work::Add) | (Err(CallError::Rejected(_)), Work::AddAndRefuse) => Some((1, 0)),
        (Ok(_), Work::AddSlowly) => Some((1, 1)),
        (Ok(reply), Work::Swap { .. }) => Some((u32::from(reply == "yes"), 0)),
        (Ok(_), Work::Read) => Some((0, 0)),
        (Ok(_), Work::AddAndRefuse) | (Err(CallError::Rejected(_)), _) => None,
        (Err(CallError::Timeout { maybe_applied: false }), _) => Some((0, 0)),
        // The error applies to one attempt. Another attempt of the same request may have succeeded.
        (Err(_), _) => return Ok(()),
    };
    match wanted {
        Some(wanted) if parts == wanted => Ok(()),
        _ => Err(format!("{job:?} was answered {reply:?}, and applied {parts:?} times")),
    }
}
