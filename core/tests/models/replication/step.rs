//! Actions that the adversary can take in a state, and their results. The real state machines take all decisions.

use tumen_core::partitions::replication::wire::{Reply, Request, StateSnapshotHeader};
use tumen_core::partitions::replication::{
    AckPolicy, Action as PrimaryAction, DeferredReply, DiskWrite, Phase, Primary, ReplicaLog,
    ReplicatedEntry, SavedReplica,
};

use super::keeping::check_kept;
use super::mutant::Mutant;
use super::world::{
    Action, BEST_CONTINUES, Contents, FLOOR_HOLDS, Message, Node, Register, Role, State, Value, World, fence,
    index_of, name, partition, replica_id,
};

impl World {
    pub fn offer(&self, state: &State, actions: &mut Vec<Action>) {
        let left = state.left;
        for (at, node) in (0..).zip(&state.nodes) {
            // Other nodes have no use for the register.
            let concerned = node.role.is_primary() || state.register.primary.0 == at;
            if concerned && node.known < state.register.version {
                actions.push(Action::Learn(at));
            }
            if node.lease && left.lapses > 0 {
                actions.push(Action::Lapse(at));
            }
            let current = node.known_epoch == state.register.record.epoch;
            if !node.lease && (current || self.mutant == Mutant::LeaseReturnsFirst) && node.known > 0 {
                actions.push(Action::Grant(at));
            }
            if !node.writes.is_empty() {
                actions.push(Action::Written(at));
            }
            if left.crashes > 0 && self.crashing_nodes.contains(&at) {
                actions.push(Action::Crash(at));
                if self.acks == AckPolicy::BeforeDisk {
                    actions.push(Action::Kill(at));
                }
            }
            if left.promotions > 0 && self.candidates.contains(&at) && self.may_promote(state) {
                actions.push(Action::Promote(at));
            }
            if left.gone > 0 && !node.lease && !state.register.gone.contains(&at) {
                actions.push(Action::Gone(at));
            }
            if left.leaves > 0 && !state.register.leaving.contains(&at) {
                actions.push(Action::Leave(at));
            }
            if left.wakes > 0 && node.role.is_primary() {
                actions.push(Action::Wake(at));
                actions.extend((0..self.nodes).map(|to| Action::SnapshotFails(at, to)));
            }
            if left.snapshots > 0
                && node.replica_log().commit_position() > node.replica_log().snapshot_position()
            {
                actions.push(Action::SaveSnapshot(at));
            }
            let Some(primary) = node.primary() else { continue };
            if left.appends > 0 && primary.phase() == Phase::Serving {
                actions.push(Action::Append(at));
            }
            if left.releases > 0 && primary.phase() < Phase::Releasing {
                actions.push(Action::Release(at));
            }
        }
        if left.wanted_sets > 0 && (state.register.wanted_set as usize) + 1 < self.wanted_sets.len() {
            actions.push(Action::ChangeWanted);
        }
        if self.mutant == Mutant::SwapsBeforeAdoption && left.wanted_sets > 0 {
            let pairs = (0..self.nodes).flat_map(|old| (0..self.nodes).map(move |new| (old, new)));
            actions.extend(pairs.map(|(old, new)| Action::Swap(old, new)));
        }
        if self.mutant == Mutant::RetiresWhoeverLeaves && left.leaves > 0 {
            actions.extend((0..self.nodes).map(Action::Retire));
        }
        if left.losses > 0 && self.is_reported_lost(state) {
            actions.extend(self.candidates.iter().map(|successor| Action::AcceptLoss(*successor)));
        }
        for message in &state.net {
            if matches!(message, Message::RequestInSyncUpdate { .. }) && left.changes == 0 {
                continue;
            }
            actions.push(Action::Deliver(message.clone()));
            if left.late > 0 && matches!(message, Message::Request { .. } | Message::Snapshot { .. }) {
                actions.push(Action::DeliverLate(message.clone()));
            }
        }
    }

    /// True if the voters may pick another primary, because the current one certainly no longer replies.
    pub fn may_promote(&self, state: &State) -> bool {
        let (at, run) = state.register.primary;
        let previous = &state.nodes[at as usize];
        previous.run != run
            || !previous.lease
            || previous.released == Some(state.register.record.epoch)
            || self.mutant == Mutant::PromotesOverALease
            || !self.leases
    }

