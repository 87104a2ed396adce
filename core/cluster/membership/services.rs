//! The stored and sent form of the facts about a node: the entries of [`NodeInfo::services`].
//!
//! ```text
//!  a node announces     kv   child:mail   +tables   +caller   +entities=cart/user   +labels=gpu,ssd   +own-lease=…   +loopback=…   +node=…
//!  the leader records   +silent   +lease=…  on each member    +format=3   +kinds=2:kv   +losses=…   +cluster=…  on the first member
//! ```
//!
//! Released versions read these spellings, so they never change, and only this file knows them. Every version stores and
//! forwards entries that it doesn't know. Each write keeps the entries sorted. No name of a kind contains `+`.
//!
//! Don't add a spelling for a new fact. `+node=` and `+cluster=` are lists of tagged fields in hexadecimal, so give the fact
//! a field in [`NodeFacts`] or [`ClusterVersion`].

use std::time::Duration;

use smallvec::SmallVec;

use crate::cluster::consensus::lease::{Origin, Setting};
use crate::cluster::deploys::kinds::KindIdTable;
use crate::cluster::deploys::version::ClusterVersion;
use crate::cluster::membership::labels::Labels;
use crate::cluster::membership::loopback::Loopback;
use crate::cluster::membership::member::{Member, NodeInfo, Status};
use crate::cluster::membership::node_facts::NodeFacts;
use crate::cluster::membership::silent_members::Presence;
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::snapshot::Snapshot;
use crate::cluster::recovery::accepted_losses::{AcceptedLosses, Loss};
use crate::ids::{Epoch, GroupId, Kind, LogPosition, PartitionId};

/// First character of each entry that is not a kind of worker or child.
const FACT: char = '+';
const CHILD: &str = "child:";
const ENTITIES: &str = "+entities=";
const LABELS: &str = "+labels=";
const UNBALANCED: &str = "+unbalanced=";
const OWN_LEASE: &str = "+own-lease=";
const LOOPBACK: &str = "+loopback=";
const NODE: &str = "+node=";
const SILENT: &str = "+silent";
const LEASE: &str = "+lease=";
const FORMAT: &str = "+format=";
const KINDS: &str = "+kinds=";
const LOSSES: &str = "+losses=";
const CLUSTER: &str = "+cluster=";

/// The 47 abilities of 0.1.14. 0.2.0 and [`crate::migrations`] take a node without them for an older one. The list never
/// changes.
const FEATURES: &str = "named-fields recovery cluster-settings node-orders call-chains control-bypass state-frames \
    catch-up kind-names key-notes restore-pause movable-ids tables relays table-files repairs supervision trees \
    lease-setting singletons effect-control batches grace index-samples cast-runs shards kept-state copy-parts mover \
    optional-moves call-ids detached-attempts topic-traces shard-mappings streams tagged-fields request-times \
    refused-ends top presence pins waits projections cuts safe-restores jobs letter-identities";
/// The value of [`FORMAT`].
const NEWEST_FORMAT: &str = "3";

/// The entities are left out if the entries would exceed this many bytes, because gossip limits a node's description.
const SERVICES_LEN_MAX: usize = 3072;

/// What a node announces at its start.
#[derive(Clone, Debug, Default)]
pub struct Announcement {
    /// The kinds of workers in its program.
    pub workers: Vec<Kind>,
    /// The kinds of children for which it has a factory.
    pub children: Vec<Kind>,
    /// Those of them that no rebalance moves.
    pub unbalanced: Vec<Kind>,
    /// The kinds of entities in its program.
    pub entities: Vec<&'static str>,
    /// How it was started.
    pub marks: Vec<Mark>,
    /// The labels that an operator gave it.
    pub labels: Labels,
    /// The lease that a user started it with.
    pub own_lease: Option<Duration>,
    /// The interface on which it listens itself at its advertised address.
    pub loopback: Option<Loopback>,
    /// Its release and its choices.
    pub facts: Option<NodeFacts>,
}

