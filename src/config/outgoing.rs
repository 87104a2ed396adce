//! Finds the address under which other machines reach a port that listens on every address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use super::{Address, Config, Seed};

const ANY_V4: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
const ANY_V6: IpAddr = IpAddr::V6(Ipv6Addr::UNSPECIFIED);

impl Config {
    /// Returns the local address of connections to the first seed, among those that a port at `bound` serves. No packet is sent.
    pub(super) fn outgoing_ip(&self, bound: IpAddr) -> Option<IpAddr> {
        let families: &[IpAddr] = match bound {
            IpAddr::V4(_) => &[ANY_V4],
            IpAddr::V6(_) if self.listen.0.host.contains(':') => &[ANY_V6, ANY_V4],
            IpAddr::V6(_) => &[ANY_V4, ANY_V6],
        };
        let towards = |Address { host, port }: &Address| {
            let targets: Vec<SocketAddr> = (host.as_str(), *port).to_socket_addrs().ok()?.collect();
            families.iter().find_map(|any| source(*any, &targets))
        };

        let joined = self.join.iter().map(|seed| match seed {
            Seed::Cluster(address) | Seed::Http(address) => address,
        });
        if let Some(ip) = joined.chain(self.known_nodes.iter().map(|seed| &seed.0)).find_map(towards) {
            return Some(ip);
        }

        // Addresses that are reserved for documentation select the default routes.
        let nobody: [SocketAddr; 2] =
            [([192, 0, 2, 1], 9).into(), ([0x2001, 0xdb8, 0, 0, 0, 0, 0, 1], 9).into()];
        let defaults: Vec<IpAddr> = families.iter().filter_map(|any| source(*any, &nobody)).collect();
        // In a cluster with only IPv6, a pod may have a link-local IPv4 address that only leads out.
        let routable = defaults.iter().find(|ip| !is_link_local(ip));

        // The arbiter comes last, because it may be behind a proxy on this machine.
        let arbiter = || towards(&self.arbiter.as_ref()?.location.server()?);
        routable.or(defaults.first()).copied().or_else(arbiter)
    }
}

/// Returns the local address of connections to the first of the targets that has the family of `any`, and a route.
fn source(any: IpAddr, targets: &[SocketAddr]) -> Option<IpAddr> {
    targets.iter().filter(|target| target.is_ipv4() == any.is_ipv4()).find_map(|target| {
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(target).ok()?;
        Some(socket.local_addr().ok()?.ip())
    })
}

const fn is_link_local(ip: &IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}
