//! A network device that returns each packet after a delay. Many kernels don't have `netem`, which does the same.

use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{Read, Write};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

/// Number of delayed packets. The kernel drops further ones.
const PACKETS_MAX: usize = 4096;
const TUNSETIFF: Opcode = opcode::write::<i32>(b'T', 202);
/// `IFF_TUN | IFF_NO_PI`: IP packets without a further header.
const FLAGS: u16 = 0x1001;

/// Creates the device. It keeps the order of the packets, and lasts as long as the process.
pub(super) fn start(name: &str, least: Duration, jitter: Duration) {
    let mut reader = create_device(name);
    let mut writer = reader.try_clone().unwrap();
    let (queue, queued) = mpsc::sync_channel(PACKETS_MAX);
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        let random = RandomState::new();
        while let Ok(len) = reader.read(&mut buffer) {
            let now = Instant::now();
            let due = now + least + jitter * (random.hash_one(now) % 1000) as u32 / 1000;
            queue.send((due, buffer[..len].to_vec())).unwrap();
        }
    });
    thread::spawn(move || {
        for (due, packet) in queued {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            writer.write_all(&packet).unwrap();
        }
    });
}

#[allow(unsafe_code, reason = "only an ioctl attaches a file to a TUN device")]
fn create_device(name: &str) -> File {
    let device = File::options().read(true).write(true).open("/dev/net/tun");
    let device = device.expect("this machine cannot delay packets without /dev/net/tun");
    // `struct ifreq`: a name in 16 bytes, then the flags.
    let mut request = [0_u8; 40];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[16..18].copy_from_slice(&FLAGS.to_ne_bytes());
    // SAFETY: TUNSETIFF reads and writes one `struct ifreq`, which has at most 40 bytes.
    unsafe { ioctl(&device, Updater::<TUNSETIFF, _>::new(&mut request)) }.unwrap();
    device
}
