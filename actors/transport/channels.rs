//! Contents of the lanes: channels for messages, services for requests and transfers, and the size limits.

/// Topic of a message on the control lane. It selects the handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Channel {
    /// Discovery and suspicion.
    Gossip = 1,
    /// Leases: requests, grants, releases.
    Lease = 2,
    /// Consensus.
    Raft = 3,
    /// Publish and subscribe.
    Topic = 4,
    /// Events and orders between the leader and the nodes.
    Coordinator = 5,
    /// Announcements of committed snapshots.
    Sync = 6,
    /// Names, children and singletons.
    Names = 7,
    /// Messages of the users' own code.
    Application = 8,
    /// Relayed sessions.
    Relay = 9,
}

/// Number of channels, including the one that the transport reserves for itself.
pub(crate) const CHANNELS: usize = 10;

impl Channel {
    pub(crate) const fn from_wire(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Gossip,
            2 => Self::Lease,
            3 => Self::Raft,
            4 => Self::Topic,
            5 => Self::Coordinator,
            6 => Self::Sync,
            7 => Self::Names,
            8 => Self::Application,
            9 => Self::Relay,
            _ => return None,
        })
    }
}

/// Purpose of a request or a bulk transfer. It selects the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Service {
    /// Calls to partition workers.
    Partition = 1,
    /// Requests to the leader, and requests for a newer snapshot.
    Coordinator = 2,
    /// Raft messages that need a response, or are too long for the control lane.
    Raft = 3,
    /// A primary's log to its replicas.
    Replication = 4,
    /// Log tails of the directories.
    Directory = 5,
    /// Hand-over of a partition.
    Handover = 6,
    /// Orders to supervisors on other nodes.
    Supervision = 7,
    /// Requests of the users' own code.
    Application = 8,
    /// Reads that any replica may serve.
    Replica = 9,
    /// The cluster configuration: writes, and missing changes.
    Configuration = 10,
    /// The users' own topics and groups: announcements and messages.
    Exchange = 11,
    /// A node's load, for the dashboard.
    Load = 12,
    /// Requests and transfers of relayed sessions.
    Relay = 13,
    /// Items and credits of streamed replies.
    Streams = 14,
    /// Reports of calls that their callers have dropped.
    Callers = 15,
    /// The transport's own reports of written bytes.
    Progress = 16,
    /// Beginning and end of the entries and members that a node sends in a new session.
    FirstLists = 17,
}

/// One more than the largest number of a service.
pub(crate) const SERVICES: usize = 18;

impl Service {
    /// Returns whether a request may enter a lane that is full with `waiting` requests. The report of a dropped call
    /// may, because the dropped call keeps its slot until the report has arrived.
    pub const fn passes_full_lane(self, waiting: usize, requests_max: usize) -> bool {
        matches!(self, Self::Callers) && waiting < requests_max + requests_max / 4
    }

    pub(crate) const fn from_wire(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Partition,
            2 => Self::Coordinator,
            3 => Self::Raft,
            4 => Self::Replication,
            5 => Self::Directory,
            6 => Self::Handover,
            7 => Self::Supervision,
            8 => Self::Application,
            9 => Self::Replica,
            10 => Self::Configuration,
            11 => Self::Exchange,
            12 => Self::Load,
            13 => Self::Relay,
            14 => Self::Streams,
            15 => Self::Callers,
            16 => Self::Progress,
            17 => Self::FirstLists,
            _ => return None,
        })
    }
}

/// The longest message on the control lane, in bytes. Longer ones use the data lane.
pub const CONTROL_LEN_MAX: usize = 1 << 20;
/// The longest request or reply on the data lane, in bytes. Longer data uses a bulk transfer.
pub const DATA_LEN_MAX: usize = 16 << 20;
/// The longest chunk of a bulk transfer, in bytes. Chunks are short so that nothing waits long behind one.
pub const CHUNK_LEN_MAX: usize = 256 << 10;

/// Why nothing was sent. Nothing changed on any node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// There is no session with that node.
    #[error("no session with the node; nothing was sent; retry when it is connected, or use another node")]
    NoSession,
    /// The limit of unsent or unanswered data for that node is reached.
    #[error("the send queue for the node is full; nothing was sent; retry later")]
    Overloaded,
    /// The message is too long for this lane.
    #[error("the message has {len} bytes, at most {max} are accepted; nothing was sent")]
    TooLong {
        /// The message's length, in bytes.
        len: usize,
        /// The limit, in bytes.
        max: usize,
    },
}
