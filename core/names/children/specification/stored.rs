//! The released form of a [`Specification`], which is public, stored and sent. Its six fields also encode the facts
//! that were added later:
//!
//! | Fact | Spelling |
//! |---|---|
//! | no limit of restarts | exactly 5 in 30 s. If a user sets these values, the window is 1 ns longer |
//! | the child keeps its state | the window has 2 ns beyond whole microseconds |
//! | labels and zone | a placement that nobody has: `tumen:on@r3:gpu@p3:ssd@z4:eu-1@s12:least_loaded`. Each part has a tag and a length |
//!
//! Older nodes compare whole specifications, so each one is written with the bytes from which it was read.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::ids::{Kind, NAME_LEN_MAX, PlacementName};
use crate::names::children::needs::{InvalidNeeds, Needs};
use crate::names::children::placement::PlacementStrategy;
use crate::names::children::specification::{RestartLimit, Specification};
use crate::supervision::Restart;

const NO_LIMIT: RestartLimit = RestartLimit { restarts_max: 5, window: Duration::from_secs(30) };
const SET_ALIKE: RestartLimit = RestartLimit { window: Duration::new(30, 1), ..NO_LIMIT };
/// Nanoseconds beyond whole microseconds in the window of a child that keeps its state.
const KEEPS_STATE_NANOS: u32 = 2;

const PREFIX: &str = "tumen:on";
const REQUIRED: char = 'r';
const PREFERRED: char = 'p';
const ZONE: char = 'z';
const STRATEGY: char = 's';

/// The specification of a child: a supervised actor that the cluster runs under a name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Spec {
    /// The child's kind (its actor type), by which a node finds the registered factory.
    pub kind: Kind,
    /// Arguments for the factory.
    pub args: Bytes,
    /// Whether the child is restarted after it exits.
    pub restart: Restart,
    /// Maximum number of restarts within `window`, counted across all nodes. At the next crash, the registry frees the
    /// child's name.
    ///
    /// The values of exactly 5 restarts in 30 s mean that no limit was set, so restarts are unlimited. If you
    /// set those same values explicitly, the stored window is one nanosecond longer.
    pub restarts_max: u32,
    /// Time window for `restarts_max`. Default 30 s.
    pub window: Duration,
    /// The placement that selects the child's node. This field also encodes the labels that the child needs,
    /// so read it with [`Self::strategy`] and [`Self::needs`].
    pub placing: PlacementStrategy,
}

impl Spec {
    /// The labels and the zone that the child requires or prefers on its node.
    pub fn needs(&self) -> Needs {
        read_placing(&self.placing).map_or(Needs::NONE, |(needs, _)| needs)
    }

    /// The placement that selects among the nodes that meet the child's [needs](Self::needs).
    pub fn strategy(&self) -> PlacementStrategy {
        read_placing(&self.placing).map_or_else(|| self.placing.clone(), |(_, strategy)| strategy)
    }
}

impl Specification {
    /// Reads the released form.
    pub fn from_released(spec: Spec) -> Self {
        let Spec { kind, args, restart, restarts_max, window, placing } = spec;
        let keeps_state = window.subsec_nanos() % 1000 == KEEPS_STATE_NANOS;
        let stored = RestartLimit { restarts_max, window };
        let limit = match stored {
            NO_LIMIT => None,
            SET_ALIKE => Some(NO_LIMIT),
            _ => Some(RestartLimit { restarts_max, window: write_window(window, false) }),
        };
        let (needs, strategy) = match read_placing(&placing) {
            Some((needs, strategy)) => (Some(Box::new(needs)), strategy),
            None => (None, placing),
        };
        Self { kind, args, restart, limit, keeps_state, strategy, needs }
    }

    /// Returns the released form.
    pub fn to_released(&self) -> Spec {
        self.write().expect("`placed` has checked the length")
    }

    /// Returns the specification as other nodes read it, so that it equals theirs.
    pub(crate) fn as_stored(&self) -> Result<Self, InvalidNeeds> {
        self.write().map(Self::from_released)
    }

    /// The limit for versions that store no difference between an unset one and 5 restarts in 30 s.
    pub(crate) fn former_limit(&self) -> RestartLimit {
        self.limit.unwrap_or(NO_LIMIT)
    }

    fn write(&self) -> Result<Spec, InvalidNeeds> {
        // No `..`: a new field must not get lost on its way to the disk.
        let Self { kind, args, restart, limit, keeps_state, strategy, needs } = self;
        let RestartLimit { restarts_max, window } = match *limit {
            None => NO_LIMIT,
            Some(NO_LIMIT) => SET_ALIKE,
            Some(limit) => limit,
        };
        let window = write_window(window, *keeps_state);
        let placing = match needs {
            Some(needs) => write_placing(needs, strategy)?,
            None => strategy.clone(),
        };
        Ok(Spec { kind: kind.clone(), args: args.clone(), restart: *restart, restarts_max, window, placing })
    }
}

impl Serialize for Specification {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_released().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Specification {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Spec::deserialize(deserializer).map(Self::from_released)
    }
}

const fn write_window(window: Duration, keeps_state: bool) -> Duration {
    let rest = match window.subsec_nanos() % 1000 {
        _ if keeps_state => KEEPS_STATE_NANOS,
        KEEPS_STATE_NANOS => 0,
        rest => rest,
    };
    Duration::new(window.as_secs(), window.subsec_micros() * 1000 + rest)
}

fn write_placing(needs: &Needs, strategy: &PlacementStrategy) -> Result<PlacementStrategy, InvalidNeeds> {
    let mut word = PREFIX.to_owned();
    let mut add = |tag: char, text: &str| word.push_str(&format!("@{tag}{}:{text}", text.len()));
    for (tag, labels) in [(REQUIRED, &needs.requires), (PREFERRED, &needs.prefers)] {
        for label in labels {
            add(tag, label);
        }
    }
    if let Some(zone) = &needs.prefers_zone {
        add(ZONE, zone);
    }
    if *strategy != PlacementStrategy::Uniform {
        add(STRATEGY, strategy.as_str());
    }

    let name = PlacementName::new(&word);
    name.map(PlacementStrategy::Own)
        .map_err(|_| InvalidNeeds::TooLong(word.len().saturating_sub(NAME_LEN_MAX)))
}

/// Reverses [`write_placing`]. Returns `None` if that function did not produce this name.
fn read_placing(placing: &PlacementStrategy) -> Option<(Needs, PlacementStrategy)> {
    let mut rest = placing.as_str().strip_prefix(PREFIX)?;
    let mut needs = Needs::NONE;
    let mut strategy = PlacementStrategy::Uniform;
    while !rest.is_empty() {
        let (head, tail) = rest.strip_prefix('@')?.split_once(':')?;
        let (text, next) = tail.split_at_checked(head.get(1..)?.parse().ok()?)?;
        match head.chars().next()? {
            REQUIRED => needs.requires.push(text.to_owned()),
            PREFERRED => needs.prefers.push(text.to_owned()),
            ZONE => needs.prefers_zone = Some(text.to_owned()),
            STRATEGY => strategy = text.parse().ok()?,
            _ => return None,
        }
        rest = next;
    }
    let is_ours = !needs.is_empty() && write_placing(&needs, &strategy).as_ref() == Ok(placing);
    is_ours.then_some((needs, strategy))
}