    /// Takes one step. `None`: it changes nothing.
    pub fn step(&self, state: &mut State, action: &Action) -> Option<()> {
        self.set_aside_before(state, action);
        let held = self.held(state, action);
        match action {
            Action::Deliver(message) => self.deliver(state, message, false)?,
            Action::DeliverLate(message) => {
                let before = state.net.len();
                self.deliver(state, message, true)?;
                (state.net.len() > before).then_some(())?;
                state.left.late -= 1;
            }
            Action::Learn(at) => self.learn(state, *at),
            Action::Lapse(at) => {
                state.left.lapses -= 1;
                state.nodes[*at as usize].lease = false;
            }
            Action::Grant(at) => state.nodes[*at as usize].lease = true,
            Action::Append(at) => {
                let now = state.now;
                let value = Value(state.next_value);
                let Role::Primary(primary) = &mut state.nodes[*at as usize].role else { return None };
                let fence = *primary.fence();
                primary.append(&fence, value).ok()?;
                let actions = primary.handle_appended(now);
                state.next_value += 1;
                state.left.appends -= 1;
                self.run(state, *at, actions);
            }
            Action::Written(at) => self.written(state, *at)?,
            Action::Crash(at) => {
                state.left.crashes -= 1;
                let node = &mut state.nodes[*at as usize];
                let run = node.run + 1;
                let mut new = self.blank(*at, run);
                let store_id = self.mutant.store_id(node, run);
                new.role = Role::Replica(Box::new(match node.disk.clone() {
                    Some((saved, contents)) => {
                        new.disk = Some((saved.clone(), contents.clone()));
                        new.snapshot = contents;
                        ReplicaLog::restore(saved, self.acks, false, store_id)
                    }
                    None => ReplicaLog::new(partition(), replica_id(*at, store_id.0), self.acks),
                }));
                *node = new;
                // A new boot has not announced its departure.
                state.register.version += u16::from(state.register.leaving.remove(at));
            }
            Action::Kill(at) => {
                state.left.crashes -= 1;
                let node = &mut state.nodes[*at as usize];
                self.start_write(node);
                while let Some((write, contents)) = node.writes.pop_front() {
                    save(node, write, contents);
                }
                let run = node.run + 1;
                let mut new = self.blank(*at, run);
                if let Some((saved, contents)) = node.disk.clone() {
                    new.disk = Some((saved.clone(), contents.clone()));
                    new.snapshot = contents;
                    let replica =
                        ReplicaLog::restore(saved, self.acks, true, replica_id(*at, u64::from(run)).life);
                    new.role = Role::Replica(Box::new(replica));
                }
                *node = new;
                state.register.version += u16::from(state.register.leaving.remove(at));
            }
            Action::Promote(to) => {
                state.left.promotions -= 1;
                state.register.record = state.register.record.with_next_epoch();
                state.register.primary = (*to, state.nodes[*to as usize].run);
                state.register.version += 1;
            }
            Action::Release(at) => {
                state.left.releases -= 1;
                let now = state.now;
                let Role::Primary(primary) = &mut state.nodes[*at as usize].role else { return None };
                let actions = primary.handle_release_requested(now);
                self.run(state, *at, actions);
            }
            Action::PermanentFailure(at) => {
                let Role::Primary(primary) = &mut state.nodes[*at as usize].role else { return None };
                let actions = primary.release_now();
                self.run(state, *at, actions);
            }
            Action::ChangeWanted => {
                state.left.wanted_sets -= 1;
                state.register.wanted_set += 1;
                state.register.version += 1;
            }
            Action::Gone(at) => {
                state.left.gone -= 1;
                state.register.gone.insert(*at);
                state.register.version += 1;
            }
            Action::Leave(at) => {
                state.left.leaves -= 1;
                state.register.leaving.insert(*at);
                state.register.version += 1;
            }
            Action::Retire(at) => {
                state.left.leaves -= 1;
                let record = &state.register.record;
                let replica = record.members.iter().find(|replica| index_of(&replica.node) == *at)?.clone();
                let change = tumen_core::partitions::replication::Change::Retire(replica);
                state.register.record = record.changed(&change).ok()?;
                state.register.version += 1;
            }
            Action::SaveSnapshot(at) => {
                state.left.snapshots -= 1;
                self.save_snapshot(state, *at);
            }
            Action::Wake(at) => {
                state.left.wakes -= 1;
                state.now += self.config().retry_every;
                let now = state.now;
                let Role::Primary(primary) = &mut state.nodes[*at as usize].role else { return None };
                let was_quiet = primary.is_quiet();
                let actions = primary.handle_timer(now);
                if was_quiet {
                    check_only_heartbeats(primary, &actions);
                }
                self.run(state, *at, actions);
            }
            Action::SnapshotFails(at, to) => {
                let now = state.now;
                let Role::Primary(primary) = &mut state.nodes[*at as usize].role else { return None };
                let actions = primary.handle_state_snapshot_failed(now, &name(*to));
                (!actions.is_empty()).then_some(())?;
                self.run(state, *at, actions);
            }
            Action::AcceptLoss(successor) => {
                state.left.losses -= 1;
                self.accept_loss(state, *successor)?;
            }
            Action::Swap(old, new) => {
                state.left.wanted_sets -= 1;
                state.register.record = self.mutant.swap(&state.register, &state.nodes, (*old, *new))?;
                state.register.version += 1;
            }
        }
        for at in (0..self.nodes).filter(|at| !self.slow_disks.contains(at)) {
            while !state.nodes[at as usize].writes.is_empty() {
                self.written(state, at);
            }
        }
        self.check_properties(state);
        check_kept(state, &held);
        Some(())
    }

