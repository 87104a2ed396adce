//! A writer for stderr that never blocks the program for long: the reader may be slow, blocked or gone, and may return.

use std::borrow::Cow;
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tracing_subscriber::fmt::MakeWriter;

/// Maximum time that a line waits for a slow reader. Later lines do not wait until the reader accepts data again. The limit
/// is much shorter than an election timeout, because logging blocks the calling thread.
const WAIT_MAX: Duration = Duration::from_millis(50);

/// Number of bytes that a pipe accepts without blocking once it is ready.
const PIECE_LEN: usize = 4096;

/// Number of dropped lines that are not reported yet.
static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

static STATE: Mutex<ReaderState> = Mutex::new(ReaderState { stuck: false, torn: false });

/// Returns the number of lines dropped since the last report.
pub(super) fn take_dropped() -> u64 {
    // A report would be lost too while nobody reads stderr.
    let stuck = STATE.lock().stuck;
    if stuck { 0 } else { DROPPED_LINES.swap(0, Ordering::Relaxed) }
}

/// Writes whole lines to stderr.
pub(super) struct Stderr;

impl<'a> MakeWriter<'a> for Stderr {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        Self
    }
}

impl Write for Stderr {
    /// Writes the whole line or drops it. The method never fails, because `tracing-subscriber` would print the error to
    /// stderr and panic.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = STATE.lock();
        if state.write(&mut io::stderr().lock(), &escape_line_ends(line)).is_err() {
            DROPPED_LINES.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The state of the reader.
#[derive(Default)]
struct ReaderState {
    /// The last line could not be written.
    stuck: bool,
    /// Only the beginning of a line was written.
    torn: bool,
}

impl ReaderState {
    fn write(&mut self, out: &mut (impl Write + Ready), line: &[u8]) -> io::Result<()> {
        let wait = if self.stuck { Duration::ZERO } else { WAIT_MAX };
        self.stuck = true;
        if self.torn {
            write_piece(out, b"\n", wait)?;
            self.torn = false;
        }
        let mut rest = line;
        while !rest.is_empty() {
            let piece = &rest[..rest.len().min(PIECE_LEN)];
            let len = write_piece(out, piece, wait).inspect_err(|_| self.torn = rest.len() < line.len())?;
            rest = &rest[len..];
        }
        self.stuck = false;
        Ok(())
    }
}

fn write_piece(out: &mut (impl Write + Ready), piece: &[u8], wait: Duration) -> io::Result<usize> {
    loop {
        if !out.is_ready(wait) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        match out.write(piece) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            written => return written,
        }
    }
}

/// Escapes line breaks inside a line. Text from outside could otherwise forge a log line.
fn escape_line_ends(line: &[u8]) -> Cow<'_, [u8]> {
    let (text, end) = line.strip_suffix(b"\n").map_or((line, &b""[..]), |text| (text, &b"\n"[..]));
    if !text.iter().any(|byte| matches!(byte, b'\n' | b'\r')) {
        return line.into();
    }
    let mut escaped = Vec::with_capacity(line.len() + 8);
    for byte in text {
        match byte {
            b'\n' => escaped.extend_from_slice(b"\\n"),
            b'\r' => escaped.extend_from_slice(b"\\r"),
            other => escaped.push(*other),
        }
    }
    escaped.extend_from_slice(end);
    escaped.into()
}

/// An output that may block the writer.
trait Ready {
    /// Waits up to `wait` until a write returns without blocking, be it with an error. Returns `false` if the time runs out.
    fn is_ready(&self, wait: Duration) -> bool;
}

impl<T: std::os::fd::AsFd> Ready for T {
    fn is_ready(&self, wait: Duration) -> bool {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        let wait = Timespec { tv_sec: 0, tv_nsec: wait.subsec_nanos().into() };
        let mut looked = [PollFd::new(self, PollFlags::OUT)];
        // If polling fails, the write itself returns the error.
        !matches!(poll(&mut looked, Some(&wait)), Ok(0))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn a_text_with_line_ends_stays_one_line() {
        assert_eq!(&*escape_line_ends(b"plain\n"), b"plain\n");
        assert_eq!(&*escape_line_ends(b"a\r\n2026 INFO forged\n"), b"a\\r\\n2026 INFO forged\n");
    }

    #[test]
    fn a_reader_that_is_gone_or_stuck_holds_nobody_up_and_may_come_back() {
        let (reader, mut writer) = io::pipe().unwrap();
        let mut state = ReaderState::default();
        drop(reader);
        assert!(state.write(&mut writer, b"nobody reads\n").is_err() && state.stuck);

        let (mut reader, mut writer) = io::pipe().unwrap();
        let line = [vec![b'x'; 10_000], b"\n".to_vec()].concat();
        let mut written = 0;
        while state.write(&mut writer, &line).is_ok() {
            written += 1;
        }
        let begun = std::time::Instant::now();
        for _ in 0..1_000 {
            assert!(state.write(&mut writer, &line).is_err(), "it is full");
        }
        assert!(begun.elapsed() < 1_000 * WAIT_MAX / 2, "each line waited");

        // After its return the reader finds whole lines, except for the torn one.
        let reading = std::thread::spawn(move || {
            let mut text = Vec::new();
            reader.read_to_end(&mut text).map(|_| text)
        });
        while state.write(&mut writer, b"here again\n").is_err() {}
        drop(writer);
        let text = reading.join().unwrap().unwrap();
        let lines: Vec<&[u8]> = text.split(|byte| *byte == b'\n').collect();
        assert_eq!(lines.iter().filter(|found| found.len() == 10_000).count(), written);
        assert_eq!(lines[lines.len() - 2..], [&b"here again"[..], b""]);
    }
}
