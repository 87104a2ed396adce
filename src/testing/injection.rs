//! Describes a failure of the application's code, and where it happens.

use std::fmt;
use std::time::Duration;

use tumen_core::partitions::request::MessageId;
use tumen_core::supervision::{ActorName, HandlerKind, Role};

use crate::message::Message;

/// A failure for [`TestCluster::inject`](super::TestCluster::inject). By default it affects every handler and hook of
/// every actor in the application, on all nodes. Use its methods to narrow that down.
///
/// You can't inject failures into `Replicated::apply` or the hooks of hosted actors. `settle` and `random_fault` don't
/// return while a worker fails to start on all nodes.
#[derive(Clone, Debug)]
#[must_use = "a failure does nothing until it is injected"]
pub struct Injection {
    pub(super) effect: InjectedFault,
    pub(super) times: Option<u64>,
    pub(super) one_in: u64,
    role: Option<Role>,
    kind: Option<String>,
    name: Option<String>,
    node: Option<usize>,
    hook: Option<Hook>,
    message: Option<&'static str>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum InjectedFault {
    Panic,
    Error,
    Hang,
    Slow(Duration),
}

/// A place where the runtime runs the application's code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Hook {
    /// `Child::start`, `on_start`, `on_promote` and `on_activate`.
    Start,
    /// The handler of a message.
    Message,
    /// The handler of a timer or a reminder.
    Timer,
    /// `on_handover`.
    HandOver,
    /// `on_stop`, `on_demote` and `on_deactivate`.
    Stop,
}

impl Injection {
    /// The code panics before its first line.
    ///
    /// ```
    /// # use tumen::testing::Injection;
    /// let one_panic = Injection::panic().times(1);
    /// ```
    pub const fn panic() -> Self {
        Self::of(InjectedFault::Panic)
    }

    /// The code returns an error before its first line. A hook that returns no result is skipped, and a
    /// hosted actor exits.
    pub const fn error() -> Self {
        Self::of(InjectedFault::Error)
    }

    /// The code blocks before its first line, until you [end](super::Injected::end) the failure. An entity's
    /// synchronous query is not affected.
    pub const fn hang() -> Self {
        Self::of(InjectedFault::Hang)
    }

    /// The code waits this long before its first line. An entity's synchronous query does not wait.
    pub const fn slow(by: Duration) -> Self {
        Self::of(InjectedFault::Slow(by))
    }

    const fn of(effect: InjectedFault) -> Self {
        Self {
            effect,
            times: None,
            one_in: 1,
            role: None,
            kind: None,
            name: None,
            node: None,
            hook: None,
            message: None,
        }
    }

    /// Injects the failure only into actors with this `KIND`. The kind of a hosted actor is the name of its
    /// message type, without the module path.
    ///
    /// ```
    /// # use tumen::testing::Injection;
    /// let failing_carts = Injection::error().kind("cart");
    /// ```
    pub fn kind(mut self, kind: impl Into<String>) -> Self {
        self.kind = Some(kind.into());
        self
    }

    /// Injects the failure only into actors with this role.
    pub const fn role(mut self, role: Role) -> Self {
        self.role = Some(role);
        self
    }

    /// Injects the failure only into the child or hosted actor with this name, or the entity with this key.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Injects the failure only on the node with this number, including after the node restarts.
    ///
    /// ```
    /// # use {std::time::Duration, tumen::testing::Injection};
    /// let slow_node = Injection::slow(Duration::from_secs(2)).node(1);
    /// ```
    pub const fn node(mut self, number: usize) -> Self {
        self.node = Some(number);
        self
    }

    /// Injects the failure only into this hook.
    ///
    /// ```
    /// # use tumen::testing::Injection;
    /// let broken_start = Injection::panic().hook(tumen::testing::Hook::Start);
    /// ```
    pub const fn hook(mut self, hook: Hook) -> Self {
        self.hook = Some(hook);
        self
    }

    /// Injects the failure only into the handlers for this message type.
    pub fn message<M: Message>(mut self) -> Self {
        self.message = Some(M::name());
        self
    }

    /// Injects the failure only into this method of a [`#[tumen::entity]`](macro@crate::entity), given as
    /// `kind.method`. For a renamed method, use its original name.
    pub const fn method(mut self, name: &'static str) -> Self {
        self.message = Some(name);
        self
    }

    /// Injects the failure only this many times, counted across the whole cluster.
    pub const fn times(mut self, times: u64) -> Self {
        self.times = Some(times);
        self
    }

    /// Injects the failure into only one in `runs` runs on average. The cluster's seed chooses which runs
    /// fail.
    ///
    /// # Panics
    /// `runs` is zero.
    pub const fn one_in(mut self, runs: u64) -> Self {
        assert!(runs > 0, "a failure can't hit one in zero runs");
        self.one_in = runs;
        self
    }

    pub(super) fn applies_to(&self, node: usize, actor: &ActorName, activity: HandlerKind) -> bool {
        let is_message = |name| MessageId::all_of(name).any(|(id, _)| activity == HandlerKind::Message(id));
        self.node.is_none_or(|number| number == node)
            && self.role.is_none_or(|role| role == actor.role)
            && self.kind.as_ref().is_none_or(|kind| *kind == actor.kind)
            && self.name.as_ref().is_none_or(|name| *name == actor.name)
            && self.hook.is_none_or(|hook| hook.is(activity))
            && self.message.is_none_or(is_message)
    }
}

impl fmt::Display for Injection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            self.role.map(|role| format!("role {role}")),
            self.kind.as_ref().map(|kind| format!("kind {kind}")),
            self.name.as_ref().map(|name| format!("name {name}")),
            self.node.map(|node| format!("node {node}")),
            self.hook.map(|hook| format!("hook {hook:?}")),
            self.message.map(|message| format!("message {message}")),
            self.times.map(|times| format!("{times} times")),
            (self.one_in > 1).then(|| format!("one in {}", self.one_in)),
        ];
        write!(f, "{:?}", self.effect)?;
        parts.iter().flatten().try_for_each(|part| write!(f, ", {part}"))
    }
}

impl Hook {
    const fn is(self, activity: HandlerKind) -> bool {
        matches!(
            (self, activity),
            (Self::Start, HandlerKind::Start)
                | (Self::Message, HandlerKind::Message(_))
                | (Self::Timer, HandlerKind::Timer)
                | (Self::HandOver, HandlerKind::HandOver)
                | (Self::Stop, HandlerKind::Stop)
        )
    }
}
