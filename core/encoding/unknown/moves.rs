//! Follows values that a handler moves or copies between separately stored ones: a state and the items of its collections.
//!
//! ```text
//!  1. in each place    the notes stay with the structs that something identifies
//!  2. each new value   takes the notes of its origin: an equal value, or a struct with the same id
//!  3. what is left     a struct that has vanished with its notes, while one of its type has appeared, is an error
//! ```

use std::sync::Arc;

use super::carry::{Carrier, Place};
use super::compare::find_unknown;
use super::origins::{Origins, Site};
use super::{Rewrite, encode_checked};
use crate::encoding::Error;
use crate::encoding::read::parse;
use crate::encoding::tree::Value;

/// A separately stored value that a handler has read or written.
#[derive(Clone, Copy, Debug)]
pub struct SeparateValue<'a> {
    /// The part of the entity that holds it.
    pub container: Container,
    /// Its type.
    pub rewrite: Rewrite,
    /// The value before the handler, if there was one.
    pub stored: Option<&'a [u8]>,
    /// False if the handler has not seen that value, which therefore can't have moved.
    pub was_read: bool,
    /// The handler's effect.
    pub outcome: SeparateOutcome<'a>,
}

/// The state, or a collection with its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Container {
    /// The state.
    State,
    /// A list or a queue.
    List([u8; 16]),
    /// A map.
    Map([u8; 16]),
}

/// The effect of a handler on a [`SeparateValue`].
#[derive(Clone, Copy, Debug)]
pub enum SeparateOutcome<'a> {
    /// The value stays as it is stored.
    Unchanged,
    /// The value was removed.
    Removed,
    /// The program has written this value.
    Written(&'a [u8]),
}

/// A place with its values as trees.
pub(super) struct Trees {
    pub(super) site: Site,
    pub(super) known: Option<Arc<Value>>,
    pub(super) changed: Option<Arc<Value>>,
}

/// As [`keep_unknown`](super::keep_unknown), for several places. Returns for each place the bytes to store, if its
/// written value is missing data. Equal values move in the order of their places.
///
/// # Errors
/// The change is ambiguous, or a value doesn't have its type.
pub fn keep_unknown_in(places: &[SeparateValue<'_>]) -> Result<Vec<Option<Vec<u8>>>, Error> {
    let all: Vec<_> =
        places.iter().enumerate().map(|(at, it)| Trees::of(at, it)).collect::<Result<_, _>>()?;
    if !all.iter().flat_map(|trees| &trees.known).any(|known| known.holds_kept()) {
        return Ok(vec![None; places.len()]);
    }
    let mut origins = Origins::of(places, &all);
    let added: Vec<_> = all.iter().map(|trees| trees.carry_in_place(&origins)).collect::<Result<_, _>>()?;
    for (trees, values) in all.iter().zip(added) {
        values.iter().try_for_each(|value| follow(value, trees.site, &mut origins))?;
    }
    origins.check_certain(&all)?;
    let encode = |(place, trees): (&SeparateValue<'_>, &Trees)| match (place.outcome, &trees.changed) {
        (SeparateOutcome::Written(bytes), Some(tree)) if tree.seal() => {
            encode_checked(tree, bytes.to_vec(), place.rewrite).map(Some)
        }
        _ => Ok(None),
    };
    places.iter().zip(&all).map(encode).collect()
}

impl Trees {
    fn of(at: usize, place: &SeparateValue<'_>) -> Result<Self, Error> {
        let read = |stored| {
            let known = (place.rewrite)(stored)?;
            find_unknown(stored, &known, place.rewrite)?.map_or_else(|| parse(&known), Ok)
        };
        let known = place.stored.map(read).transpose()?;
        let mut changed = None;
        match place.outcome {
            SeparateOutcome::Unchanged => {
                known.iter().for_each(|known| known.walk(&mut |it| it.set_carried()));
            }
            SeparateOutcome::Removed => {}
            SeparateOutcome::Written(bytes) => changed = Some(parse(bytes)?),
        }
        Ok(Self { site: Site { at, container: place.container }, known, changed })
    }

    /// Returns the values that are new in this place.
    fn carry_in_place(&self, origins: &Origins) -> Result<Vec<Arc<Value>>, Error> {
        let (Some(known), Some(changed)) = (&self.known, &self.changed) else {
            return Ok(Vec::from_iter(self.changed.clone()));
        };
        let place = if self.site.container == Container::State { Place::Root } else { Place::Key };
        Carrier::run(origins, known, changed, place)
    }
}

/// Gives a new value the notes of its origin. Without one, the values inside it may have origins.
fn follow(value: &Arc<Value>, site: Site, origins: &mut Origins) -> Result<(), Error> {
    if value.is_leaf() {
        return Ok(());
    }
    let mut inside = value.children.clone();
    if let Some(origin) = origins.take(value, site) {
        let added = Carrier::run(origins, &origin, value, Place::Field)?;
        if value.is_settled() {
            inside = added;
        }
    }
    inside.iter().try_for_each(|value| follow(value, site, origins))
}
