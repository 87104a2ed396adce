//! JSON types of names, children and singletons. If a name or a value is not valid UTF-8, each byte that is not printable
//! ASCII is written as `\xNN`.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tumen_core::names::children::placement::PlacementStrategy;
use tumen_core::supervision::Restart;

/// A registered name and the actor that holds it. Response to `GET /registry/{name}`, and element of
/// [`Registry`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registered {
    /// The name.
    pub name: String,
    /// Kind of the child that holds the name. `null` if an actor registered itself.
    pub kind: Option<String>,
    /// Node on which the holder runs.
    pub node: String,
    /// Boot id of that node, in hexadecimal.
    pub boot: String,
    /// Number of the actor. It is unique for this boot of the node.
    pub actor: u64,
    /// Fencing token. Each later holder of the name has a larger one.
    pub fence: u64,
    /// Public value of the name.
    pub value: String,
}

/// Response to `GET /registry?prefix=P&limit=N`: the registered names with this prefix, as the responding
/// node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registry {
    /// The names, ordered by their bytes.
    pub names: Vec<Registered>,
    /// Number of names in the list.
    pub count: usize,
    /// `true` if further names follow.
    pub more: bool,
}

/// A child. Response to `GET /children/{name}` and `POST /children`, and element of [`Children`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Child {
    /// Name of the child.
    pub name: String,
    /// Kind of the child.
    pub kind: String,
    /// State of the child:
    ///
    /// - `running`: the child is running.
    /// - `starting`: a node has been told to start the child.
    /// - `waiting`: the child is about to be started, or no node can run it.
    /// - `moving`: the child is stopping on its node, and will then start on another node.
    /// - `stopping`: the child is being terminated.
    /// - `ended`: the child has started and already exited. This state appears only in the response to the
    ///   request that started it.
    pub state: String,
    /// The node that runs the child, or that has been told to start it. `null` while the child is waiting.
    pub node: Option<String>,
    /// Boot id of that node, in hexadecimal.
    pub boot: Option<String>,
    /// Fencing token of the newest start. Each later start has a larger one.
    pub fence: u64,
    /// Number of starts after the first one.
    pub restarts: u32,
    /// Restart policy: `permanent`, `transient` or `temporary`.
    pub restart: Restart,
    /// Maximum number of restarts within the window. The value 4,294,967,295 means that there is no limit.
    pub restarts_max: u32,
    /// Length of the window in milliseconds.
    pub window_ms: u64,
    /// Placement: `uniform`, `uniform_active`, `uniform_quorum`, `least_loaded` or `random`. Any other value
    /// is the name of a custom placement that your application has registered.
    pub placing: PlacementStrategy,
    /// Public value of the child.
    pub value: String,
}

/// Response to `GET /children?prefix=P&limit=N`, and to `GET /singletons`, which lists only the permanent
/// children. The list reflects what the responding node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Children {
    /// The children, ordered by the bytes of their names.
    pub children: Vec<Child>,
    /// Number of children in the list.
    pub count: usize,
    /// `true` if further children follow.
    pub more: bool,
}

/// Response to `GET /cluster/child-states?prefix=P&limit=N`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChildStates {
    /// See [`Admin::kept_states`](crate::Admin::kept_states).
    pub kept: Vec<crate::names::ChildState>,
    /// See [`Admin::dropped_states`](crate::Admin::dropped_states).
    pub dropped: Vec<crate::names::ChildState>,
    /// `true` if one of the lists was truncated at the limit.
    pub more: bool,
}

/// Response to `POST /cluster/child-states/delete`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StatesDeleted {
    /// Number of children of the kind whose kept states were deleted.
    pub deleted: usize,
}

/// Body of `POST /children` and `POST /singletons`. The response is the running [`Child`], with status 201, or 200 if it was
/// running before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartChild {
    /// Name of the child: 1 to 1,024 bytes.
    pub name: String,
    /// Kind of the child. The responding node must be able to start this kind.
    pub kind: String,
    /// Arguments of the start, in the JSON form of the kind's argument type. The kind `echo` takes a string. At most 16 KiB
    /// when encoded.
    #[serde(default)]
    pub args: Value,
    /// Restart policy: `permanent` (the default), and for a child also `transient` or `temporary`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<Restart>,
    /// Maximum number of restarts within the window. Default: no limit, or 5 if `window_ms` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarts_max: Option<u32>,
    /// Length of the window in milliseconds. Default: 30,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window_ms: Option<u64>,
    /// Placement: `uniform` (the default), `uniform_active`, `uniform_quorum`, `least_loaded` or `random`.
    /// Any other value is the name of a custom placement that your application has registered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placing: Option<PlacementStrategy>,
    /// Public value of the child. Default: empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
}

/// Metadata of the cluster. Response to `GET` and `PUT /meta/{key}`, and element of [`AllMeta`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// The key. Keys are separate from the registered names.
    pub key: String,
    /// Number of the change that stored the value. The number increases with each change to the key.
    pub number: u64,
    /// The value, as any JSON.
    pub value: Value,
}

/// Response to `GET /meta?prefix=P&limit=N`: the metadata as the responding node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllMeta {
    /// The entries, ordered by the bytes of their keys.
    pub meta: Vec<Meta>,
    /// Number of entries in the list.
    pub count: usize,
    /// `true` if further entries follow.
    pub more: bool,
}

/// Response to `POST /children/{name}/move`, with status 202: the move is decided and continues in the background.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moving {
    /// Name of the child.
    pub name: String,
    /// The node that the child is leaving. `null` if the child isn't currently running on any node.
    pub from: Option<String>,
}

/// `GET /registry?partition=P`: running workers of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Workers {
    /// The workers that match the query.
    pub workers: Vec<RegisteredWorker>,
}

/// The worker `<partition, epoch, id>` and its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RegisteredWorker {
    /// Name of the partition.
    pub partition: String,
    /// Epoch of the partition in which this worker serves.
    pub epoch: u64,
    /// Kind of the worker.
    pub id: String,
    /// Node on which it runs.
    pub node: String,
    /// Boot id of that node, in hexadecimal.
    pub boot: String,
}
