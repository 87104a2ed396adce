//! Turns the rows that a cluster has lost, and that its nodes have quarantined, into the records of a backup.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Component, Path, PathBuf};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tumen_actors::replication::offline::LostRows;
use tumen_actors::table::OlderRows;
use tumen_actors::table::lost_rows::Difference;
use tumen_actors::{codec, private_files};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::entities::WORKER_KIND;
use tumen_core::table::{Row, put_sized};

use super::records::{PartRecord, text};
use super::salvage::load_values;
use crate::message::backup::encode_backup;
use crate::node::backup::entity_export::entity_parts;
use crate::node::recovery::set_aside::restoring::FilePiece;
use crate::worker::Worker;
use crate::worker::kv::{Change, Kv};

/// A part of a response, which follows its length (u32).
#[derive(Serialize, Deserialize)]
pub(crate) enum Frame {
    End,
    Failed(String),
    File(FilePiece),
    /// The next cells of a table.
    Rows(Bytes),
    Snapshot(Box<Snapshot>),
}

/// A result of [`compare`].
#[derive(Debug)]
pub enum Finding {
    /// A record that is to be written.
    Record {
        /// Its kind of worker.
        kind: &'static str,
        /// Its line.
        line: Vec<u8>,
    },
    /// See [`Difference::MaybeOutdated`].
    MaybeOutdated(String),
    /// See [`Difference::Changed`].
    Changed(String),
}

impl Frame {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_sized(&mut bytes, &codec::encode_state(self).expect("a frame is far shorter than a state"));
        bytes
    }

    fn read(from: &mut impl Read) -> io::Result<Self> {
        let mut len = [0; 4];
        from.read_exact(&mut len)?;
        let mut bytes = Vec::new();
        from.take(u32::from_le_bytes(len).into()).read_to_end(&mut bytes)?;
        match codec::read_state(&bytes).map_err(|_| unexpected())? {
            Self::Failed(reason) => Err(io::Error::other(reason)),
            frame => Ok(frame),
        }
    }
}

/// Writes the response to `GET /cluster/set-aside/{node}/{name}` into a new directory. `on_written` receives numbers of bytes.
///
/// # Errors
/// The response is incomplete, or a file cannot be written.
pub fn download(mut response: impl Read, to: &Path, on_written: impl Fn(u64)) -> io::Result<()> {
    private_files::create_dir_all(to)?;
    let mut open: Option<File> = None;
    loop {
        let piece = match Frame::read(&mut response)? {
            Frame::End => return Ok(()),
            Frame::File(piece)
                if Path::new(&piece.path).components().all(|it| matches!(it, Component::Normal(_))) =>
            {
                piece
            }
            _ => return Err(unexpected()),
        };
        let path = to.join(&piece.path);
        private_files::create_dir_all(path.parent().unwrap_or(to))?;
        let mut file = open.map_or_else(|| private_files::create(&path), Ok)?;
        file.write_all(&piece.bytes)?;
        on_written(piece.bytes.len() as u64);
        open = (!piece.is_last).then_some(file);
    }
}

/// Reads downloaded directories, with the response to `GET /backup/rows`.
///
/// # Errors
/// The response is incomplete, or a directory may not be read. Damage is no error.
pub fn read(dirs: &[PathBuf], mut response: impl Read) -> io::Result<Vec<LostRows>> {
    let Frame::Snapshot(snapshot) = Frame::read(&mut response)? else { return Err(unexpected()) };
    LostRows::read(dirs, &snapshot, load_values)
}

/// Compares a partition with the response to `GET /backup/rows/{partition}`. `scratch` receives temporary files.
///
/// # Errors
/// The response is incomplete, or a file or `sink` fails.
pub fn compare(
    rows: LostRows,
    mut response: impl Read,
    older_rows: OlderRows,
    scratch: &Path,
    mut sink: impl FnMut(Finding) -> io::Result<()>,
) -> io::Result<()> {
    let pages = std::iter::from_fn(|| match Frame::read(&mut response) {
        Ok(Frame::End) => None,
        Ok(Frame::Rows(cells)) => Some(Ok(cells)),
        Ok(_) => Some(Err(unexpected())),
        Err(error) => Some(Err(error)),
    });

    let parts = rows.compare(pages, older_rows, scratch, &mut |difference| {
        sink(match difference {
            Difference::Value(row) => value_record(&row)?,
            Difference::Entity(entity) => record(WORKER_KIND, entity.id().as_bytes(), entity.as_bytes())?,
            Difference::MaybeOutdated(name) => Finding::MaybeOutdated(name),
            Difference::Changed(name) => Finding::Changed(name),
        })
    })?;

    for part in parts {
        let page = entity_parts(vec![part.map_err(io::Error::other)?], None).map_err(io::Error::other)?;
        page.parts.iter().try_for_each(|part| sink(record(WORKER_KIND, &part.key, &part.change)?))?;
    }
    Ok(())
}

fn value_record(row: &Row) -> io::Result<Finding> {
    let change =
        if row.is_deletion() { Change::Unset(Bytes::copy_from_slice(row.key())) } else { Change::of(row) };
    record(Kv::KIND, row.key(), &encode_backup(&change).map_err(io::Error::other)?)
}

fn record(kind: &'static str, key: &[u8], change: &[u8]) -> io::Result<Finding> {
    let mut line = serde_json::to_vec(&PartRecord { key: text(key), change: text(change) })?;
    line.push(b'\n');
    Ok(Finding::Record { kind, line })
}

fn unexpected() -> io::Error {
    io::Error::other("the response is incomplete, or another version of tumen sent it")
}
