//! A proxy in front of each node. It identifies the calling node, so that the connection between any two nodes can be
//! blocked.
//!
//! ```text
//! node-1 ──▶ proxy of node-2 ──▶ node-2        cut(1, 2): no data passes, no connection ends, no node gets an error
//! node-3 ──▶ proxy of node-2 ──▶ node-2        heal: the held-back data arrives, as in a real network
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

use super::{Direction, ports};

/// The proxies of all nodes of a cluster.
pub struct Proxies {
    addresses: Vec<String>,
    shared: Arc<Shared>,
}

/// One direction of the connection that was dialled from an address.
type Flow = (SocketAddr, Direction);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Pairs of nodes whose connection is blocked, with the smaller number first.
    cut: BTreeSet<(usize, usize)>,
    /// Flows that stall, each with the bytes that still pass.
    stalls: BTreeMap<Flow, usize>,
    /// The process id of each node.
    processes: Vec<Option<u32>>,
    streams: Vec<TcpStream>,
    /// The bytes of each flow, if they are recorded.
    recorded: Option<BTreeMap<Flow, Vec<u8>>>,
    ended: bool,
}

impl Proxies {
    /// Starts a proxy for each of these cluster addresses.
    pub fn start(nodes: impl Iterator<Item = String>) -> Self {
        let shared = Arc::new(Shared::default());
        let addresses = nodes.enumerate().map(|(to, target)| {
            let listener = ports::listen();
            let address = listener.local_addr().unwrap().to_string();
            let shared = Arc::clone(&shared);
            thread::spawn(move || shared.accept(&listener, to, &target));
            address
        });
        Self { addresses: addresses.collect(), shared }
    }

    /// The address of a node's proxy.
    pub fn address(&self, node: usize) -> String {
        self.addresses[node].clone()
    }

    /// Records the process id of a started node.
    pub fn know(&self, node: usize, process: u32) {
        let mut state = self.shared.state.lock().unwrap();
        if state.processes.len() <= node {
            state.processes.resize(node + 1, None);
        }
        state.processes[node] = Some(process);
    }

    /// Holds back all data between two nodes.
    pub fn cut(&self, a: usize, b: usize) {
        self.shared.state.lock().unwrap().cut.insert((a.min(b), a.max(b)));
    }

    /// Holds back the data of one direction of a connection, after `passing` bytes.
    pub(crate) fn stall(&self, dialler: SocketAddr, direction: Direction, passing: usize) {
        self.shared.state.lock().unwrap().stalls.insert((dialler, direction), passing);
    }

    /// Returns the bytes of each direction of each connection since the last call. The first call begins the recording.
    pub fn take_traffic(&self) -> Vec<Vec<u8>> {
        let recorded = self.shared.state.lock().unwrap().recorded.replace(BTreeMap::new());
        recorded.unwrap_or_default().into_values().collect()
    }

    /// Restores all connections.
    pub fn heal(&self) {
        let mut state = self.shared.state.lock().unwrap();
        state.cut.clear();
        state.stalls.clear();
        self.shared.changed.notify_all();
    }
}

impl Drop for Proxies {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock().unwrap();
        state.ended = true;
        for stream in state.streams.drain(..) {
            drop(stream.shutdown(Shutdown::Both));
        }
        drop(state);
        self.shared.changed.notify_all();
        for address in &self.addresses {
            // Wakes the accepting thread.
            drop(TcpStream::connect(address));
        }
    }
}

impl Shared {
    fn accept(self: Arc<Self>, listener: &TcpListener, to: usize, target: &str) {
        for stream in listener.incoming() {
            if self.state.lock().unwrap().ended {
                return;
            }
            let Ok(stream) = stream else { continue };
            let shared = Arc::clone(&self);
            let target = target.to_owned();
            thread::spawn(move || shared.relay(stream, to, &target));
        }
    }

