//! Keeps the copy of a previous cluster until an operator deletes it.
//!
//! Such a copy is stored in the place of a part, so it needs no additional record or permission. Its text is that of a
//! whole copy.

use std::sync::Arc;

use tokio::time::Instant;
use tumen_core::names::arbiter::cluster_copy::ClusterCopy;
use tumen_core::time::UnixMillis;

use super::{FetchedCopy, Form, Store};
use crate::node::arbiter::cluster_copy::slots::{CopyFailure, HEAD, Overwrite};
use crate::node::arbiter::cluster_copy::text::{
    Header, UNREADABLE, content_of, decode, id_of, is_former_copy,
};
use crate::task;

impl Store {
    /// Saves the copy that was `fetched` in another place. Returns what the caller may then replace.
    pub(crate) async fn set_aside(&self, fetched: FetchedCopy) -> Result<FetchedCopy, CopyFailure> {
        if self.places.for_parts().is_empty() {
            tracing::warn!(
                "copy of a former cluster is overwritten, because the arbiter has no places for parts"
            );
            return Ok(fetched);
        }

        let fetched = self.join_parts(fetched).await?;
        let text = self.former_text(&fetched).await?;
        let Some((place, version)) = self.find_slot(&fetched, &text).await? else { return Ok(fetched) };
        // Check that the head is unchanged, because a newer head could refer to that place. A writer after this check
        // changes the place's version.
        if self.places.peek(HEAD).await?.map(|it| it.version) != fetched.version {
            return Err(CopyFailure::Outrun);
        }

        self.write_former(place, version.as_deref(), &text).await?;
        Ok(fetched)
    }

    /// Saves any copy as a previous copy, even while another cluster is writing the head. This changes the head's
    /// version.
    pub(crate) async fn preserve(&self, copy: ClusterCopy, time: UnixMillis) -> Result<(), CopyFailure> {
        let fetched = Arc::new(self.read().await?);
        let former_copies = self.former_copies().await?;
        let former_count = former_copies.len();
        // The nodes of one cluster may each know a little more, and must not fill all places with that.
        for (place, _) in former_copies {
            let Some(version) = self.places.peek(place).await?.map(|it| it.version) else { continue };
            let mut former = match self.read_former(place).await {
                Ok(Some(former)) if former.holder == copy.holder => former,
                Ok(_) | Err(CopyFailure::Unreadable) => continue,
                Err(err) => return Err(err),
            };
            if !former.merge(&copy) {
                return Ok(());
            }
            let text = self.encode(&fetched, &Arc::new(former), time, Form::Whole, Vec::new()).await?.head;
            return self.write_former(place, Some(&version), &text).await;
        }

        let text = self.encode(&fetched, &Arc::new(copy), time, Form::Whole, Vec::new()).await?.head;
        let Some((place, version)) = self.find_slot(&fetched, &text).await? else { return Ok(()) };
        // Another node may have saved this cluster's data since the search above.
        if self.former_copies().await?.len() > former_count {
            return Err(CopyFailure::Outrun);
        }

        // This fails the commit of a writer that has just put a part into that place.
        if fetched.stored.id.is_some() {
            self.renew_id(fetched.version.as_deref(), &fetched.head).await?;
        }
        self.write_former(place, version.as_deref(), &text).await
    }

    /// Returns a free place for a previous copy, with its version. Returns `None` if another node or an earlier attempt
    /// has already saved the copy.
    async fn find_slot(
        &self,
        fetched: &FetchedCopy,
        text: &str,
    ) -> Result<Option<(usize, Option<String>)>, CopyFailure> {
        let mut usable = Vec::new();
        for place in self.places.for_parts() {
            let record = self.places.peek(place).await?;
            let Some(former) = record.as_ref().filter(|it| is_former_copy(&it.text)) else {
                usable.push((place, record.map(|it| it.version)));
                continue;
            };
            if id_of(&former.text) == id_of(text)
                && self.places.read(place).await?.is_some_and(|(_, it)| content_of(&it) == content_of(text))
            {
                return Ok(None);
            }
        }

        // The serving cluster's copy keeps at least one place.
        if usable.len() < 2 || text.len() > self.len_max {
            return Err(CopyFailure::NoSlotForFormer);
        }
        // The parts of an unreadable copy are in `text` itself.
        let in_use = if fetched.copy.is_some() { &fetched.stored.header.parts[..] } else { &[] };
        usable.retain(|(place, _)| in_use.iter().all(|part| part.place != *place));
        usable.pop().map(Some).ok_or(CopyFailure::NoSlotForFormer)
    }

    async fn write_former(&self, place: usize, version: Option<&str>, text: &str) -> Result<(), CopyFailure> {
        let swap = self.places.overwrite(place, version, text, Overwrite::SettingAside);
        swap.await.inspect_err(|err| self.note_rejection(err))?;
        *self.last_former.lock() = Some((place, Instant::now()));
        tracing::warn!(place, "copy of a former cluster set aside, see `tumen cluster former-copies`");
        Ok(())
    }

    /// Returns the place and the time of each previous copy. An unreadable copy has no time.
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

    /// Reads a previous copy. Returns `None` if the place has none.
    pub(crate) async fn read_former(&self, place: usize) -> Result<Option<ClusterCopy>, CopyFailure> {
        let found = self.places.read(place).await?.filter(|(_, text)| place != HEAD && is_former_copy(text));
        let Some((_, text)) = found else { return Ok(None) };
        // A copy that was sealed with another cookie has kept its head and its parts. This node may have that cookie now.
        let mut texts: Vec<Arc<str>> =
            text.split('|').filter(|it| *it != UNREADABLE).map(Arc::from).collect();
        let head_count = texts.len().min(1);
        texts.rotate_left(head_count);
        let decoded =
            task::spawn_blocking(move || decode(&texts)).await.map_err(|_| CopyFailure::Panicked)?;
        decoded.map(|(copy, _)| Some(copy)).ok_or(CopyFailure::Unreadable)
    }

    /// Deletes a previous copy. Returns false if the place has none.
    pub(crate) async fn delete_former(&self, place: usize) -> Result<bool, CopyFailure> {
        if place == HEAD {
            return Ok(false);
        }
        let Some(record) = self.places.peek(place).await?.filter(|it| is_former_copy(&it.text)) else {
            return Ok(false);
        };
        self.places.overwrite(place, Some(&record.version), "", Overwrite::Deletion).await?;
        self.last_former.lock().take_if(|(saved_in, _)| *saved_in == place);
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
