//! A name server for the hosts of one test. It answers each name with the same addresses, like a headless service.

use std::net::UdpSocket;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// The test's end of the first host's link. All hosts reach it.
const ADDRESS: &str = "10.77.0.1";
const HEADER_LEN: usize = 12;
/// A record up to its address: the name of the question, type A, class IN, no lifetime, and four bytes of data.
const RECORD: [u8; 12] = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4];

/// The server. It runs as long as the test.
#[derive(Default)]
pub struct NameServer {
    listed: Arc<Mutex<Vec<usize>>>,
}

impl NameServer {
    /// Starts the server, and makes it the only one in the test's namespaces.
    pub fn start(dir: &Path) -> Self {
        let file = dir.join("resolv.conf");
        super::run(
            None,
            &format!("echo nameserver {ADDRESS} > {file:?}; mount --bind {file:?} /etc/resolv.conf"),
        );

        let server = Self::default();
        let listed = Arc::clone(&server.listed);
        let socket = UdpSocket::bind((ADDRESS, 53)).unwrap();
        std::thread::spawn(move || {
            let mut query = [0; 512];
            while let Ok((len, client)) = socket.recv_from(&mut query) {
                drop(socket.send_to(&answer(&query[..len], &listed.lock().unwrap()), client));
            }
        });
        server
    }

    /// Answers with the addresses of these hosts from now on.
    pub fn list(&self, hosts: impl IntoIterator<Item = usize>) {
        *self.listed.lock().unwrap() = hosts.into_iter().collect();
    }
}

fn answer(query: &[u8], hosts: &[usize]) -> Vec<u8> {
    let question = &query[HEADER_LEN..];
    let asks_for_ipv4 = question.ends_with(&[0, 1, 0, 1]);
    let hosts = if asks_for_ipv4 { hosts } else { &[] };

    let mut answer = vec![query[0], query[1], 0x85, 0x80, 0, 1, 0, hosts.len() as u8, 0, 0, 0, 0];
    answer.extend(question);
    for host in hosts {
        answer.extend(RECORD);
        answer.extend([10, 77, *host as u8, 2]);
    }
    answer
}
