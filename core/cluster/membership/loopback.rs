//! Identifies the loopback interface on which a node listens, so that other nodes know whether a rejected connection
//! attempt to its address proves a crash.
//!
//! ```text
//!  node-1  listens at 127.0.0.1:7101 itself, and announces its loopback interface ─▶ refused there: its process is gone
//!  node-2  announces none: a tunnel or a sidecar listens for it, or it is older   ─▶ refused: its lease has to run out
//! ```
//!
//! Every machine, and every network namespace of a machine, has a loopback interface of its own. A loopback address
//! that one node advertises may lead another node to a forwarder, and a dead forwarder rejects connections although the
//! node is alive.

use std::net::SocketAddr;

use crate::wire::stable_hash;

/// One loopback interface: that of one network namespace, until the machine restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Loopback(pub(crate) u64);

impl Loopback {
    /// Identifies the interface by the system's id of the network `namespace`, and the id of the `machine`'s present run.
    pub fn new(machine: &str, namespace: &str) -> Self {
        Self(stable_hash(format!("{machine}\n{namespace}").as_bytes()))
    }
}

/// Returns whether a listener that is bound at `bound` accepts connections at the address `advertised` of the same
/// machine. This is always false for a host name, which may lead elsewhere on each machine.
pub fn is_served_by(advertised: &str, bound: SocketAddr) -> bool {
    advertised.parse::<SocketAddr>().is_ok_and(|address| {
        let all_interfaces = bound.ip().is_unspecified() && bound.is_ipv4() == address.is_ipv4();
        address.port() == bound.port() && (all_interfaces || address.ip() == bound.ip())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn each_machine_and_namespace_has_its_own_interface() {
        let here = Loopback::new("machine", "net:[1]");
        assert_ne!(here, Loopback::new("machine", "net:[2]"), "a container has its own");
        assert_ne!(here, Loopback::new("another", "net:[1]"));
    }
}
