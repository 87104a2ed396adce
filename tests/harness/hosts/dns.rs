//! A name server for the hosts of one test. It resolves each name to the same addresses, like a headless service.

use std::net::{Ipv6Addr, UdpSocket};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The test's end of the first host's link. All hosts reach it.
const ADDRESS: &str = "10.77.0.1";
const HEADER_LEN: usize = 12;
const TYPE_A: u8 = 1;
const TYPE_AAAA: u8 = 28;

/// The server. It runs as long as the test.
#[derive(Default)]
pub struct NameServer {
    zone: Arc<Mutex<Zone>>,
}

#[derive(Clone, Default)]
struct Zone {
    hosts: Vec<usize>,
    has_ipv6: bool,
    delay: Duration,
}

impl NameServer {
    /// Starts the server, and makes it the only one in the test's namespaces.
    pub fn start(dir: &Path) -> Self {
        let file = dir.join("resolv.conf");
        std::fs::write(&file, format!("nameserver {ADDRESS}\noptions timeout:10\n")).unwrap();
        super::run(None, &format!("mount --bind {file:?} /etc/resolv.conf"));

        let server = Self::default();
        let zone = Arc::clone(&server.zone);
        let socket = Arc::new(UdpSocket::bind((ADDRESS, 53)).unwrap());
        std::thread::spawn(move || {
            let mut query = [0; 512];
            while let Ok((len, client)) = socket.recv_from(&mut query) {
                let zone = zone.lock().unwrap().clone();
                let socket = Arc::clone(&socket);
                std::thread::spawn(move || {
                    std::thread::sleep(zone.delay);
                    drop(socket.send_to(&answer(&query[..len], &zone), client));
                });
            }
        });
        server
    }

    /// Responds with the addresses of these hosts from now on.
    pub fn list(&self, hosts: impl IntoIterator<Item = usize>) {
        self.zone.lock().unwrap().hosts = hosts.into_iter().collect();
    }

    /// Responds only with the addresses of [`Hosts::use_ipv6`](super::Hosts::use_ipv6) from now on.
    pub fn use_ipv6(&self) {
        self.zone.lock().unwrap().has_ipv6 = true;
    }

    /// Delays each answer from now on.
    pub fn delay(&self, delay: Duration) {
        self.zone.lock().unwrap().delay = delay;
    }
}

fn answer(query: &[u8], zone: &Zone) -> Vec<u8> {
    let question = &query[HEADER_LEN..];
    let kind = if zone.has_ipv6 { TYPE_AAAA } else { TYPE_A };
    let hosts = if question.ends_with(&[0, kind, 0, 1]) { &zone.hosts[..] } else { &[] };

    let mut answer = vec![query[0], query[1], 0x85, 0x80, 0, 1, 0, hosts.len() as u8, 0, 0, 0, 0];
    answer.extend(question);
    for host in hosts {
        let address = match zone.has_ipv6 {
            true => Ipv6Addr::new(0xfd00, 0x77, *host as u16, 0, 0, 0, 0, 2).octets().to_vec(),
            false => vec![10, 77, *host as u8, 2],
        };
        // The name of the question, the type, class IN, no lifetime, and the length of the data.
        answer.extend([0xc0, 12, 0, kind, 0, 1, 0, 0, 0, 0, 0, address.len() as u8]);
        answer.extend(address);
    }
    answer
}