impl Announcement {
    /// Returns the value of [`NodeInfo::services`].
    pub fn into_services(mut self) -> Vec<String> {
        let mut services: Vec<String> = self.workers.iter().map(Kind::to_string).collect();
        services.extend(self.children.iter().map(|kind| format!("{CHILD}{kind}")));
        services.extend(self.unbalanced.iter().map(|kind| format!("{UNBALANCED}{kind}")));
        services.extend(FEATURES.split_whitespace().map(|name| format!("{FACT}{name}")));
        services.extend(self.marks.into_iter().map(Mark::service));
        services.extend(self.own_lease.map(|length| format!("{OWN_LEASE}{}", length.as_nanos())));
        services.extend(self.loopback.map(Loopback::service));
        services.extend(self.facts.map(|facts| format!("{NODE}{}", to_hex(&facts.encode()))));
        if !self.labels.0.is_empty() {
            services.push(format!("{LABELS}{}", self.labels.0.join(",")));
        }

        self.entities.sort_unstable();
        let entities = format!("{ENTITIES}{}", self.entities.join("/"));
        if !self.entities.is_empty() && sent_len(services.iter().chain([&entities])) <= SERVICES_LEN_MAX {
            services.push(entities);
        }

        services.sort();
        services
    }
}

/// The kinds of workers in a node's program.
pub fn workers_of(node: &NodeInfo) -> impl Iterator<Item = &str> {
    node.hosted().map(String::as_str).filter(|entry| !entry.starts_with(CHILD))
}

/// The names of the kinds of children for which a node has a factory.
pub fn child_kinds_of(node: &NodeInfo) -> impl Iterator<Item = &str> {
    node.services.iter().filter_map(|entry| entry.strip_prefix(CHILD))
}

impl NodeInfo {
    /// Returns whether the node has the entry `+NAME`.
    pub(crate) fn announces(&self, name: &str) -> bool {
        has_fact(&self.services, name)
    }

    /// Returns whether the node has this mark.
    pub fn shows(&self, mark: Mark) -> bool {
        mark.is_among(&self.services)
    }

    /// The kinds of workers that the node hosts, and its kinds of children as `child:KIND`.
    pub fn hosted(&self) -> impl Iterator<Item = &String> {
        self.services.iter().filter(|entry| !entry.starts_with(FACT))
    }

    /// The node's kinds of children that no rebalance moves.
    pub fn unbalanced_kinds(&self) -> Vec<Kind> {
        self.services.iter().filter_map(|entry| Kind::new(entry.strip_prefix(UNBALANCED)?).ok()).collect()
    }

    /// The node's labels.
    pub fn labels(&self) -> Labels {
        Labels(self.value(LABELS).into_iter().flat_map(|list| list.split(',')).map(str::to_owned).collect())
    }

    /// The lease that a user started the node with, if it announces one.
    pub fn own_lease(&self) -> Option<Duration> {
        parse_nanos(self.value(OWN_LEASE)?)
    }

    /// The loopback interface on which the node itself listens at its advertised address, if it announces one.
    pub fn listens_on(&self) -> Option<Loopback> {
        u64::from_str_radix(self.value(LOOPBACK)?, 16).ok().map(Loopback)
    }

    /// The node's release and its choices. `None` for a node before 0.2.0.
    pub fn facts(&self) -> Option<NodeFacts> {
        NodeFacts::decode(&from_hex(self.value(NODE)?)?)
    }

    pub(crate) fn hosts_worker(&self, kind: &str) -> bool {
        self.services.iter().any(|entry| entry == kind)
    }

    /// The node's kinds of entities. `None`: it has none, or doesn't list them.
    pub(crate) fn listed_entities(&self) -> Option<impl Iterator<Item = &str>> {
        Some(self.value(ENTITIES)?.split('/'))
    }

    /// Number of bytes that the entries take in gossip.
    pub(crate) fn services_len(&self) -> usize {
        sent_len(self.services.iter())
    }

    fn value(&self, prefix: &str) -> Option<&str> {
        self.services.iter().find_map(|entry| entry.strip_prefix(prefix))
    }

    fn set_value(&mut self, prefix: &str, value: Option<&str>) {
        self.services.retain(|entry| !entry.starts_with(prefix));
        if let Some(value) = value {
            self.add_entry(format!("{prefix}{value}"));
        }
    }

