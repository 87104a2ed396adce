//! Keeps the copy of a former cluster until an operator deletes it.
//!
//! It lies in the place of a part, so it needs no further record or right. Its text is that of a whole copy, so an operator
//! restores it by putting it back into the head.

use tumen_core::time::UnixMillis;

use super::{FetchedCopy, Form, LOG_TARGET, Store};
use crate::node::arbiter::cluster_copy::places::{CopyFailure, HEAD, Overwrite};
use crate::node::arbiter::cluster_copy::text::{Header, UNREADABLE, is_former_copy};

impl Store {
    /// Saves the copy that was `fetched` in another place. Returns what the caller may then replace.
    pub(crate) async fn set_aside(&self, fetched: FetchedCopy) -> Result<FetchedCopy, CopyFailure> {
        if self.places.for_parts().is_empty() {
            tracing::warn!(target: LOG_TARGET, "copy of a former cluster is overwritten, because the arbiter has no places for parts");
            return Ok(fetched);
        }

        let fetched = self.join_parts(fetched).await?;
        let text = self.former_text(&fetched).await?;
        let mut usable = Vec::new();
        for place in self.places.for_parts() {
            let record = self.places.peek(place).await?;
            let Some(former) = record.as_ref().filter(|it| is_former_copy(&it.text)) else {
                usable.push((place, record.map(|it| it.version)));
                continue;
            };
            // Another node or an earlier attempt may have saved it.
            if text.starts_with(&former.text)
                && self.places.read(place).await?.is_some_and(|(_, it)| *it == text)
            {
                return Ok(fetched);
            }
        }

        // The serving cluster's copy keeps at least one place.
        let [_, .., (place, version)] = &usable[..] else { return Err(CopyFailure::NoPlaceForFormer) };
        if text.len() > self.len_max {
            return Err(CopyFailure::NoPlaceForFormer);
        }
        // A newer head could name that place. A writer after this check changes the place's version.
        if self.places.peek(HEAD).await?.map(|it| it.version) != fetched.version {
            return Err(CopyFailure::Outrun);
        }

        self.places.overwrite(*place, version.as_deref(), &text, Overwrite::SettingAside).await?;
        tracing::warn!(target: LOG_TARGET, place, "copy of a former cluster set aside, see `tumen cluster former-copies`");
        Ok(fetched)
    }

    /// Returns the place and the time of each former copy. An unreadable one has no time.
    pub(crate) async fn former_copies(&self) -> Result<Vec<(usize, Option<UnixMillis>)>, CopyFailure> {
        let mut copies = Vec::new();
        for place in self.places.for_parts() {
            if let Some(record) = self.places.peek(place).await?
                && is_former_copy(&record.text)
            {
                copies.push((place, Header::parse(&record.text).and_then(|it| it.time)));
            }
        }
        Ok(copies)
    }

    /// Returns false if the place has no former copy.
    pub(crate) async fn delete_former(&self, place: usize) -> Result<bool, CopyFailure> {
        if place == HEAD {
            return Ok(false);
        }
        let Some(record) = self.places.peek(place).await?.filter(|it| is_former_copy(&it.text)) else {
            return Ok(false);
        };
        self.places.overwrite(place, Some(&record.version), "", Overwrite::Deletion).await?;
        Ok(true)
    }

    /// Rewrites a readable copy as one text, which frees the places of its parts.
    async fn join_parts(&self, mut fetched: FetchedCopy) -> Result<FetchedCopy, CopyFailure> {
        if fetched.stored.has_form(Form::Whole) {
            return Ok(fetched);
        }
        let Some(copy) = fetched.copy.take() else { return Ok(fetched) };

        let time = fetched.time().unwrap_or_default();
        let whole = self.replace(fetched, copy, time, Form::Whole, Overwrite::Update).await?;
        let fetched = self.read().await?;
        if fetched.stored.id == whole.id { Ok(fetched) } else { Err(CopyFailure::Outrun) }
    }

    async fn former_text(&self, fetched: &FetchedCopy) -> Result<String, CopyFailure> {
        if fetched.copy.is_some() {
            return Ok(fetched.head.to_string());
        }

        let mut text = format!("{UNREADABLE}|{}", fetched.head);
        for link in &fetched.stored.header.parts {
            text.extend(self.places.read_part(*link).await?.map(|part| format!("|{part}")));
        }
        Ok(text)
    }
}
