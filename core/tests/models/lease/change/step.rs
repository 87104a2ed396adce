//! The result of each action. The real state machines take all decisions about leases.

use std::time::Duration;

use tumen_core::cluster::consensus::lease::{Action as HolderAction, Config, Contacts, Grantor, Setting};
use tumen_core::{MonotonicTime, check};

use super::action::{Action, SERVER_CLOCKS};
use super::mutant::Mutant;
use super::world::{Ballot, Contents, Heartbeat, Role, VOTERS, Voter, World, boot};

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl World {
    /// Takes one step. `None`: it is impossible, and nothing changed.
    pub fn step(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Wait { millis, slow } => self.pass(Duration::from_millis(millis), slow),
            Action::AwaitExpiry => {
                let leader = self.leader()?;
                let left = leader.grantor.lease_end(&boot(self.newest().primary()))?.since(leader.now);
                require(!left.is_zero())?;
                self.pass(left, SERVER_CLOCKS);
            }
            Action::Stand(at) => self.stand(at)?,
            Action::Vote { candidate, voter } => self.vote(candidate, voter)?,
            Action::OmitReport(at) => {
                let candidate = &mut self.voters[at];
                require(matches!(candidate.role, Role::Chosen { silence: Some(_) }))?;
                candidate.role = Role::Chosen { silence: None };
            }
            Action::Win(at) => {
                let candidate = &mut self.voters[at];
                let Role::Chosen { silence } = candidate.role else { return None };
                self.mutant.count_vote(candidate, silence);
                candidate.role = Role::Leader;
                self.start_grantor(at);
            }
            Action::FirstEntry { leader, keeps } => {
                require(self.voters[leader].vote > self.settled && (!keeps || self.pending.is_some()))?;
                self.replicate(leader)?;
                self.settled = self.voters[leader].vote;
                self.log.extend(self.pending.take().filter(|_| keeps));
                self.become_ready(leader);
            }
            Action::StepDown(at) => {
                let voter = &mut self.voters[at];
                require(voter.role != Role::Leader && voter.grantor.term().is_some())?;
                voter.grantor.handle_not_leading(None);
            }
            Action::Ask(at) => {
                let leader = &mut self.voters[at];
                require(leader.role == Role::Leader)?;
                leader.heartbeat = Some(Heartbeat { ballot: leader.vote, stamp: leader.now });
                if self.mutant != Mutant::OmitsOwnConfirmation {
                    leader.contacts.handle_contact(leader.now);
                }
            }
            Action::Confirm { leader, voter } => {
                let Heartbeat { ballot, stamp } = self.voters[leader].heartbeat?;
                self.append(ballot, voter)?;
                self.voters[leader].grantor.handle_quorum_ack(ballot.term, stamp);
            }
            Action::ProposeFirstStep { origin, target } => {
                let next = self.draft()?;
                let setting = self.mutant.first_step(next.setting, origin, target);
                require(setting != next.setting)?;
                self.propose(Contents { setting, ..next })?;
                if self.mutant == Mutant::GrantsBeforeCommit && target > setting.length {
                    let early = Contents { setting: Setting { length: target, ..setting }, ..next };
                    self.voters[self.settled.candidate].grantor.handle_applied(&early.entry().snapshot);
                }
            }
            Action::ProposeSecondStep => {
                let setting = self.mutant.second_step(self.leader()?)?;
                self.propose(Contents { setting, ..self.draft()? })?;
            }
            Action::ProposeMove => {
                let next = self.draft()?;
                self.propose(Contents { epoch: next.epoch + 1, ..next })?;
            }
            Action::Commit => {
                require(self.pending.is_some() && self.leader().is_some())?;
                self.replicate(self.settled.candidate)?;
                self.log.extend(self.pending.take());
            }
            Action::Apply(at) => {
                require(self.voters[at].applied + 1 < self.log.len())?;
                self.apply(at, self.log.len() - 1);
            }
            Action::Restart(voter) => self.restart(voter),
            Action::RestartCoordinator => {
                self.draft()?;
                let at = self.settled.candidate;
                self.voters[at].grantor = Grantor::new(Config::default());
                self.apply(at, self.log.len() - 1);
                self.start_grantor(at);
                self.become_ready(at);
            }
            Action::Learn(at) => {
                let server = &mut self.servers[at];
                require(server.applied + 1 < self.log.len())?;
                server.applied = self.log.len() - 1;
                server.workers.apply(&self.log[server.applied].snapshot);
                server.holder.handle_snapshot_applied(server.now, &self.log[server.applied].snapshot);
            }
            Action::Request(at) => {
                let server = &mut self.servers[at];
                // This makes a request due at any time.
                server.holder.record_releases(server.now, []);
                for effect in server.holder.handle_wake(server.now) {
                    if let HolderAction::SendRequest { request, .. } = effect {
                        server.request = Some(request);
                    }
                }
            }
            Action::Grant { leader, server } => {
                let leader = &mut self.voters[leader];
                let server = &mut self.servers[server];
                leader.grantor.term()?;
                let newest = Some(&self.log[leader.applied].snapshot);
                server.reply =
                    Some(leader.grantor.handle_request(leader.now, server.request.as_ref()?, newest).reply);
                leader.misused.has_granted = true;
            }
            Action::Receive(at) => {
                let server = &mut self.servers[at];
                server.holder.handle_reply(server.now, server.reply.take()?);
            }
            Action::Renew { leader, server } => {
                self.voters[leader].grantor.term()?;
                self.step(Action::Learn(server));
                self.step(Action::Request(server));
                self.step(Action::Grant { leader, server });
                self.step(Action::Receive(server));
            }
        }

        if self.mutant == Mutant::None {
            self.check_invariants();
        }
        Some(())
    }

    fn check_invariants(&self) {
        for voter in &self.voters {
            check!(voter.grantor);
        }
        for server in &self.servers {
            check!(server.holder);
        }
    }

    fn pass(&mut self, on_fast: Duration, slow: u8) {
        for voter in &mut self.voters {
            if std::mem::take(&mut voter.misused.has_unrecorded_contact) {
                voter.contacts.handle_contact(voter.now);
            }
        }
        let fast_rate = 1_000_000 + u128::from(Config::default().drift_ppm);
        let on_slow =
            Duration::from_nanos((on_fast.as_nanos() * 1_000_000).div_ceil(fast_rate).try_into().unwrap());
        let of_voters = self.voters.iter_mut().map(|voter| &mut voter.now);
        for (at, now) in of_voters.chain(self.servers.iter_mut().map(|server| &mut server.now)).enumerate() {
            *now += if slow & (1 << at) == 0 { on_fast } else { on_slow };
        }
    }

    fn stand(&mut self, at: usize) -> Option<()> {
        let voter = &mut self.voters[at];
        require(voter.role != Role::Leader)?;
        voter.vote = Ballot { term: voter.vote.term.next(), candidate: at };
        voter.role = Role::Candidate;
        voter.misused.stood_at = voter.now;
        if self.mutant == Mutant::IgnoresOwnContact {
            voter.contacts = Contacts::new(MonotonicTime::ZERO);
        }
        voter.contacts.handle_candidacy(voter.vote.term);
        Some(())
    }

    fn vote(&mut self, candidate: usize, voter: usize) -> Option<()> {
        let [candidate, voter] = self.voters.get_disjoint_mut([candidate, voter]).ok()?;
        require(candidate.role == Role::Candidate && candidate.vote > voter.vote)?;
        voter.vote = candidate.vote;
        voter.role = Role::Follower;
        candidate.role = Role::Chosen { silence: Some(voter.contacts.silence(voter.now)) };
        Some(())
    }

    /// A leader's entry or heartbeat reaches another voter.
    fn append(&mut self, ballot: Ballot, voter: usize) -> Option<()> {
        let mutant = self.mutant;
        require(ballot.candidate != voter && ballot >= self.voters[voter].vote)?;
        let voter = &mut self.voters[voter];
        voter.vote = ballot;
        voter.role = Role::Follower;
        if mutant == Mutant::RecordsContactLate {
            voter.misused.has_unrecorded_contact = true;
        } else {
            voter.contacts.handle_contact(voter.now);
        }
        Some(())
    }

    /// An entry reaches one voter that follows this leader already, so that the third one learns as little as possible.
    fn replicate(&mut self, leader: usize) -> Option<()> {
        require(self.voters[leader].role == Role::Leader)?;
        let ballot = self.voters[leader].vote;
        let follower = (0..VOTERS).find(|at| *at != leader && self.voters[*at].vote == ballot)?;
        self.append(ballot, follower)
    }

    fn start_grantor(&mut self, at: usize) {
        let leader = &mut self.voters[at];
        leader.grantor.handle_elected(leader.now, leader.vote.term);
        if let Some(contact) = self.mutant.last_contact(leader) {
            leader.grantor.handle_last_contact(leader.vote.term, contact);
        }
        leader.misused.has_granted = false;
        leader.misused.bound =
            (self.mutant == Mutant::ReadsBoundAtElection).then(|| leader.grantor.setting().bound);
    }

    fn become_ready(&mut self, at: usize) {
        self.apply(at, self.log.len() - 1);
        let leader = &mut self.voters[at];
        leader
            .grantor
            .handle_first_entry_applied(leader.vote.term, (&self.log[leader.applied].snapshot).into());
        leader.misused.bound = (self.mutant == Mutant::KeepsWait).then(|| leader.grantor.setting().bound);
    }

    fn apply(&mut self, at: usize, index: usize) {
        let voter = &mut self.voters[at];
        let mut contents = self.log[index].contents;
        voter.applied = index;
        if let Some(bound) = self.mutant.bend_bound(voter, contents.setting) {
            contents.setting.bound = bound;
            voter.grantor.handle_applied(&contents.entry().snapshot);
        } else {
            voter.grantor.handle_applied(&self.log[index].snapshot);
        }
    }

    fn restart(&mut self, at: usize) {
        let Voter { now, vote, applied, .. } = self.voters[at];
        let mut voter = Voter { vote, ..Voter::new(now) };
        if self.mutant == Mutant::ForgetsContactAtRestart {
            voter.contacts = Contacts::new(MonotonicTime::ZERO);
        }
        self.voters[at] = voter;
        self.apply(at, applied);
    }

    fn propose(&mut self, next: Contents) -> Option<()> {
        let leader = &mut self.voters[self.settled.candidate];
        let next = next.entry();
        leader
            .grantor
            .approve_proposal(leader.now, &self.log[leader.applied].snapshot, &next.snapshot)
            .ok()?;
        self.pending = Some(next);
        Some(())
    }

    /// Returns the next snapshot without changes, if the leader can propose one that follows the newest.
    fn draft(&self) -> Option<Contents> {
        let leader = self.leader()?;
        require(self.pending.is_none() && leader.applied + 1 == self.log.len())?;
        let mut next = self.newest();
        next.version += 1;
        next.setting = leader.grantor.setting().under(&self.log[leader.applied].snapshot);
        Some(next)
    }

    fn leader(&self) -> Option<&Voter> {
        Some(&self.voters[self.settled.candidate])
            .filter(|it| it.role == Role::Leader && it.vote == self.settled)
    }
}