    fn add_entry(&mut self, entry: String) {
        self.services.push(entry);
        self.services.sort();
    }
}

impl Member {
    /// The recorded presence. Only the leader may rely on `Silent` alone, because it keeps the marks current. Other nodes
    /// use [`Snapshot::is_silent`].
    pub(crate) fn presence(&self) -> Presence {
        match self.status {
            Status::Up if self.info.services.iter().any(|entry| entry == SILENT) => Presence::Silent,
            Status::Up | Status::Leaving => Presence::Present,
            Status::Away | Status::Lost => Presence::Gone,
        }
    }

    /// Sets or removes the mark of silence. A member that is gone also needs another status.
    pub(crate) fn set_presence(&mut self, presence: Presence) {
        self.info.services.retain(|entry| entry != SILENT);
        if presence == Presence::Silent {
            self.info.add_entry(SILENT.to_owned());
        }
    }
}

impl Mark {
    /// The entry that announces the mark.
    pub fn service(self) -> String {
        format!("{FACT}{}", self.name())
    }

    /// Gives a node this mark.
    pub fn add_to(self, node: &mut NodeInfo) {
        node.add_entry(self.service());
    }

    /// Returns whether these entries have the mark. The HTTP interface shows some of a node's entries.
    pub fn is_among(self, services: &[String]) -> bool {
        has_fact(services, self.name())
    }

    const fn name(self) -> &'static str {
        match self {
            Self::InMemory => "in-memory",
            Self::Bootstraps => "founds",
            Self::Replicates => "replicates",
            Self::StrongKind => "strong-kind",
            Self::Arbiter => "arbiter",
            Self::KeepsCopy => "keeps-copy",
            Self::LimitsStarts => "limits-starts",
            Self::StartsCanFail => "starts-can-fail",
            Self::Projects => "projects",
            Self::Caller => "caller",
            Self::LeaseRecorded => "lease-recorded",
            Self::LeaseUnrecorded => "lease-unrecorded",
        }
    }
}

impl Loopback {
    /// The entry by which a node announces that it listens itself, on this interface, at its advertised address.
    pub fn service(self) -> String {
        format!("{LOOPBACK}{:016x}", self.0)
    }
}

impl Setting {
    /// Reads the record of a snapshot. Later versions may append fields.
    pub fn recorded_in(snapshot: &Snapshot) -> Option<Self> {
        let mut fields = find_record(snapshot, LEASE)?.split(':');
        let name = fields.next()?;
        let origins = [Origin::Automatic, Origin::Set, Origin::Inherited];
        let origin = origins.into_iter().find(|origin| origin.name() == name)?;
        let mut next = || fields.next().and_then(parse_nanos);
        Some(Self { origin, length: next()?, bound: next()?, target: next()?, started_with: next() })
    }

    /// Records the setting on every member.
    pub fn record_in(self, members: &mut [Member]) {
        let [length, bound, target] = [self.length, self.bound, self.target].map(|it| it.as_nanos());
        let started_with = self.started_with.map(|it| it.as_nanos().to_string()).unwrap_or_default();
        let record = format!("{}:{length}:{bound}:{target}:{started_with}", self.origin.name());
        for member in members {
            member.info.set_value(LEASE, Some(&record));
        }
    }
}

impl Origin {
    /// The name in snapshots and logs.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Automatic => "automatic",
            Self::Set => "set",
            Self::Inherited => "inherited",
        }
    }
}

impl Snapshot {
    /// Returns whether the snapshot records that its members write format 3.
    pub(crate) fn records_newest_format(&self) -> bool {
        self.members.first().and_then(|first| first.info.value(FORMAT)) == Some(NEWEST_FORMAT)
    }

    /// The cluster's version.
    pub fn cluster_version(&self) -> ClusterVersion {
        let record = self.members.first().and_then(|first| from_hex(first.info.value(CLUSTER)?));
        record.and_then(|list| ClusterVersion::decode(&list)).unwrap_or(ClusterVersion::UNRAISED)
    }
}

