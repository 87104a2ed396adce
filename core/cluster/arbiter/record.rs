//! The arbiter's record, and its text: one line of `key=value`. Later versions may add keys.

use std::fmt;
use std::time::Duration;

use super::copy_status::CopyStatus;
use super::descent::{Descent, LINEAGES_MAX};
use crate::cluster::recovery::lost_majority::Lineage;
use crate::ids::{ClusterId, ClusterName, Generation, Term};
use crate::time::UnixMillis;

/// Maximum number of addresses in a record. Any address that responds leads to all members.
pub const ADDRESSES_MAX: usize = 24;

/// Each takeover adds two digests.
const INHERITED_MAX: usize = 2 * LINEAGES_MAX;

/// The content of the record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Record {
    /// Name of the cluster.
    pub name: ClusterName,
    /// The generation that may serve.
    pub holder: Lineage,
    /// The lineages whose data the holder continues. An older version drops them when it writes the record.
    pub ancestors: Descent,
    /// Digests of the data that the last takeovers have adopted, the latest first. A returning node whose digests are all
    /// here knows nothing that its successors lack. An older version drops them too.
    pub inherited: Vec<u32>,
    /// The most recoveries that any holder has had.
    pub recoveries: u64,
    /// Rises with each write, and is no earlier than the writer's clock and snapshot. It is the lower bound for fencing
    /// tokens.
    pub time: UnixMillis,
    /// No permit lasts longer than this after the write. Zero if the last node has shut down gracefully.
    pub window: Duration,
    /// True if all members obey the arbiter. Only then may a node take over automatically.
    pub is_binding: bool,
    /// The newest term in which the holder's leader has written.
    pub term: Term,
    /// True if the holder can have entities or replicated state.
    pub has_data: bool,
    /// The last loss, with its `time`.
    pub loss: Option<(Loss, UnixMillis)>,
    /// The state of the copy of the children.
    pub copy_status: CopyStatus,
    /// Cluster ports of members.
    pub addresses: Vec<String>,
    /// Digests of the cookies that the writer accepts. Empty if the writer's version records none.
    pub cookies: Vec<u32>,
    /// Makes the text unique.
    pub nonce: u64,
}

/// The way in which a cluster has continued without some of its replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Loss {
    /// A survivor began a generation.
    Majority,
    /// A new node bootstrapped an empty cluster.
    Cluster,
    /// The leader accepted the loss of partitions.
    Partitions,
    /// A new node bootstrapped a cluster from the copy, after a crash.
    LastChanges,
    /// A new node bootstrapped a cluster from a copy that the previous cluster had not kept up to date.
    CopyBehind,
    /// A new node bootstrapped an empty cluster, because the record did not mark the copy as valid.
    CopyUnused,
    /// All nodes shut down gracefully. The copy has everything except their entities and replicated state.
    Data,
}

impl Loss {
    /// The name in the record. It never changes.
    const fn name(self) -> &'static str {
        match self {
            Self::Majority => "majority",
            Self::Cluster => "cluster",
            Self::Partitions => "partitions",
            Self::LastChanges => "last-changes",
            Self::CopyBehind => "copy-behind",
            Self::CopyUnused => "copy-unused",
            Self::Data => "data",
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Majority => {
                "a survivor took over: all children restarted, and the last changes to names and replicated data may have \
                 been lost; with disks, or outside the mode strong, so may those to children, saved state, schedules, \
                 metadata and configuration"
            }
            Self::Cluster => {
                "a new node took over with an empty cluster: declared singletons restarted, and names, other children, saved \
                 state, schedules, metadata, configuration and replicated data are gone"
            }
            Self::Partitions => {
                "the leader accepted the loss of partitions, which its log lists: their children restarted, and \
                 their last changes may have been lost, including changes to saved state and schedules"
            }
            Self::LastChanges => {
                "a new node took over with the arbiter's copy, and any replicated data is gone; children, saved state, \
                 schedules, metadata and configuration are complete in the mode strong, unless the store was restored, \
                 and may otherwise be missing the changes of the last few seconds"
            }
            Self::CopyBehind => {
                "a new node took over with an old copy: children, saved state, schedules, metadata and \
                 configuration are missing all changes since the previous cluster began to report \
                 `arbiter_copy_behind`, and any replicated data is gone"
            }
            Self::CopyUnused => {
                "a new node took over with an empty cluster, and children, saved state, schedules, metadata, configuration and \
                 replicated data are gone; it did not restore the arbiter's copy, because nodes that keep no \
                 copy have run since, the record was deleted, or an operator bootstrapped the cluster"
            }
            Self::Data => {
                "all previous nodes stopped, and any entities, replicated state and keys of the key-value store \
                 that they had are gone; only a data directory persists this data"
            }
        })
    }
}

