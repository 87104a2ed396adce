//! Reads the files that a node has set aside, piece by piece.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tumen_actors::codec::{self, FRAME_LEN_MAX};
use tumen_actors::store::set_aside;
use tumen_actors::transport::Service;
use tumen_core::NodeName;

use crate::http::lost_rows::FilePiece;
use crate::node::handle::Node;

/// Beginning of a request. An encoded [`Place`] follows.
pub(super) const ASK_PIECE: &[u8] = b"set-aside read ";
/// Maximum length of a piece, in bytes. It shares the data lane with calls.
const PIECE_LEN: u64 = 1 << 20;
/// Maximum wait for a node, whose disk may hang.
const READ_WITHIN: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
struct Place {
    entry: String,
    /// Number of a file in the order of their paths. No path of the caller is ever opened.
    file: usize,
    offset: u64,
}

/// `None`: the entry has fewer files.
type Answer = Result<Option<FilePiece>, String>;

impl Node {
    /// Reads a piece of the file with this number.
    pub(crate) async fn read_set_aside(
        &self,
        node: &NodeName,
        entry: &str,
        file: usize,
        offset: u64,
    ) -> Answer {
        let place = codec::encode(&Place { entry: entry.to_owned(), file, offset });
        let answer = if node == self.name() {
            tokio::time::timeout(READ_WITHIN, self.answer_piece(&place)).await.ok().map(Bytes::from)
        } else {
            let request = [ASK_PIECE, &place[..]].concat();
            let transport = self.runtime().transport();
            transport
                .call(node, Service::Load, READ_WITHIN, |body| body.extend_from_slice(&request))
                .await
                .ok()
        };
        answer
            .and_then(|answer| codec::decode::<Answer>(&answer, FRAME_LEN_MAX).ok())
            .unwrap_or_else(|| Err("it did not answer, or runs a version before 0.1.4".to_owned()))
    }

    pub(super) async fn answer_piece(&self, place: &[u8]) -> Vec<u8> {
        let place = codec::decode::<Place>(place, FRAME_LEN_MAX).ok();
        let dir = self.runtime().replication().data_dir().map(Path::to_owned);
        let work = move || {
            let answer: Answer = match dir.zip(place) {
                Some((dir, place)) => read(&dir, &place).map_err(|error| error.to_string()),
                None => Err("it has no data directory".to_owned()),
            };
            codec::encode(&answer).to_vec()
        };
        tokio::task::spawn_blocking(work).await.unwrap_or_default()
    }
}

fn read(data_dir: &Path, place: &Place) -> io::Result<Option<FilePiece>> {
    let parent = data_dir.join(set_aside::DIR_NAME);
    if !names_in(&parent, fs::FileType::is_dir)?.contains(&place.entry) {
        return Err(io::Error::other("it has no such directory"));
    }
    let dir = parent.join(&place.entry);
    let mut paths = names_in(&dir, fs::FileType::is_file)?;
    for folder in names_in(&dir, fs::FileType::is_dir)? {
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
