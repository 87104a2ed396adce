//! Removes ractor's announcements of actors from a session, in both directions.
//!
//! ractor_cluster announces each actor whose message is serialisable, such as a `String`, with its name. The peer creates a proxy of
//! 12 KB for it. When that proxy stops, ractor 0.16.5 unregisters the name, **although the name belongs to a local actor**. Only
//! the members of `ractor::pg` groups need proxies, and none needs a name:
//!
//! | Frame | Passes |
//! |---|---|
//! | `Spawn` | never. A `PgJoin` creates its own proxies |
//! | `PgJoin` | without the names |
//! | `Terminate` | only for actors that have joined a group |
//! | all others | unchanged |
//!
//! Incoming frames are filtered too, because a peer may run version 0.2.0.

use std::collections::HashSet;
use std::io;

use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};

use super::outbox::FRAME_LEN_MAX;

/// The first byte of a `NetworkMessage` that has the field `control`.
const CONTROL_TAG: u8 = 3 << 3 | 2;

/// The parts of ractor_cluster's protocol that concern proxies. A frame is a big-endian `u64` with a length, and this message.
#[derive(Message)]
struct NetworkMessage {
    #[prost(message, optional, tag = 3)]
    control: Option<ControlMessage>,
}

#[derive(Message)]
struct ControlMessage {
    #[prost(bytes = "vec", optional, tag = 1)]
    spawn: Option<Vec<u8>>,
    #[prost(message, optional, tag = 2)]
    terminate: Option<Terminate>,
    #[prost(message, optional, tag = 5)]
    pg_join: Option<PgJoin>,
}

#[derive(Message)]
struct Terminate {
    #[prost(uint64, repeated, tag = 1)]
    ids: Vec<u64>,
}

#[derive(Message)]
struct PgJoin {
    #[prost(string, tag = 1)]
    group: String,
    #[prost(message, repeated, tag = 2)]
    actors: Vec<NamelessActor>,
    #[prost(string, tag = 3)]
    scope: String,
}

#[derive(Message)]
struct NamelessActor {
    #[prost(uint64, tag = 1)]
    pid: u64,
}

/// Copies the frames of one direction until either side fails or closes. `len_max` limits a frame, in bytes.
async fn copy(from: impl AsyncRead + Unpin, to: impl AsyncWrite + Unpin, len_max: u64) -> io::Result<()> {
    let mut from = BufReader::new(from);
    let mut to = BufWriter::new(to);
    let mut members = HashSet::new();
    loop {
        let len = from.read_u64().await?;
        if len > len_max {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut frame = vec![0; len as usize];
        from.read_exact(&mut frame).await?;

        if let Some(frame) = filter(frame, &mut members) {
            to.write_u64(frame.len() as u64).await?;
            to.write_all(&frame).await?;
        }
        if !has_whole_frame(from.buffer()) {
            to.flush().await?;
        }
    }
}

fn has_whole_frame(bytes: &[u8]) -> bool {
    bytes.split_first_chunk().is_some_and(|(len, rest)| u64::from_be_bytes(*len) <= rest.len() as u64)
}

/// Connects ractor's end of a session with the socket, until one of them closes.
pub(super) async fn connect(ractor: tokio::io::DuplexStream, socket: super::socket::Socket) {
    let (from_ractor, to_ractor) = tokio::io::split(ractor);
    let sending = async {
        // The peer's last frames may still be unread after a failed write, so only the other direction ends the session.
        drop(copy(from_ractor, socket.clone(), u64::MAX).await);
        std::future::pending::<()>().await;
    };

    tokio::select! {
        _ = copy(socket.clone(), to_ractor, FRAME_LEN_MAX) => {}
        () = sending => {}
    }
}

/// Returns what remains of a frame. `members` has the actors for which the receiver has a proxy.
fn filter(frame: Vec<u8>, members: &mut HashSet<u64>) -> Option<Vec<u8>> {
    if frame.first() != Some(&CONTROL_TAG) {
        return Some(frame);
    }
    // ractor closes the session after a malformed frame.
    let Ok(NetworkMessage { control: Some(mut control) }) = NetworkMessage::decode(&*frame) else {
        return Some(frame);
    };

    if control.spawn.is_some() {
        return None;
    }
    if let Some(join) = &control.pg_join {
        members.extend(join.actors.iter().map(|actor| actor.pid));
    } else if let Some(terminate) = &mut control.terminate {
        terminate.ids.retain(|id| members.remove(id));
        if terminate.ids.is_empty() {
            return None;
        }
    } else {
        return Some(frame);
    }
    Some(NetworkMessage { control: Some(control) }.encode_to_vec())
}