impl Record {
    /// Returns whether a cluster that is bootstrapped with this `claim` loses entities or replicated state that this
    /// record's holder may have had.
    pub const fn loses_data_to(&self, claim: &Self) -> bool {
        // An older node releases the record without recording the loss, so the kinds of the claiming node count too.
        let had_data = matches!(self.loss, Some((Loss::Data, _))) || claim.has_data;
        self.has_data || (self.window.is_zero() && had_data)
    }

    /// Returns the holder with its ancestors.
    pub fn history(&self) -> Descent {
        self.ancestors.continued_by(self.holder, self.time)
    }

    /// Parses the text of a record. Returns `None` if it is not a record, or has a later format.
    pub fn parse(text: &str) -> Option<Self> {
        let field =
            |key: &str| text.split_whitespace().find_map(|it| it.strip_prefix(key)?.strip_prefix('='));
        let number = |key: &str| field(key)?.parse::<u64>().ok();
        if field("tumen")? != "1" {
            return None;
        }

        let losses = [
            Loss::Majority,
            Loss::Cluster,
            Loss::Partitions,
            Loss::LastChanges,
            Loss::CopyBehind,
            Loss::CopyUnused,
            Loss::Data,
        ];
        let loss = losses.into_iter().find(|loss| field("loss") == Some(loss.name()));
        let cluster = ClusterId(u64::from_str_radix(field("id")?, 16).ok()?);
        Some(Self {
            name: field("cluster")?.parse().ok()?,
            holder: Lineage { cluster, generation: Generation(number("generation")?) },
            ancestors: Descent::parse(field("ancestors").unwrap_or_default()),
            inherited: field("inherited")
                .unwrap_or_default()
                .split(',')
                .map_while(|digest| u32::from_str_radix(digest, 16).ok())
                .take(INHERITED_MAX)
                .collect(),
            recoveries: field("recoveries")?.parse::<u32>().ok()?.into(),
            time: UnixMillis(number("time")?),
            window: Duration::from_millis(field("window_ms")?.parse::<u32>().ok()?.into()),
            is_binding: field("binding")?.parse().ok()?,
            term: Term(number("term")?),
            has_data: field("data")?.parse().ok()?,
            loss: loss.zip(number("loss_time").map(UnixMillis)),
            copy_status: CopyStatus::parse(field),
            addresses: field("members")?
                .split_terminator(',')
                .take(ADDRESSES_MAX)
                .map(str::to_owned)
                .collect(),
            cookies: field("cookies")
                .unwrap_or_default()
                .split_terminator(',')
                .map(|digest| digest.parse().ok())
                .collect::<Option<_>>()?,
            nonce: number("nonce")?,
        })
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            name,
            holder,
            ancestors,
            inherited,
            recoveries,
            time,
            window,
            is_binding,
            term,
            has_data,
            loss,
            copy_status,
            addresses,
            cookies,
            nonce,
        } = self;
        write!(f, "tumen=1 cluster={name} id={} generation={}", holder.cluster, holder.generation.0)?;
        write!(f, " recoveries={recoveries} time={time} window_ms={}", window.as_millis())?;
        write!(f, " binding={is_binding} term={} data={has_data}", term.0)?;
        if let Some((loss, time)) = loss {
            write!(f, " loss={} loss_time={time}", loss.name())?;
        }
        f.write_str(&copy_status.text())?;
        let inherited: Vec<_> = inherited.iter().take(INHERITED_MAX).map(|it| format!("{it:x}")).collect();
        write!(f, " ancestors={ancestors}")?;
        if !inherited.is_empty() {
            write!(f, " inherited={}", inherited.join(","))?;
        }
        let cookies: Vec<String> = cookies.iter().map(u32::to_string).collect();
        write!(f, " members={} cookies={} nonce={nonce}", addresses.join(","), cookies.join(","))
    }
}
