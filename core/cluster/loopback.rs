//! Identifies the loopback interface on which a node listens, so that others can interpret a refused dial of its address.
//!
//! ```text
//!  node-1  listens at 127.0.0.1:7101 itself, and announces its loopback interface ─▶ refused there: its process is gone
//!  node-2  announces none: a tunnel or a sidecar listens for it, or it is older   ─▶ refused: its lease has to run out
//! ```
//!
//! Every machine, and every network namespace of a machine, has a loopback interface of its own. A loopback address that one
//! node advertises may lead another node to a forwarder, and a dead forwarder refuses connections for a live node.

use std::net::SocketAddr;

use crate::cluster::member::NodeInfo;
use crate::wire::stable_hash;

/// Prefix of the service entry that announces the interface. It begins like a feature, so that no worker can have this name.
const SERVICE_PREFIX: &str = "+loopback=";

/// One loopback interface: that of one network namespace, until the machine restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Loopback(u64);

impl Loopback {
    /// Identifies the interface by the system's id of the network `namespace`, and the id of the `machine`'s present run.
    pub fn new(machine: &str, namespace: &str) -> Self {
        Self(stable_hash(format!("{machine}\n{namespace}").as_bytes()))
    }

    /// The service entry by which a node announces that it listens itself, on this interface, at its advertised address.
    pub fn service(self) -> String {
        format!("{SERVICE_PREFIX}{:016x}", self.0)
    }
}

/// Returns whether a listener that is bound at `bound` answers at the address `advertised` of the same machine. This is
/// always false for a host name, which may lead elsewhere on each machine.
pub fn is_served_by(advertised: &str, bound: SocketAddr) -> bool {
    advertised.parse::<SocketAddr>().is_ok_and(|address| {
        let all_interfaces = bound.ip().is_unspecified() && bound.is_ipv4() == address.is_ipv4();
        address.port() == bound.port() && (all_interfaces || address.ip() == bound.ip())
    })
}

impl NodeInfo {
    /// The loopback interface on which the node itself listens at its advertised address. `None` if it does not announce
    /// one.
    pub fn listens_on(&self) -> Option<Loopback> {
        let hash = self.services.iter().find_map(|service| service.strip_prefix(SERVICE_PREFIX))?;
        u64::from_str_radix(hash, 16).ok().map(Loopback)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Boot, NodeBoot, NodeName};

    #[test]
    fn a_listener_answers_where_it_is_bound_and_not_where_a_tunnel_or_a_name_leads() {
        let serves = |bound: &str, advertised| is_served_by(advertised, bound.parse().unwrap());
        assert!(serves("127.0.0.1:7101", "127.0.0.1:7101"));
        assert!(serves("0.0.0.0:7101", "127.0.0.1:7101"));
        assert!(serves("[::1]:7101", "[::1]:7101"));
        for elsewhere in ["127.0.0.1:7102", "127.0.0.2:7101", "localhost:7101", "[::1]:7101"] {
            assert!(!serves("127.0.0.1:7101", elsewhere), "{elsewhere}");
        }
        assert!(!serves("[::]:7101", "127.0.0.1:7101"), "whether it listens there is the system's choice");
    }

    #[test]
    fn a_node_says_on_which_interface_it_listens_and_one_of_0_1_0_says_nothing() {
        let node = |services: Vec<String>| NodeInfo {
            id: NodeBoot::new(NodeName::new("a").unwrap(), Boot::ZERO),
            address: "127.0.0.1:1".into(),
            http: None,
            zone: None,
            weight: 1,
            services,
            protocol: 1,
        };
        let here = Loopback::new("machine", "net:[1]");
        assert_ne!(here, Loopback::new("machine", "net:[2]"), "a container has its own");
        assert_ne!(here, Loopback::new("another", "net:[1]"));
        let new = node(vec![here.service(), "kv".into()]);
        assert_eq!(new.listens_on(), Some(here));
        assert_eq!(new.hosted().collect::<Vec<_>>(), ["kv"]);
        assert_eq!(node(vec!["kv".into()]).listens_on(), None);
        assert_eq!(node(vec!["+loopback=?".into()]).listens_on(), None);
    }
}
