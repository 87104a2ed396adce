//! Reads the files that a node has quarantined, piece by piece, and marks them as restored.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
#[cfg(feature = "http")]
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tumen_actors::codec::{self, FRAME_LEN_MAX};
use tumen_actors::replication::offline::RestoreMark;
use tumen_actors::store::set_aside;
use tumen_actors::task;
#[cfg(feature = "http")]
use tumen_core::NodeName;

use super::SetAsideData;
#[cfg(feature = "http")]
use crate::node::membership::peer_query::PeerQuery;

/// Maximum length of a piece, in bytes. It shares the data lane with calls.
const PIECE_LEN: u64 = 1 << 20;
/// Maximum wait for a node, whose disk may hang.
#[cfg(feature = "http")]
const RESPONSE_WITHIN: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
struct Request {
    entry: String,
    step: Step,
}

#[derive(Serialize, Deserialize)]
enum Step {
    Read(FilePosition),
    Mark(RestoreMark),
}

/// The reply on the wire. `None`: no piece was requested, or the entry has fewer files.
type PieceReply = Result<Option<FilePiece>, String>;

/// Why a node did not read or mark an entry.
#[derive(Debug, thiserror::Error)]
#[cfg(feature = "http")]
pub(crate) enum RestoreError {
    #[error("it did not answer, or runs a version before 0.1.6")]
    NoAnswer,
    /// The node replied with this reason.
    #[error("{0}")]
    Failed(String),
}

impl SetAsideData {
    /// Reads a piece of one of an entry's files. `None`: the entry has fewer files.
    #[cfg(feature = "http")]
    pub(crate) async fn read(
        &self,
        node: &NodeName,
        entry: String,
        place: FilePosition,
    ) -> Result<Option<FilePiece>, RestoreError> {
        self.ask_for_restore(node, &Request { entry, step: Step::Read(place) }).await
    }

    /// Notes in an entry that its rows were restored.
    #[cfg(feature = "http")]
    pub(crate) async fn mark(
        &self,
        node: &NodeName,
        entry: String,
        mark: RestoreMark,
    ) -> Result<(), RestoreError> {
        self.ask_for_restore(node, &Request { entry, step: Step::Mark(mark) }).await.map(drop)
    }

    #[cfg(feature = "http")]
    async fn ask_for_restore(
        &self,
        node: &NodeName,
        request: &Request,
    ) -> Result<Option<FilePiece>, RestoreError> {
        let request = codec::encode(request);
        let response = if node == self.cluster.own_name() {
            tokio::time::timeout(RESPONSE_WITHIN, self.respond_for_restore(&request))
                .await
                .ok()
                .map(Bytes::from)
        } else {
            self.cluster.ask(node, PeerQuery::READ_SET_ASIDE, &request, RESPONSE_WITHIN).await.ok()
        };

        let response =
            response.and_then(|response| codec::decode::<PieceReply>(&response, FRAME_LEN_MAX).ok());
        response.ok_or(RestoreError::NoAnswer)?.map_err(RestoreError::Failed)
    }

    pub(crate) async fn respond_for_restore(&self, request: &[u8]) -> Vec<u8> {
        let request = codec::decode::<Request>(request, FRAME_LEN_MAX).ok();
        let dir = self.cluster.runtime().replication().data_dir().map(Path::to_owned);
        let work = move || {
            let response: PieceReply = match dir.zip(request) {
                Some((dir, request)) => carry_out(&dir, &request).map_err(|error| error.to_string()),
                None => Err("it has no data directory".to_owned()),
            };
            codec::encode(&response).to_vec()
        };
        task::spawn_blocking_io(work).await.unwrap_or_default()
    }
}

fn carry_out(data_dir: &Path, Request { entry, step }: &Request) -> io::Result<Option<FilePiece>> {
    let parent = data_dir.join(set_aside::DIR_NAME);
    // Only a listed name is joined, so it cannot lead to any other file.
    if !names_in(&parent, fs::FileType::is_dir)?.contains(entry) {
        return Err(io::Error::other("it has no such directory"));
    }
    match step {
        Step::Read(place) => read(&parent.join(entry), *place),
        Step::Mark(mark) => mark.write(&parent.join(entry)).map(|()| None),
    }
}

fn read(dir: &Path, place: FilePosition) -> io::Result<Option<FilePiece>> {
    let mut paths = names_in(dir, fs::FileType::is_file)?;
    for folder in names_in(dir, fs::FileType::is_dir)? {
        paths.extend(
            names_in(&dir.join(&folder), fs::FileType::is_file)?
                .iter()
                .map(|name| format!("{folder}/{name}")),
        );
    }
    let Some(path) = paths.into_iter().nth(place.file) else { return Ok(None) };
    let mut file = File::open(dir.join(&path))?;
    file.seek(SeekFrom::Start(place.offset))?;
    let mut bytes = Vec::new();
    let len = file.take(PIECE_LEN).read_to_end(&mut bytes)?;
    Ok(Some(FilePiece { path, bytes: bytes.into(), is_last: (len as u64) < PIECE_LEN }))
}

fn names_in(dir: &Path, is_wanted: fn(&fs::FileType) -> bool) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if is_wanted(&entry.file_type()?) {
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    names.sort();
    Ok(names)
}

/// The next bytes of a quarantined file.
#[derive(Serialize, Deserialize)]
pub(crate) struct FilePiece {
    /// Relative to its entry.
    pub(crate) path: String,
    pub(crate) bytes: Bytes,
    pub(crate) is_last: bool,
}

/// A place in the files of an entry.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct FilePosition {
    /// Number of a file in the order of their paths.
    pub(crate) file: usize,
    pub(crate) offset: u64,
}
