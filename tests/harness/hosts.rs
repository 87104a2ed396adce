//! Gives each node a host of its own: a network namespace whose only links lead to the test.
//!
//! ```text
//!   host N                          the test's namespace, which has no link to the machine's network
//!   cluster port  10.77.N.2 ══════ peerN ── cuts, loss, delay ── peerM ══════ 10.77.M.2   bandwidth, counters
//!   HTTP port     10.78.N.2 ────── clientN ── clients and probes                          never disturbed
//! ```
//!
//! A test begins with [`has_passed`]. It needs Linux, root or user namespaces, and the programs of util-linux, iproute2 and
//! nftables.

mod delay;
mod disk;
mod dns;
mod isolation;

use std::io::Read;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

pub use self::disk::Disk;
pub use self::dns::NameServer;
pub use self::isolation::{authorization, has_passed};
use crate::{Direction, Node};

/// The cookie and the token. A node needs them to listen on another address than loopback.
const SECRET: &str = "only-the-hosts-of-one-test-see-this";

/// The hosts of one cluster, numbered like its nodes.
pub struct Hosts {
    /// For each host, a process that keeps its namespace alive.
    keepers: Vec<Child>,
}

/// What a host has exchanged with the other hosts, headers included.
#[derive(Clone, Copy, Debug)]
pub struct Traffic {
    pub sent_bytes: u64,
    pub sent_packets: u64,
    pub received_bytes: u64,
}

impl std::ops::Sub for Traffic {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            sent_bytes: self.sent_bytes - earlier.sent_bytes,
            sent_packets: self.sent_packets - earlier.sent_packets,
            received_bytes: self.received_bytes - earlier.received_bytes,
        }
    }
}

impl Hosts {
    /// Turns the test's namespace into a router. A test can do this once.
    pub(crate) fn new() -> Self {
        run(
            None,
            "ip link set lo up
             cd /proc/sys/net/ipv4
             echo 1 > ip_forward; echo 0 > conf/all/rp_filter; echo 0 > conf/default/rp_filter
             nft 'create table ip faults; add chain ip faults forward { type filter hook forward priority 0; }'",
        );
        Self { keepers: Vec::new() }
    }

    /// Creates a host, and a node on it.
    pub(crate) fn add(&mut self, name: String, dir: &std::path::Path) -> Node {
        let n = self.keepers.len();
        let mut keeper = Command::new("unshare");
        keeper.args(["--net", "sh", "-c", "echo; exec sleep infinity"]).stdout(Stdio::piped());
        let mut keeper = keeper.spawn().unwrap();
        keeper.stdout.take().unwrap().read_exact(&mut [0]).expect("the namespace exists");
        let id = keeper.id();
        self.keepers.push(keeper);
        for (link, net) in [("peer", 77), ("client", 78)] {
            let outside = format!(
                "ip link add name {link}{n} type veth peer name {link}s netns {id}
                 ip address add 10.{net}.{n}.1/24 dev {link}{n}; ip link set dev {link}{n} up"
            );
            run(None, &outside);
            run(
                Some(id),
                &format!("ip address add 10.{net}.{n}.2/24 dev {link}s; ip link set dev {link}s up"),
            );
        }
        run(Some(id), &format!("ip link set lo up; ip route add 10.77.0.0/16 via 10.77.{n}.1"));
        let mut node = Node::new(name, dir, format!("10.77.{n}.2:7100"), format!("10.78.{n}.2:8080"));
        node.host = Some(id);
        node.envs
            .extend(["TUMEN_COOKIE", "TUMEN_HTTP_TOKEN"].map(|name| (name.to_owned(), SECRET.to_owned())));
        node.envs.push(("TUMEN_HTTP_TLS".to_owned(), "optional".to_owned()));
        node
    }