    /// Forwards one connection in both directions.
    fn relay(self: Arc<Self>, near: TcpStream, to: usize, target: &str) {
        // The connection of an unknown caller could not be blocked, so it is closed. A node then dials again.
        let Some(from) = self.caller(&near) else { return };
        let Ok(dialler) = near.peer_addr() else { return };
        let pair = (from.min(to), from.max(to));
        if !self.wait_until_open(pair) {
            return;
        }
        // If the node does not listen, the proxy closes the connection, which is the closest it can get to "connection
        // refused".
        let Ok(far) = TcpStream::connect(target) else { return };
        let clones = [near.try_clone(), far.try_clone(), near.try_clone(), far.try_clone()];
        let [Ok(near_in), Ok(far_in), Ok(near_kept), Ok(far_kept)] = clones else { return };
        for stream in [&near, &far] {
            drop(stream.set_nodelay(true));
        }
        self.state.lock().unwrap().streams.extend([near_kept, far_kept]);
        let back = Arc::clone(&self);
        thread::spawn(move || back.pump(far_in, near, pair, (dialler, Direction::ToDialler)));
        self.pump(near_in, far, pair, (dialler, Direction::FromDialler));
    }

    fn pump(&self, mut from: TcpStream, mut to: TcpStream, pair: (usize, usize), flow: Flow) {
        let mut chunk = vec![0; 1 << 16];
        loop {
            let read = from.read(&mut chunk).unwrap_or(0);
            // The end of a connection is held back as well.
            if !self.wait_until_open(pair)
                || self.forward(&chunk[..read], &mut to, flow).is_err()
                || read == 0
            {
                break;
            }
        }
        drop(to.shutdown(Shutdown::Write));
        drop(from.shutdown(Shutdown::Read));
    }

    fn forward(&self, bytes: &[u8], to: &mut TcpStream, flow: Flow) -> std::io::Result<()> {
        if let Some(recorded) = &mut self.state.lock().unwrap().recorded {
            recorded.entry(flow).or_default().extend(bytes);
        }

        let mut passing = bytes.len();
        if let Some(left) = self.state.lock().unwrap().stalls.get_mut(&flow) {
            passing = passing.min(*left);
            *left -= passing;
        }
        to.write_all(&bytes[..passing])?;

        let is_stalled = |state: &mut State| !state.ended && state.stalls.get(&flow) == Some(&0);
        drop(self.changed.wait_while(self.state.lock().unwrap(), is_stalled).unwrap());
        to.write_all(&bytes[passing..])
    }

    /// Waits until the pair is connected. Returns `false` if the proxies have stopped.
    fn wait_until_open(&self, pair: (usize, usize)) -> bool {
        let state = self.state.lock().unwrap();
        let is_cut = |state: &mut State| !state.ended && state.cut.contains(&pair);
        !self.changed.wait_while(state, is_cut).unwrap().ended
    }

    /// The node whose process owns the other end of the connection.
    fn caller(&self, stream: &TcpStream) -> Option<usize> {
        let sockets = sockets_between(stream.peer_addr().ok()?.port(), stream.local_addr().ok()?.port());
        let processes = self.state.lock().unwrap().processes.clone();
        let owns = |process: &Option<u32>| process.is_some_and(|process| owns_any(process, &sockets));
        processes.iter().position(owns)
    }
}

/// The sockets that connect these ports of 127.0.0.1, named as in the file descriptors of a process.
///
/// The local port alone names no process: Linux gives the same one to several connections if their destinations differ.
fn sockets_between(local: u16, remote: u16) -> Vec<String> {
    let ends = format!(": 0100007F:{local:04X} 0100007F:{remote:04X} ");
    let Ok(table) = File::open("/proc/net/tcp") else { return Vec::new() };
    // The table may have thousands of lines from earlier tests.
    let lines = BufReader::with_capacity(1 << 18, table).lines().map_while(Result::ok);
    let inodes = lines.filter(|line| line.contains(&ends));
    inodes.filter_map(|line| Some(format!("socket:[{}]", line.split_whitespace().nth(9)?))).collect()
}

fn owns_any(process: u32, sockets: &[String]) -> bool {
    let Ok(files) = std::fs::read_dir(format!("/proc/{process}/fd")) else { return false };
    let mut names = files.flatten().filter_map(|file| std::fs::read_link(file.path()).ok());
    names.any(|name| sockets.iter().any(|socket| name.as_os_str() == socket.as_str()))
}
