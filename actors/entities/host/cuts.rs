//! One partition's share of a [cut](CutStep): it stops accepting letters for a moment, and keeps a copy of its entities and
//! letters until a backup has read it. The copy shares its bytes with the table.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::export::ExportPart;
use tumen_core::entities::mail::requests::{CUT_LOST, CutPage, CutStep, Held};
use tumen_core::entities::mail::{Number, Tray};
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::table::{CollectionId, Row};

use super::EntityHost;
use crate::clock::random_u64;
use crate::codec;
use crate::entities::exports::{KEPT_FOR, PART_LEN};
use crate::entities::mail::letters;
use crate::entities::store::{encode_reply, malformed};
use crate::table::Reader;

/// Number of cuts that a partition keeps. One more replaces the one that would expire first.
const CUTS_MAX: usize = 4;
/// Time after which a partition accepts letters again without having been released.
const HELD_FOR: Duration = Duration::from_secs(10);

/// The cuts of a partition, by their ids.
#[derive(Default)]
pub(super) struct Cuts(BTreeMap<u64, Cut>);

struct Cut {
    token: u64,
    stage: Stage,
    parts: Option<Vec<Part>>,
    expires_at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Held,
    Released,
}

enum Part {
    Record(EntityRecord),
    Items(EntityRecord, CollectionId, Vec<Row>),
    Letter(Tray, Number, Bytes),
}

impl Cuts {
    pub(super) fn is_holding(&self, now: Instant) -> bool {
        self.0.values().any(|cut| cut.stage == Stage::Held && now < cut.expires_at)
    }

    /// Drops the cuts that nobody uses. Returns the time at which the next one expires.
    pub(super) fn expire(&mut self, now: Instant) -> Option<Instant> {
        self.0.retain(|_, cut| now < cut.expires_at);
        self.0.values().map(|cut| cut.expires_at).min()
    }

    fn hold(&mut self, now: Instant, id: u64) -> u64 {
        let first = self.0.iter().min_by_key(|(_, cut)| cut.expires_at).map(|(id, _)| *id);
        if let Some(first) = first.filter(|_| self.0.len() >= CUTS_MAX && !self.0.contains_key(&id)) {
            self.0.remove(&first);
        }
        let new = || Cut { token: random_u64(), stage: Stage::Held, parts: None, expires_at: now + HELD_FOR };
        self.0.entry(id).or_insert_with(new).token
    }
}

impl EntityHost {
    /// Answers a [`CutStep`].
    pub(super) fn handle_cut(&mut self, body: &[u8]) -> Reply {
        let (id, step): (u64, CutStep) = codec::decode_body(body).map_err(|_| malformed())?;
        let now = self.now.0;
        self.cuts.expire(now);
        self.mail.is_active = true;
        match (step, self.cuts.0.get_mut(&id)) {
            (CutStep::Hold, _) => {
                let token = self.cuts.hold(now, id);
                return encode_reply(&Held { token, accepted: self.mail.marks.accepted.clone() });
            }
            (CutStep::Copy { token, accepted }, Some(cut)) if cut.token == token => {
                let partition = self.services.slot.fence().partition.index;
                cut.parts.get_or_insert_with(|| copy(&self.records.read(), partition, &accepted));
            }
            (CutStep::Release { token }, Some(cut)) if cut.token == token && cut.parts.is_some() => {
                (cut.stage, cut.expires_at) = (Stage::Released, now + KEPT_FOR);
            }
            (CutStep::Keep, Some(cut)) if cut.stage == Stage::Released => cut.expires_at = now + KEPT_FOR,
            (
                CutStep::Read { from },
                Some(Cut { stage: Stage::Released, parts: Some(parts), expires_at, .. }),
            ) => {
                *expires_at = now + KEPT_FOR;
                return encode_reply(&page(parts.get(from as usize..).ok_or_else(malformed)?)?);
            }
            (CutStep::End, _) => drop(self.cuts.0.remove(&id)),
            _ => return Err(CallError::Rejected(CUT_LOST.into())),
        }
        Ok(Bytes::new())
    }
}

/// Copies a partition. Letters in its outbox become letters in their receivers' inboxes, unless those have `accepted` them.
fn copy(reader: &Reader<'_>, partition: u32, accepted: &BTreeMap<u32, Number>) -> Vec<Part> {
    let mut parts = Vec::new();
    for record in reader.all_entities() {
        let record =
            if record.has_collections() { record.with_mark(random_u64().max(1)) } else { record.clone() };
        parts.push(Part::Record(record.clone()));
        for collection in record.collections() {
            let mut len = PART_LEN;
            for item in reader.all_items(collection) {
                if len >= PART_LEN {
                    parts.push(Part::Items(record.clone(), collection, Vec::new()));
                    len = 0;
                }
                if let Some(Part::Items(_, _, items)) = parts.last_mut() {
                    items.push(item.clone());
                    len += item.as_bytes().len();
                }
            }
        }
    }
    for (nth, (tray, number, letter)) in
        (0..).zip(Tray::COLLECTIONS.into_iter().flat_map(|id| letters(reader, id)))
    {
        match tray {
            Tray::Outbox(target) if Some(&number) <= accepted.get(&target) => {}
            Tray::Outbox(_) => {
                parts.push(Part::Letter(Tray::Inbox, Number::restored(false, partition, nth), letter));
            }
            tray => parts.push(Part::Letter(tray, Number::restored(true, partition, nth), letter)),
        }
    }
    parts
}

fn page(rest: &[Part]) -> Result<CutPage, CallError> {
    let (mut parts, mut len) = (Vec::new(), 0);
    for part in rest {
        let bytes = match part {
            _ if len >= PART_LEN => break,
            Part::Record(record) => Bytes::from_owner(record.clone()),
            Part::Items(record, collection, items) => ExportPart::of_items(record, *collection, items.iter()),
            Part::Letter(tray, number, letter) => {
                ExportPart::of_letter(*tray, *number, letter).ok_or_else(malformed)?
            }
        };
        len += bytes.len();
        parts.push(bytes);
    }
    Ok(CutPage { more: parts.len() < rest.len(), parts })
}
