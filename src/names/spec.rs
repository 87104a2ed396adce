//! The specification of a child: its restart policy, the limit of restarts, and its placement.

use std::time::Duration;

use bytes::Bytes;
use tumen_core::Kind;
use tumen_core::ids::NameError;
use tumen_core::names::Specification;
use tumen_core::names::children::needs::Needs;
use tumen_core::names::children::placement::PlacementStrategy;
use tumen_core::names::children::shards::Mapping;
use tumen_core::names::children::specification::RestartLimit;
use tumen_core::names::children::tree::Rules;
use tumen_core::names::registry::directory::{Refused, VALUE_LEN_MAX};
use tumen_core::supervision::Restart;

use super::arguments;
use super::child::Child;
use super::child_handlers::kind_of;
use crate::error::{Error, Result};

/// Specification of a child, for [`Node::spawn_child_with`](crate::Node::spawn_child_with).
///
/// ```
/// # use std::time::Duration;
/// use tumen::ChildSpec;
/// use tumen::names::{PlacementStrategy, Restart};
///
/// let spec = ChildSpec::new()
///     .restart(Restart::Transient)
///     .restarts_max(3)
///     .window(Duration::from_secs(10))
///     .placing(PlacementStrategy::LeastLoaded);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "it says how a child is to be run, and starts none"]
pub struct ChildSpec {
    restart: Restart,
    restarts_max: Option<u32>,
    window: Option<Duration>,
    placing: Result<PlacementStrategy, NameError>,
    needs: Needs,
    value: Bytes,
    rules: Rules,
    keeps_state: bool,
    mapping: Mapping,
}

impl Default for ChildSpec {
    fn default() -> Self {
        Self::new()
    }
}

impl ChildSpec {
    /// The default maximum number of restarts, which applies if you set only a window.
    pub const RESTARTS_MAX: u32 = RestartLimit::DEFAULT.restarts_max;
    /// The default window, which applies if you set only a maximum number of restarts.
    pub const WINDOW: Duration = RestartLimit::DEFAULT.window;

    /// Creates the default specification: the child is always restarted, on the node that its name determines.
    pub const fn new() -> Self {
        Self {
            restart: Restart::Permanent,
            restarts_max: None,
            window: None,
            placing: Ok(PlacementStrategy::Uniform),
            needs: Needs::NONE,
            value: Bytes::new(),
            rules: Rules { escalates: false, all_for_one: false },
            keeps_state: false,
            mapping: Mapping::Ranges,
        }
    }

    /// Sets the restart policy, which applies when the child exits. Default: always restart.
    pub const fn restart(mut self, restart: Restart) -> Self {
        self.restart = restart;
        self
    }

    /// Sets the maximum number of restarts within the window, counted across all nodes. If the child crashes once more,
    /// the cluster stops restarting it and releases its name. The health check then reports the child until you start
    /// it again or terminate it. With 0, the first crash is final. By default there is no limit.
    ///
    /// A panic and `cx.fail` always count. Transient errors from tumen, such as `overloaded`, don't count when the child's
    /// `start`, task or linked actor returns them. Neither does a failed start after a move, if the child can return to
    /// its previous node. The count resets when the child's name directory gets a new primary.
    ///
    /// ```
    /// let spec = tumen::ChildSpec::new().restarts_max(3);
    /// ```
    pub const fn restarts_max(mut self, restarts_max: u32) -> Self {
        self.restarts_max = Some(restarts_max);
        self
    }

    /// Sets the time window in which restarts are counted. Default: 30 s. Unless you also set
    /// [`Self::restarts_max`], 5 restarts are allowed within the window.
    pub const fn window(mut self, window: Duration) -> Self {
        self.window = Some(window);
        self
    }

    /// Sets the rule that chooses a node for the child. By default the node depends only on the child's name and the set of
    /// nodes.
    ///
    /// ```
    /// let spec = tumen::ChildSpec::new().placing(tumen::names::PlacementStrategy::LeastLoaded);
    /// ```
    pub fn placing(mut self, placing: PlacementStrategy) -> Self {
        self.placing = Ok(placing);
        self
    }

    /// Selects a placement by name: either a built-in placement, or one that you registered with
    /// [`Builder::placement`](crate::Builder::placement). If the name is invalid, starting the child fails.
    pub fn placed_by(mut self, name: impl AsRef<str>) -> Self {
        self.placing = name.as_ref().parse();
        self
    }

    /// Runs the child only on nodes with this [label](crate::Builder::labels). Each call adds a required label. While
    /// no node matches, the child waits, the health check reports it, and its start returns [`Error::ChildWaits`]. An
    /// invalid label causes an error when the child is started.
    ///
    /// A child's labels, its zone and the name of its placement may take 120 bytes in total. For example, `gpu` takes 7
    /// bytes.
    ///
    /// ```
    /// let spec = tumen::ChildSpec::new().requires("gpu").prefers("ssd").prefers_zone("eu-1");
    /// ```
    pub fn requires(mut self, label: impl Into<String>) -> Self {
        self.needs.requires.push(label.into());
        self
    }

    /// Starts the child on a node with this label, if there is one. Each call adds a preferred label, and the nodes
    /// that match the most preferences win. A child that is already running elsewhere stays there until
    /// [`rebalance_children`](crate::Admin::rebalance_children), unless its placement is
    /// [`PlacementStrategy::UniformActive`].
    pub fn prefers(mut self, label: impl Into<String>) -> Self {
        self.needs.prefers.push(label.into());
        self
    }

    /// Like [`Self::prefers`], but for a [zone](crate::Builder::zone). Calling this method again replaces the
    /// zone.
    pub fn prefers_zone(mut self, zone: impl Into<String>) -> Self {
        self.needs.prefers_zone = Some(zone.into());
        self
    }