    fn deliver(&self, state: &mut State, message: &Message, late: bool) -> Option<()> {
        let now = state.now;
        match message.clone() {
            Message::Request { to, from, request } => {
                let node = &mut state.nodes[to as usize];
                let request = self.mutant.bend_request(node, request);
                let (response, actions) = match &mut node.role {
                    Role::Replica(replica) => {
                        (replica.handle_request(now, &self.config(), request), Vec::new())
                    }
                    Role::Primary(primary) => primary.handle_request(now, request),
                };
                self.run(state, to, actions);
                self.answer(state, to, from, response, late);
            }
            Message::Reply { to, reply } => self.receive_reply(state, to, reply)?,
            Message::Snapshot { to, from, header, contents } => {
                let node = &mut state.nodes[to as usize];
                let (installed, actions, response) = match &mut node.role {
                    Role::Replica(replica) => {
                        let (installed, response) = replica.handle_state_snapshot(header);
                        (installed, Vec::new(), Some(response))
                    }
                    Role::Primary(primary) => {
                        let (installed, actions) = primary.handle_state_snapshot(now, header);
                        (installed, actions, None)
                    }
                };
                if installed {
                    node.snapshot = contents;
                }
                self.run(state, to, actions);
                if let Some(response) = response {
                    self.answer(state, to, from, response, late);
                }
            }
            Message::RequestInSyncUpdate { epoch, revision, change } => {
                let record = &state.register.record;
                ((record.epoch, record.revision) == (epoch, revision)).then_some(())?;
                let next = record.changed(&change).ok()?;
                if next.write_quorum() < record.write_quorum() && next.write_quorum() < self.floor as usize {
                    state.broken.get_or_insert(FLOOR_HOLDS);
                }
                state.register.record = next;
                state.register.version += 1;
                state.left.changes -= 1;
            }
        }
        Some(())
    }

    fn receive_reply(&self, state: &mut State, at: u8, reply: Reply<Value>) -> Option<()> {
        let now = state.now;
        let Role::Primary(primary) = &mut state.nodes[at as usize].role else { return None };
        let reply = self.mutant.bend_reply(primary, reply);
        let actions = primary.handle_reply(now, reply);
        self.run(state, at, actions);
        Some(())
    }

    /// True if the present primary reports the partition as lost or stalled.
    fn is_reported_lost(&self, state: &State) -> bool {
        let Register { record, primary: (at, _), gone, .. } = &state.register;
        let primary = state.nodes[*at as usize].primary();
        primary
            .filter(|primary| primary.fence().epoch == record.epoch)
            .is_some_and(|primary| primary.check_loss(|node| !gone.contains(&index_of(node))).is_ok())
    }

