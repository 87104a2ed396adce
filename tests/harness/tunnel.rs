//! A tunnel that listens in place of a node and forwards connections to it, like `ssh -L` or a sidecar. It can fail
//! independently of the node.

use std::io::copy;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use super::ports;

/// A tunnel, which closes when it is dropped.
pub struct Tunnel {
    /// The address on which it listens.
    pub address: String,
    streams: Arc<Mutex<Vec<TcpStream>>>,
    ended: Arc<AtomicBool>,
    accepting: Option<JoinHandle<()>>,
}

impl Tunnel {
    /// Forwards all connections to `target`.
    pub fn to(target: &str) -> Self {
        let listener = ports::listen();
        let address = listener.local_addr().unwrap().to_string();
        let streams = Arc::<Mutex<Vec<TcpStream>>>::default();
        let ended = Arc::<AtomicBool>::default();
        let kept = Arc::clone(&streams);
        let is_ended = Arc::clone(&ended);
        let target = target.to_owned();
        let accepting = thread::spawn(move || accept(&listener, &target, &kept, &is_ended));
        Self { address, streams, ended, accepting: Some(accepting) }
    }

    /// Closes all connections and refuses new ones.
    pub fn end(&mut self) {
        let Some(accepting) = self.accepting.take() else { return };
        self.ended.store(true, Ordering::SeqCst);
        // Wakes the accepting thread.
        drop(TcpStream::connect(&self.address));
        drop(accepting.join());
        for stream in self.streams.lock().unwrap().drain(..) {
            drop(stream.shutdown(Shutdown::Both));
        }
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.end();
    }
}

fn accept(listener: &TcpListener, target: &str, kept: &Mutex<Vec<TcpStream>>, ended: &AtomicBool) {
    for near in listener.incoming() {
        if ended.load(Ordering::SeqCst) {
            return;
        }
        let Ok(near) = near else { continue };
        let Ok(far) = TcpStream::connect(target) else { continue };
        drop((near.set_nodelay(true), far.set_nodelay(true)));
        let clone = |stream: &TcpStream| stream.try_clone().expect("descriptors are left");
        kept.lock().unwrap().extend([clone(&near), clone(&far)]);
        for (mut from, mut to) in [(clone(&near), clone(&far)), (far, near)] {
            thread::spawn(move || {
                drop(copy(&mut from, &mut to));
                drop(to.shutdown(Shutdown::Write));
            });
        }
    }
}