impl ClusterVersion {
    /// Records the version on the first member, and removes any other record.
    pub fn record_in(self, members: &mut [Member]) {
        let record = to_hex(&self.encode());
        record_on_first(members.iter_mut().map(|member| &mut member.info), CLUSTER, Some(&record));
    }
}

impl KindIdTable {
    /// The numbering that a snapshot records. `None`: see [`crate::migrations`].
    pub fn recorded_in(snapshot: &Snapshot) -> Option<Self> {
        Self::decode(find_record(snapshot, KINDS)?)
    }

    /// Records the numbering on the first member, and removes any other record.
    pub fn record_in<'a>(&self, members: impl IntoIterator<Item = &'a mut NodeInfo>) {
        record_on_first(members, KINDS, Some(&self.encode()));
    }

    /// Writes each name after its length, as in `5:bonus7:credits`. All these characters are valid in a kind, so that
    /// greetings can carry the text too.
    pub(crate) fn encode(&self) -> String {
        self.workers().iter().map(|kind| format!("{}:{kind}", kind.as_str().len())).collect()
    }

    pub(crate) fn decode(mut text: &str) -> Option<Self> {
        let mut kinds = Vec::new();
        while !text.is_empty() {
            let (len, rest) = text.split_once(':')?;
            let (name, rest) = rest.split_at_checked(len.parse().ok()?)?;
            kinds.push(Kind::new(name).ok()?);
            text = rest;
        }
        Some(Self::new(kinds))
    }
}

impl AcceptedLosses {
    /// Reads the losses that a snapshot records.
    pub fn recorded_in(snapshot: &Snapshot) -> Self {
        let record = find_record(snapshot, LOSSES).unwrap_or_default();
        Self(record.split(',').filter_map(Loss::decode).collect())
    }

    /// Records the losses on the first member, and removes any other record.
    pub fn record_in(&self, members: &mut [Member]) {
        let losses: Vec<String> = self.0.iter().map(Loss::encode).collect();
        let record = (!losses.is_empty()).then(|| losses.join(","));
        record_on_first(members.iter_mut().map(|member| &mut member.info), LOSSES, record.as_deref());
    }
}

impl Loss {
    fn encode(&self) -> String {
        let Self { partition: PartitionId { group, index }, kept, epoch } = *self;
        format!("{}:{index}:{}:{}:{}", group as u8, kept.epoch.0, kept.sequence, epoch.0)
    }

    fn decode(text: &str) -> Option<Self> {
        let mut numbers = text.split(':');
        let mut next = || numbers.next()?.parse::<u64>().ok();
        let group = if next()? == GroupId::Users as u64 { GroupId::Users } else { GroupId::Names };
        let partition = PartitionId { group, index: next()?.try_into().ok()? };
        let kept = LogPosition::new(Epoch(next()?), next()?);
        Some(Self { partition, kept, epoch: Epoch(next()?) })
    }
}

/// Records format 3 on the first member. A snapshot without the record counts as one in format 2.
pub fn record_newest_format(members: &mut [Member]) {
    record_on_first(members.iter_mut().map(|member| &mut member.info), FORMAT, Some(NEWEST_FORMAT));
}

fn has_fact(services: &[String], name: &str) -> bool {
    services.iter().any(|entry| entry.strip_prefix(FACT) == Some(name))
}

/// Searches all members, because a stored snapshot may have a new member before the one with the record.
fn find_record<'a>(snapshot: &'a Snapshot, prefix: &str) -> Option<&'a str> {
    snapshot.members.iter().find_map(|member| member.info.value(prefix))
}

fn record_on_first<'a>(
    members: impl IntoIterator<Item = &'a mut NodeInfo>,
    prefix: &str,
    mut record: Option<&str>,
) {
    for member in members {
        member.set_value(prefix, record.take());
    }
}

/// Gossip sends each entry after two bytes with its length.
fn sent_len<'a>(entries: impl Iterator<Item = &'a String>) -> usize {
    entries.map(|entry| entry.len() + 2).sum()
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn from_hex(text: &str) -> Option<SmallVec<u8, 64>> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok()).collect()
}

fn parse_nanos(text: &str) -> Option<Duration> {
    text.parse().ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests;