    /// The primary releases its epoch and reports the remaining data. The voters commit a replica set that contains
    /// nothing else.
    fn accept_loss(&self, state: &mut State, successor: u8) -> Option<()> {
        let Register { primary: (at, _), gone, .. } = state.register.clone();
        let Role::Primary(primary) = &mut state.nodes[at as usize].role else { return None };
        let is_stalled = primary.phase() > Phase::Sealing;
        let accepted = primary.handle_loss_accepted(|node| !gone.contains(&index_of(node)));
        let (mut standing, actions) = accepted.ok()?;
        if self.mutant == Mutant::IgnoresUncounted {
            standing.survivors.retain(|(replica, _)| state.register.record.contains(replica));
        }
        self.run(state, at, actions);
        let survivors = standing.best_survivors();
        // The remaining acknowledged entries are those in the best of the remaining logs.
        let best = survivors.first().map(|replica| state.nodes[index_of(&replica.node) as usize].clone());
        let end = best.as_ref().map_or(0, |node| node.replica_log().last().sequence);
        let left = |sequence: &u64, entry: &ReplicatedEntry<Value>| {
            *sequence <= end && best.as_ref().and_then(|node| node.entry(*sequence)) == Some(entry)
        };
        // A survivor may have lost its store since it answered. The partition is then lost again.
        let exists = best.as_ref().is_none_or(|node| survivors.contains(node.replica_log().id()));
        let wastes = |node: &Node| {
            state
                .promised
                .iter()
                .any(|(sequence, entry)| !left(sequence, entry) && node.entry(*sequence) == Some(entry))
        };
        if exists
            && !state.renewed
            && (0..).zip(&state.nodes).any(|(at, node)| !gone.contains(&at) && wastes(node))
        {
            state.broken.get_or_insert(BEST_CONTINUES);
        }
        // Without disks nothing is quarantined, so an operator can continue from a replica that an earlier loss
        // abandoned.
        if self.acks == AckPolicy::WithoutDisk && !is_stalled {
            state.given_up.retain(|(sequence, entry)| !left(sequence, entry));
        }
        // A stalled partition must keep all of them.
        state
            .given_up
            .extend(state.promised.extract_if(.., |sequence, entry| !is_stalled && !left(sequence, entry)));
        state.accepted += 1;
        state.register.record = state.register.record.with_loss_accepted(survivors).unwrap();
        state.register.losses.add(partition(), standing.newest_entry(), state.register.record.epoch);
        state.register.primary = (successor, state.nodes[successor as usize].run);
        state.register.version += 1;
        Some(())
    }

    /// Acts like a partition manager that receives a snapshot.
    fn learn(&self, state: &mut State, at: u8) {
        let now = state.now;
        let register = state.register.clone();
        let gone = || register.gone.iter().map(|at| name(*at)).collect::<Vec<_>>();
        let leaving = || register.leaving.iter().map(|at| name(*at)).collect::<Vec<_>>();
        let wanted = self.wanted(&register);
        let epoch = register.record.epoch;
        let replication = Some(wanted.len() as u32);
        let record =
            self.mutant.bend_record(&register, &state.nodes, &self.wanted_sets[register.wanted_set as usize]);
        let node = &mut state.nodes[at as usize];
        (node.known, node.known_epoch, node.lease) = (register.version, epoch, true);
        if let Role::Primary(primary) = &mut node.role {
            let mut actions = primary.handle_record(now, register.record.clone());
            actions.extend(primary.handle_assignment(now, wanted.clone(), gone()));
            actions.extend(primary.handle_leaving(now, leaving()));
            actions.extend(primary.handle_replication(now, replication));
            self.run(state, at, actions);
        }
        let node = &mut state.nodes[at as usize];
        let any_run = self.mutant == Mutant::ServesUnderItsOldEpoch;
        let named = register.primary == (at, node.run) || (any_run && register.primary.0 == at);
        if named && node.named < epoch {
            node.named = epoch;
            let Role::Replica(replica) = node.role.clone() else { return };
            let (mut primary, mut actions) =
                Primary::new(now, self.config(), fence(epoch), *replica, record, wanted, gone());
            actions.extend(primary.handle_leaving(now, leaving()));
            actions.extend(primary.handle_replication(now, replication));
            if self.budget.losses > 0 {
                actions.extend(primary.handle_holders(now, (0..self.nodes).map(name).collect()));
            }
            node.role = Role::Primary(Box::new(primary));
            self.run(state, at, actions);
        }
    }