    /// Leaves only IPv6 between the hosts, with the addresses `fd00:77:N::2`. As on EKS, each also has a default route for IPv4,
    /// from a link-local address. That one leads nowhere.
    pub fn use_ipv6(&self) {
        run(None, "echo 1 > /proc/sys/net/ipv6/conf/all/forwarding");
        for n in 0..self.keepers.len() {
            run(None, &format!("ip address add fd00:77:{n:x}::1/64 dev peer{n} nodad"));
            self.run_on(
                n,
                &format!(
                    "ip -4 address flush dev peers; ip address add fd00:77:{n:x}::2/64 dev peers nodad
                     ip -6 route add default via fd00:77:{n:x}::1
                     ip address add 169.254.172.2/22 dev peers; ip -4 route add default dev peers
                     ip route add 10.77.0.1 via 10.78.{n}.1"
                ),
            );
        }
    }

    /// Runs a script on a host.
    pub fn run_on(&self, number: usize, script: &str) {
        run(Some(self.keepers[number].id()), script);
    }

    /// Limits what each host sends and what it receives. Each direction queues up to 20 ms.
    pub fn limit_bandwidth(&self, bits_per_second: u64) {
        let bucket = format!("root tbf rate {bits_per_second}bit burst 128kb latency 20ms");
        for (n, keeper) in self.keepers.iter().enumerate() {
            run(None, &format!("tc qdisc replace dev peer{n} {bucket}"));
            run(Some(keeper.id()), &format!("tc qdisc replace dev peers {bucket}"));
        }
    }

    /// Drops all packets between two hosts until [`Self::heal`].
    pub fn cut(&self, one: usize, other: usize) {
        for (from, to) in [(one, other), (other, one)] {
            run(
                None,
                &format!("nft add rule ip faults forward iifname peer{from} ip daddr 10.77.{to}.2 drop"),
            );
        }
    }

    /// Drops the packets of one direction of a connection, after `passing` bytes.
    pub(crate) fn stall(&self, dialler: SocketAddr, direction: Direction, passing: usize) {
        let side = if direction == Direction::FromDialler { 's' } else { 'd' };
        let packets = format!("ip {side}addr {} tcp {side}port {}", dialler.ip(), dialler.port());
        run(None, &format!("nft add rule ip faults forward {packets} quota over {passing} bytes drop"));
    }

    /// Drops this share of the packets in each direction until [`Self::heal`].
    pub fn lose(&self, percent: u32) {
        let rule = format!(r#"iifname "peer*" numgen random mod 100 < {percent} drop"#);
        run(None, &format!("nft 'add rule ip faults forward {rule}'"));
    }

    /// Heals all network partitions and stops all packet loss.
    pub fn heal(&self) {
        run(None, "nft flush chain ip faults forward");
    }

    /// Delays each packet by `least` and a random part of `jitter`, for the rest of the test. A round trip takes twice that.
    pub fn delay(&self, least: Duration, jitter: Duration) {
        delay::start("delay", least, jitter);
        run(None, "ip link set dev delay up; ip route add default dev delay table 100");
        (0..self.keepers.len()).for_each(|n| run(None, &format!("ip rule add iif peer{n} lookup 100")));
    }

    /// The counters of a host since its creation.
    pub fn traffic(&self, number: usize) -> Traffic {
        let table = std::fs::read_to_string(format!("/proc/{}/net/dev", self.keepers[number].id())).unwrap();
        let row = table.lines().find_map(|line| line.trim_start().strip_prefix("peers:")).unwrap();
        let columns: Vec<u64> = row.split_whitespace().map(|column| column.parse().unwrap()).collect();
        Traffic { received_bytes: columns[0], sent_bytes: columns[8], sent_packets: columns[9] }
    }
}

/// A command that runs `program` on the host that the process `keeper` keeps alive. The program replaces that command's process.
pub(crate) fn enter(keeper: u32, program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/proc/{keeper}/ns/net")).arg(program);
    command
}

/// Runs a script on a host, or in the test's namespace.
fn run(keeper: Option<u32>, script: &str) {
    assert!(isolation::is_isolated(), "a test with hosts begins with `hosts::has_passed()`");
    let mut shell = keeper.map_or_else(|| Command::new("sh"), |keeper| enter(keeper, "sh"));
    let output = shell.args(["-ec", script]).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "this machine cannot set up the hosts' network: {error}in: {script}");
}
