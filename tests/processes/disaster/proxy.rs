//! A proxy that lets a test act at one request of the command.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;

use tumen_harness::ports;

/// Passes connections on to a node, and returns the proxy's address. Each request that begins with `held` yields a value, and
/// waits until the test has dropped it.
pub(super) fn start(node: &str, held: &'static str) -> (String, Receiver<Sender<()>>) {
    let listener = ports::listen();
    let address = listener.local_addr().unwrap().to_string();
    let (sender, requests) = mpsc::channel();
    let node = node.to_owned();
    thread::spawn(move || run(&listener, &node, held, &sender));
    (address, requests)
}

fn run(listener: &TcpListener, node: &str, held: &'static str, requests: &Sender<Sender<()>>) {
    for mut client in listener.incoming().flatten() {
        let Ok(mut server) = TcpStream::connect(node) else { continue };
        let mut from_server = server.try_clone().unwrap();
        let mut to_client = client.try_clone().unwrap();
        thread::spawn(move || {
            drop(io::copy(&mut from_server, &mut to_client));
            drop(to_client.shutdown(Shutdown::Both));
        });

        let requests = requests.clone();
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(len @ 1..) = client.read(&mut buffer) {
                if buffer.starts_with(held.as_bytes()) {
                    let (waiting, ended) = mpsc::channel();
                    drop(requests.send(waiting));
                    _ = ended.recv();
                }
                if server.write_all(&buffer[..len]).is_err() {
                    break;
                }
            }
            drop(server.shutdown(Shutdown::Both));
        });
    }
}