    /// Carries out a primary's effects, and sends its messages.
    fn run(&self, state: &mut State, at: u8, actions: Vec<PrimaryAction<Value>>) {
        for action in actions {
            match action {
                PrimaryAction::Send { to, request } => {
                    let to = index_of(&to);
                    state.net.insert(Message::Request { to, from: at, request });
                }
                PrimaryAction::SendStateSnapshot { to, header } => {
                    self.send_snapshot(state, at, index_of(&to), header);
                }
                PrimaryAction::SaveStateSnapshot => self.save_snapshot(state, at),
                PrimaryAction::RequestInSyncUpdate { epoch, revision, change } => {
                    if self.mutant == Mutant::TakesTheChangeForGranted {
                        let now = state.now;
                        let Role::Primary(primary) = &mut state.nodes[at as usize].role else { continue };
                        let next = primary.record().changed(&change).unwrap();
                        let actions = primary.handle_record(now, next);
                        self.run(state, at, actions);
                    }
                    if state.left.changes > 0 {
                        state.net.insert(Message::RequestInSyncUpdate { epoch, revision, change });
                    }
                }
                PrimaryAction::Released { .. } => {
                    let node = &mut state.nodes[at as usize];
                    node.released = Some(node.named);
                    self.demote(node);
                }
                PrimaryAction::Deposed => self.demote(&mut state.nodes[at as usize]),
                // Entries that were on no disk may be lost. The primary reports this, and they are no longer
                // guaranteed.
                PrimaryAction::Renewing { .. } => state.renewed = true,
                // The replica starts again. In this model a new process without the disk takes its place.
                PrimaryAction::DiscardReplica => {
                    let run = state.nodes[at as usize].run + 1;
                    state.nodes[at as usize] = self.blank(at, run);
                    return;
                }
                PrimaryAction::Opened { .. } => {}
            }
        }
        self.flush(state, at);
    }

    fn demote(&self, node: &mut Node) {
        if let Role::Primary(primary) = &node.role {
            node.role = Role::Replica(Box::new(Primary::clone(primary).into_own_replica()));
        }
    }

    /// Sends all ready messages, and starts the disk writes.
    fn flush(&self, state: &mut State, at: u8) {
        let now = state.now;
        let node = &mut state.nodes[at as usize];
        let mut requests: Vec<(u8, Request<Value>)> = Vec::new();
        if let Role::Primary(primary) = &mut node.role {
            for to in (0..self.nodes).filter(|to| *to != at) {
                while let Some(request) = primary.take_batch(now, &name(to), 2, 64) {
                    requests.push((to, request));
                }
                if self.sends_commit_updates {
                    requests.extend(primary.take_commit_update(now, &name(to)).map(|request| (to, request)));
                }
            }
        }
        self.start_write(node);
        let requests = requests.into_iter();
        state.net.extend(requests.map(|(to, request)| Message::Request { to, from: at, request }));
    }

    fn start_write(&self, node: &mut Node) {
        let write = match &mut node.role {
            Role::Replica(replica) => replica.take_write(),
            Role::Primary(primary) => primary.take_write(),
        };
        node.writes.extend(write.map(|write| (write, node.snapshot.clone())));
    }

    fn answer(&self, state: &mut State, at: u8, to: u8, response: DeferredReply<Value>, late: bool) {
        let node = &mut state.nodes[at as usize];
        self.start_write(node);
        if response.after.is_some() && self.mutant != Mutant::AnswersBeforeTheDisk {
            // A duplicate of the same answer adds nothing.
            if !node.waiting.iter().any(|waiting| *waiting == (to, response.clone())) {
                node.waiting.push((to, response));
            }
        } else {
            self.reply(state, at, to, response.reply, late);
        }
    }

