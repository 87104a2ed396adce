//! The connections of one session, and the bytes that have passed each of them.

use tumen_core::cluster::transport::progress::Sample;

use super::handshake::Lane;
use super::socket::Socket;

/// The number of each connection, with the bytes that a node has written to it.
pub(super) type WrittenBytesReport = Vec<(u64, u64)>;

/// The open connections of a session.
pub(super) struct Connections {
    open: Vec<Entry>,
    /// Bytes that were read from the connections that have closed.
    read_before: u64,
}

struct Entry {
    /// Identifies the connection. Both nodes use the same number.
    number: u64,
    lane: Lane,
    socket: Socket,
}

impl Connections {
    pub(super) fn new(control: Socket) -> Self {
        let mut connections = Self { open: Vec::new(), read_before: 0 };
        connections.add(0, Lane::Control, control);
        connections
    }

    pub(super) fn add(&mut self, number: u64, lane: Lane, socket: Socket) {
        if let Ok((local, remote)) = socket.addresses() {
            tracing::debug!(?lane, %remote, %local, "connection opened");
        }
        self.remove_unused();
        self.open.push(Entry { number, lane, socket });
    }

    /// Returns the report for the peer. A connection that is no longer in use appears for the last time.
    pub(super) fn report(&mut self) -> WrittenBytesReport {
        let report = self.open.iter().map(|entry| (entry.number, entry.socket.bytes_written())).collect();
        self.remove_unused();
        report
    }

    fn remove_unused(&mut self) {
        self.open.retain(|entry| {
            let is_used = entry.socket.in_use();
            if !is_used {
                self.read_before += entry.socket.bytes_read();
            }
            is_used
        });
    }

    /// Compares the peer's report with what has arrived.
    pub(super) fn samples(&self, report: &WrittenBytesReport) -> Vec<Sample> {
        let mut samples = Vec::new();
        for Entry { number, lane, socket } in &self.open {
            let written = report.iter().find(|(reported, _)| reported == number).map(|(_, bytes)| *bytes);
            // Only a bulk connection closes before its session.
            if written.is_none() && *lane != Lane::Bulk {
                continue;
            }
            // Check for unread bytes before reading the count, so that bytes that are read in between don't look
            // missing.
            let has_unread = socket.has_unread();
            samples.push(Sample { connection: *number, written, read: socket.bytes_read(), has_unread });
        }
        samples
    }

    /// Returns whether bytes are missing on a connection that carries the control lane.
    pub(super) fn is_control_stalled(&self, report: &WrittenBytesReport) -> bool {
        let carries_control =
            |sample: &Sample| matches!(self.lane(sample.connection), Some(Lane::Control | Lane::Bypass));
        self.samples(report).iter().any(|sample| sample.is_waiting() && carries_control(sample))
    }

    pub(super) fn lane(&self, number: u64) -> Option<Lane> {
        self.open.iter().find(|entry| entry.number == number).map(|entry| entry.lane)
    }

    /// Returns the bytes that the whole session has read.
    pub(super) fn bytes_read(&self) -> u64 {
        self.read_before + self.open.iter().map(|entry| entry.socket.bytes_read()).sum::<u64>()
    }

    pub(super) fn shut(&mut self, number: u64) {
        let Some(at) = self.open.iter().position(|entry| entry.number == number) else { return };
        let socket = self.open.remove(at).socket;
        self.read_before += socket.bytes_read();
        socket.shut();
    }

    pub(super) fn shut_all(&mut self) {
        self.read_before = self.bytes_read();
        for entry in self.open.drain(..) {
            entry.socket.shut();
        }
    }
}
