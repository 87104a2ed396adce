//! Warnings about a valid configuration.

use std::path::PathBuf;

use super::Address;

/// A warning about a valid configuration. The node logs it when it starts.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Warning {
    /// No cookie is configured.
    #[error(
        "no cookie is set, so this node connects only to nodes on this machine; to connect other machines, set the same --cookie-file on all nodes"
    )]
    LoopbackOnly,
    /// A port was configured to listen on every address, but no secret protects it. The node listens on a
    /// local address instead.
    #[error(
        "{subject} is changed to {taken}, because only this machine may connect while {secret} is not set"
    )]
    Narrowed {
        /// The setting and its value, as configured.
        subject: String,
        /// The address on which the node listens instead.
        taken: Address,
        /// The setting that permits other addresses.
        secret: String,
    },
    /// The cluster has fewer nodes than the desired number of replicas.
    #[error(
        "replication {replication} requires {replication} nodes, and the cluster has {nodes}; until more nodes join, each partition has fewer replicas"
    )]
    CopiesExceedNodes {
        /// Desired number of replicas.
        replication: u32,
        /// Number of nodes that are expected or present.
        nodes: u32,
    },
    /// The cluster has fewer than four partitions for each node.
    #[error(
        "with only {partitions} partitions for {nodes} nodes, the load may be unbalanced; choose at least {} for a new cluster",
        u64::from(*nodes) * 4
    )]
    FewPartitions {
        /// Number of partitions.
        partitions: u32,
        /// Number of nodes that are expected or present.
        nodes: u32,
    },
    /// A secret is short enough to be guessed.
    #[error(
        "the {what} has only {len} bytes and can be guessed; use at least {} bytes",
        super::value::SECRET_LEN_GOOD
    )]
    ShortSecret {
        /// Name of the secret.
        what: &'static str,
        /// Length of the secret in bytes.
        len: usize,
    },
    /// Other users can read a file with a secret.
    #[error("other users of this machine can read {}; run `chmod 600` on this file", path.display())]
    ReadableSecret {
        /// The file.
        path: PathBuf,
    },
    /// A setting has no effect, because another setting is missing.
    #[error("{subject} has no effect without {other}")]
    NoEffect {
        /// The setting and its value, as configured.
        subject: String,
        /// The missing setting.
        other: String,
    },
    /// An environment variable begins with `TUMEN_` and is unknown.
    #[error("there is no setting for the environment variable {name}{}", nearest.as_ref().map(|n| format!("; did you mean {n}?")).unwrap_or_default())]
    UnknownVariable {
        /// Name of the variable.
        name: String,
        /// Most similar known variable.
        nearest: Option<String>,
    },
}
