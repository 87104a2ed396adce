//! Local ports that are reserved for one test process.
//!
//! A port that is found free, closed and opened again later may be taken in the meantime. Therefore each test process locks
//! blocks of ports until its end, and uses each port of them only once.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use parking_lot::Mutex;
use tokio::net::TcpSocket;

/// Distance from a node's HTTP port to its cluster port, if only the HTTP port is configured.
const CLUSTER_ABOVE_HTTP: u16 = 10_000;

/// The lower port of the first pair. All pairs lie below the usual range of ephemeral ports, so that a restarted node finds
/// its port free.
const FIRST: u16 = 11_000;

/// Number of pairs per locked block, and number of blocks.
const BLOCK: u16 = 50;
const BLOCKS: u16 = 200;

static ALLOCATOR: Mutex<PortAllocator> =
    Mutex::new(PortAllocator { locks: Vec::new(), pairs: 0..0, spare: None });

struct PortAllocator {
    /// The locked blocks, held until the process exits.
    locks: Vec<File>,
    /// The lower ports of the newest block that are still unused.
    pairs: std::ops::Range<u16>,
    /// The upper port of a pair whose lower port is in use.
    spare: Option<u16>,
}

impl PortAllocator {
    fn pair(&mut self) -> u16 {
        loop {
            if let Some(port) = self.pairs.next() {
                if is_free(port) && is_free(port + CLUSTER_ABOVE_HTTP) {
                    return port;
                }
                continue;
            }
            self.lock_block();
        }
    }

    fn lock_block(&mut self) {
        // Each test that opens connections comes here first.
        crate::system::raise_open_files();
        let dir = std::env::temp_dir().join("tumen-test-ports");
        std::fs::create_dir_all(&dir).unwrap();
        // Each process begins at a different block, because the ports of a process that has just exited may not be free
        // yet.
        let begin = u16::try_from(std::process::id() % u32::from(BLOCKS)).unwrap();
        for block in (0..BLOCKS).map(|nth| (begin + nth) % BLOCKS) {
            let lock = File::create(dir.join(format!("{block}.lock"))).unwrap();
            if lock.try_lock().is_ok() {
                self.locks.push(lock);
                let first = FIRST + block * BLOCK;
                self.pairs = first..first + BLOCK;
                return;
            }
        }
        panic!("all {BLOCKS} blocks of ports are taken by processes of tests: are some left over?");
    }
}

/// The socket never listens. A process that another thread is starting has a copy of each socket until it runs its program,
/// and the copy of a listening one would keep the port in use.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().expect("descriptors are left");
    socket.set_reuseaddr(true).expect("the option exists for every TCP socket");
    socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).is_ok()
}

fn address(port: u16) -> String {
    format!("{}:{port}", Ipv4Addr::LOCALHOST)
}

/// A local address that no other test uses.
pub fn take() -> String {
    let mut allocator = ALLOCATOR.lock();
    if let Some(spare) = allocator.spare.take().filter(|port| is_free(*port)) {
        return address(spare);
    }
    let port = allocator.pair();
    allocator.spare = Some(port + CLUSTER_ABOVE_HTTP);
    address(port)
}

/// An HTTP address whose derived cluster port is reserved as well.
pub fn take_pair() -> String {
    address(ALLOCATOR.lock().pair())
}

/// A listener on a port that no other test uses.
pub fn listen() -> TcpListener {
    TcpListener::bind(take()).expect("a port of this process's own is free")
}