    fn reply(&self, state: &mut State, at: u8, to: u8, reply: Reply<Value>, late: bool) {
        match reply {
            Reply::StateSnapshot { header, .. } => self.send_snapshot(state, at, to, header),
            reply if late => {
                state.net.insert(Message::Reply { to, reply });
            }
            reply => {
                self.receive_reply(state, to, reply);
            }
        }
    }

    fn send_snapshot(&self, state: &mut State, at: u8, to: u8, header: StateSnapshotHeader) {
        let node = &state.nodes[at as usize];
        let header = StateSnapshotHeader { position: node.replica_log().snapshot_position(), ..header };
        let contents = node.snapshot.clone();
        assert_eq!(contents.len() as u64, header.position.sequence, "a snapshot is whole");
        state.net.insert(Message::Snapshot { to, from: at, header, contents });
    }

    fn save_snapshot(&self, state: &mut State, at: u8) {
        let now = state.now;
        let node = &mut state.nodes[at as usize];
        let position = node.replica_log().commit_position();
        let contents: Contents = (1..=position.sequence)
            .map(|sequence| (sequence, node.entry(sequence).expect("what holds is here").clone()))
            .collect();
        let taken = match &mut node.role {
            Role::Replica(replica) => replica.handle_state_snapshot_saved(position, 0).then(Vec::new),
            Role::Primary(primary) => primary.handle_state_snapshot_saved(now, position).ok(),
        };
        if let Some(actions) = taken {
            node.snapshot = contents;
            self.run(state, at, actions);
        }
    }

    /// Completes the oldest disk write.
    fn written(&self, state: &mut State, at: u8) -> Option<()> {
        let now = state.now;
        let node = &mut state.nodes[at as usize];
        let (write, contents) = node.writes.pop_front()?;
        let ticket = write.number;
        save(node, write, contents);
        let actions = match &mut node.role {
            Role::Replica(replica) => {
                replica.handle_written(ticket);
                Vec::new()
            }
            Role::Primary(primary) => primary.handle_written(now, ticket),
        };
        let (leave, wait) = node
            .waiting
            .drain(..)
            .partition(|(_, response)| response.after.is_none_or(|after| after <= ticket));
        node.waiting = wait;
        self.run(state, at, actions);
        let leave: Vec<(u8, DeferredReply<Value>)> = leave;
        for (to, response) in leave {
            self.reply(state, at, to, response.reply, false);
        }
        Some(())
    }
}

/// Adds a complete write to a node's disk.
fn save(node: &mut Node, write: DiskWrite<Value>, contents: Contents) {
    let (mut entries, start) = match node.disk.take() {
        Some((saved, _)) => (saved.entries, saved.start.sequence),
        None => (Vec::new(), 0),
    };
    // By sequence number: the old log up to where it was truncated, followed by the new entries.
    let cut = usize::try_from(write.truncate_after.saturating_sub(start)).unwrap();
    entries.truncate(cut);
    let trimmed = usize::try_from(write.start.sequence.saturating_sub(start)).unwrap();
    let mut entries: Vec<_> = entries.into_iter().skip(trimmed).collect();
    assert_eq!(
        write.truncate_after,
        write.start.sequence + entries.len() as u64,
        "a write follows what is on disk"
    );
    entries.extend(write.entries);
    let saved = SavedReplica {
        id: write.id,
        former_store_ids: write.former_store_ids,
        sealed_fence: write.sealed_fence,
        commit_index: write.commit_index,
        snapshot_position: write.snapshot_position,
        start: write.start,
        entries,
    };
    node.disk = Some((saved, contents));
}

/// A node runs the timer of a quiet primary only when heartbeats are due, so the timer must have no other work.
fn check_only_heartbeats(primary: &Primary<Value>, actions: &[PrimaryAction<Value>]) {
    for action in actions {
        let is_heartbeat = matches!(
            action,
            PrimaryAction::Send { request: Request::Append { entries, .. }, .. } if entries.is_empty()
        );
        assert!(is_heartbeat, "a quiet primary has work: {action:?}");
    }
    assert!(primary.is_quiet() && primary.ready_peers().next().is_none(), "{primary:?}");
}
