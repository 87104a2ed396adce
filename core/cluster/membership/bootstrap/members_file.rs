//! The file in which a node records the other members of its cluster for its next start.
//!
//! It is text with one fact a line, so that an operator can read it and delete a member. Lines and words that this version
//! does not know are ignored.

use std::fmt;

use crate::cluster::membership::loopback::Loopback;
use crate::cluster::membership::member::Member;
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::coordinator::CrashDetection;
use crate::ids::NodeName;
use crate::sorting::SharedSort;

/// Maximum number of members that are read back. No cluster has as many.
const MEMBERS_MAX: usize = 4096;

/// Another member of a node's cluster, as that node last saw it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KnownMember {
    /// Its name.
    pub name: NodeName,
    /// Address of its cluster port, as `host:port`.
    pub address: String,
    /// True if its data outlives its process, or if that is unknown.
    pub durable: bool,
    /// True if the member listened directly on this node's loopback interface. Then no forwarder can reject a
    /// connection in its place.
    pub local: bool,
}

impl KnownMember {
    /// Returns the entry for a member. `from` is the loopback interface that the node's own dials use.
    pub fn of(member: &Member, from: Option<Loopback>) -> Self {
        let info = &member.info;
        Self {
            name: info.name().clone(),
            address: info.address.clone(),
            durable: !info.shows(Mark::InMemory),
            local: from.is_some() && info.listens_on() == from,
        }
    }

    /// Returns whether a rejected connection attempt to the member's address proves that its process is gone.
    pub fn is_gone_if_refused(&self, proof: CrashDetection) -> bool {
        proof.holds_for(&self.address) && (self.local || proof == CrashDetection::Always)
    }
}

impl fmt::Display for KnownMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, self.address)
    }
}

/// Contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembersFile {
    /// The addresses that the node was configured to join.
    pub join: Vec<String>,
    /// The node's data directory, if it has a disk.
    pub data_dir: Option<String>,
    /// The other members, sorted by name.
    pub members: Vec<KnownMember>,
}

impl MembersFile {
    /// Reads the output of [`MembersFile`]'s `Display`.
    pub fn parse(text: &str) -> Self {
        let mut file = Self::default();
        for line in text.lines() {
            let (what, rest) = line.split_once(' ').unwrap_or((line, ""));
            match what {
                "join" => file.join.push(rest.to_owned()),
                "data" => file.data_dir = Some(rest.to_owned()),
                "member" if file.members.len() < MEMBERS_MAX => file.members.extend(parse_member(rest)),
                _ => {}
            }
        }
        file.members.shared_sort_by(Ord::cmp);
        file
    }
}

fn parse_member(text: &str) -> Option<KnownMember> {
    let mut words = text.split(' ');
    let name = NodeName::new(words.next()?).ok()?;
    let address = words.next()?.to_owned();
    let durable = words.next() != Some("memory");
    Some(KnownMember { name, address, durable, local: words.next() == Some("here") })
}

impl fmt::Display for MembersFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "# Members of this node's cluster, read at the node's next start. See docs/operations/run.md."
        )?;
        self.join.iter().try_for_each(|address| writeln!(f, "join {address}"))?;
        // A path with a line break could not be read back.
        if let Some(data_dir) = self.data_dir.as_ref().filter(|path| !path.contains('\n')) {
            writeln!(f, "data {data_dir}")?;
        }
        self.members.iter().try_for_each(|KnownMember { name, address, durable, local }| {
            let kept = if *durable { "disk" } else { "memory" };
            let at = if *local { " here" } else { "" };
            writeln!(f, "member {name} {address} {kept}{at}")
        })
    }
}