    /// Sets the public value of the child, which every lookup of its name returns. The value is limited to
    /// [`VALUE_LEN_MAX`] bytes, and is empty by default. It is ignored if the child is already running.
    pub fn value(mut self, value: impl Into<Bytes>) -> Self {
        self.value = value.into();
        self
    }

    /// Restarts this [owned child](super::ChildContext::spawn_child) together with its siblings that have the same
    /// setting. If one of them crashes or loses its node and has to restart, all of them stop, and then all start
    /// again. The crash counts only against the restart limit of the child that crashed. By default each child restarts
    /// alone.
    ///
    /// The siblings run `on_stop`, but not `on_handover`, and `Temporary` siblings don't start again. A normal stop of a
    /// `Permanent` child restarts its siblings too. A move, a failed start or an exit without a restart doesn't.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f<Step: Child<Args = ()>>(cx: &mut ChildContext<impl Child>) -> Result<()> {
    /// for name in ["import/read", "import/write"] {
    ///     cx.spawn_child_with::<Step>(name, (), tumen::ChildSpec::new().all_for_one()).await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub const fn all_for_one(mut self) -> Self {
        self.rules.all_for_one = true;
        self
    }

    /// Escalates the crash of this [owned child](super::ChildContext::spawn_child) to its parent once the child is no
    /// longer restarted. The parent then crashes, and all its children stop. Without [`Self::restarts_max`] or
    /// [`Self::window`], this happens at the child's first crash.
    ///
    /// The parent restarts from scratch: **the saved state and schedules of its children are deleted**, and the health
    /// check lists these children. See [`Self::escalate_keeping_state`].
    ///
    /// The loss of the child's node escalates only if the child is `Temporary`. An escalated crash counts against the
    /// parent's own restart limit, and can escalate further.
    ///
    /// ```
    /// let spec = tumen::ChildSpec::new().restarts_max(3).escalate();
    /// ```
    pub const fn escalate(mut self) -> Self {
        self.rules.escalates = true;
        self
    }

    /// Like [`Self::escalate`], but the parent's children keep their saved state and schedules, and resume from them
    /// when the parent starts them again. This child also keeps its own state and schedules if a sibling escalates
    /// without this option. They are deleted when the parent is terminated.
    ///
    /// ```
    /// let spec = tumen::ChildSpec::new().restarts_max(3).escalate_keeping_state();
    /// ```
    pub const fn escalate_keeping_state(mut self) -> Self {
        self.rules.escalates = true;
        self.keeps_state = true;
        self
    }

    /// Chooses how a new [set of shards](crate::Builder::shards_with) maps keys to shards. An existing set
    /// keeps its mapping, and the health check reports the difference.
    ///
    /// ```
    /// let spec = tumen::ChildSpec::new().mapping(tumen::shards::Mapping::Consistent);
    /// ```
    pub const fn mapping(mut self, mapping: Mapping) -> Self {
        self.mapping = mapping;
        self
    }

    /// Removes the setting that the record of a set stores.
    pub(crate) fn take_mapping(&mut self) -> Mapping {
        std::mem::take(&mut self.mapping)
    }

    /// Replaces the labels and the zone.
    #[cfg(feature = "http")]
    pub(crate) fn with_needs(self, needs: Needs) -> Self {
        Self { needs, ..self }
    }

    /// Returns whether it sets nothing but the choice of the node.
    pub(crate) fn only_places(&self) -> bool {
        *self == Self { placing: self.placing.clone(), needs: self.needs.clone(), ..Self::new() }
    }

    /// Removes the settings that the link to an owner stores.
    pub(super) fn take_rules(&mut self) -> Rules {
        if self.rules.escalates && self.window.is_none() {
            self.restarts_max.get_or_insert(0);
        }
        std::mem::take(&mut self.rules)
    }

    /// Returns the runtime's specification with a kind and its arguments, and the public value.
    pub(crate) fn of(self, kind: Kind, args: Bytes) -> Result<(Specification, Bytes)> {
        let Self { restart, restarts_max, window, placing, needs, value, rules, keeps_state, mapping } = self;
        if mapping != Mapping::Ranges {
            return Err(Error::invalid(
                "only a set of shards has a mapping; nothing changed; see `Builder::shards_with`",
            ));
        }
        if rules != Rules::default() {
            return Err(Error::runtime_rejection(
                "`escalate` and `all_for_one` need an owner; nothing changed; start the child with `cx.spawn_child_with`",
            ));
        }
        let placing = placing
            .map_err(|err| Error::runtime_rejection(format!("the child's placement is invalid: {err}")))?;

        let mut spec = Specification::new(kind, args, restart);
        spec.limit = RestartLimit::of(restarts_max, window);
        spec.keeps_state = keeps_state;
        let spec = spec
            .placed(needs, placing)
            .map_err(|err| Error::invalid(format!("the child's needs are invalid: {err}")))?;
        for len in [spec.args.len(), value.len()] {
            if len > VALUE_LEN_MAX {
                return Err(Error::Name(Refused::TooLong(len).into()));
            }
        }
        Ok((spec, value))
    }

    /// Returns the same for the kind `C` with these arguments.
    pub(crate) fn of_child<C: Child>(self, args: &C::Args) -> Result<(Specification, Bytes)> {
        let kind = kind_of::<C>().map_err(Error::runtime_rejection)?;
        let args = arguments::write::<C>(args).map_err(|err| {
            Error::runtime_rejection(format!(
                "the child's arguments were rejected, and nothing changed: {err}"
            ))
        })?;
        self.of(kind, args)
    }
}
