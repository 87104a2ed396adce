//! The sorts of actor, and the names that have a meaning in the block of each.

use std::fmt;

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::ext::IdentExt;
use syn::{Error, Ident, ImplItemConst, Result};

use super::function::last_segment;
use super::hook::{Hook, Output};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Actor {
    Entity,
    Child,
    Worker,
    ReplicatedWorker,
}

impl Actor {
    pub(super) const ALL: [Self; 4] = [Self::Entity, Self::Child, Self::Worker, Self::ReplicatedWorker];

    pub(super) const fn example(self) -> &'static str {
        match self {
            Self::Entity => r#"#[tumen::entity("account")]"#,
            Self::Child => r#"#[tumen::child("importer")]"#,
            Self::Worker | Self::ReplicatedWorker => {
                r#"#[tumen::worker("cache")] or #[tumen::worker("carts", replicated)]"#
            }
        }
    }

    pub(super) const fn context_name(self) -> &'static str {
        match self {
            Self::Entity => "EntityContext",
            Self::Child => "ChildContext",
            Self::Worker | Self::ReplicatedWorker => "Context",
        }
    }

    /// The type of the parameter `cx`.
    pub(super) fn context(self) -> TokenStream {
        let name = format_ident!("{}", self.context_name());
        quote!(&mut ::tumen::#name<Self>)
    }

    /// The type of the references that have the typed calls.
    pub(super) const fn reference_name(self) -> &'static str {
        match self {
            Self::Entity => "EntityRef",
            Self::Child => "ChildClient",
            Self::Worker | Self::ReplicatedWorker => "WorkerRef",
        }
    }

    pub(crate) const fn hooks(self) -> &'static [Hook] {
        match self {
            Self::Entity => &ENTITY_HOOKS,
            Self::Child => &CHILD_HOOKS,
            Self::Worker => &[ON_START, ON_STOP],
            Self::ReplicatedWorker => &REPLICATED_HOOKS,
        }
    }

    /// The constants of the actor's traits, except those of [`Self::has_constant`] and `KIND`.
    const fn constants(self) -> &'static [&'static str] {
        match self {
            Self::Entity => &[
                "STATE_VERSION",
                "IDLE_AFTER",
                "HANDLE_WITHIN",
                "RETRY_MESSAGES_FOR",
                "CHECKS_READ_BACK",
                "EVENTS_KEPT",
            ],
            Self::Child | Self::Worker => &["SUPERVISION"],
            Self::ReplicatedWorker => &["SUPERVISION", "STATE_VERSION", "CHECKS_READ_BACK"],
        }
    }

    pub(super) fn has_constant(self, ImplItemConst { ident, ty, .. }: &ImplItemConst) -> bool {
        match self {
            // Older programs may have a `SUPERVISION` of their own.
            Self::Entity if ident == "SUPERVISION" => {
                last_segment(ty).is_some_and(|it| it.ident == "Supervision")
            }
            // This name is too short for a check of spelling.
            Self::ReplicatedWorker if ident == "MODE" => true,
            _ => self.constants().iter().any(|name| ident == name),
        }
    }

    /// Rejects a constant that seems to be meant for the runtime.
    pub(super) fn check_own_constant(self, name: &Ident) -> Result<()> {
        self.check_own_name(name, |actor| actor.constants().to_vec())
    }

    /// Rejects a message that no call would reach, or that seems to be meant as a hook.
    pub(super) fn check_message_name(self, name: &Ident) -> Result<()> {
        let is_in = |names: &[&str]| names.iter().any(|reserved| name.unraw() == reserved);
        let of_reference: &[&str] = match self {
            Self::Entity => &OF_ENTITY_REF,
            Self::Child => &["cast", "cast_within"],
            Self::Worker | Self::ReplicatedWorker => {
                &["cast", "cast_within", "once_for", "replica", "with_idempotency_key"]
            }
        };
        if is_in(&OF_ALL_REFERENCES) || is_in(of_reference) {
            let reference = self.reference_name();
            return Err(Error::new_spanned(
                name,
                format!(
                    "{reference} has a method `{name}`, so no call would reach this one; rename it. #[http(\"{name}\")] gives it \
                     the route `{name}`"
                ),
            ));
        }
        self.check_own_name(name, |actor| actor.hooks().iter().map(|hook| hook.name).collect())
    }

    fn check_own_name(self, name: &Ident, known_to: fn(Self) -> Vec<&'static str>) -> Result<()> {
        let known = known_to(self);
        check_spelling(name, &known)?;
        // Older programs may use the names of the other actors in an entity.
        if self != Self::Entity && Self::ALL.into_iter().flat_map(known_to).any(|other| name == other) {
            let adjective = if self == Self::Worker { " without `replicated`" } else { "" };
            let start = if self == Self::Child && name == "on_start" { "start`, `" } else { "" };
            let why = format!(
                "a {self}{adjective} has no `{name}`; use `{start}{}`, or choose another name",
                known.join("`, `")
            );
            return Err(Error::new_spanned(name, why));
        }
        Ok(())
    }
}

/// The name of its attribute.
impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Entity => "entity",
            Self::Child => "child",
            Self::Worker | Self::ReplicatedWorker => "worker",
        })
    }
}

/// Rejects a name that differs from a hook or a constant in one place, because the runtime would silently ignore it.
fn check_spelling(name: &Ident, known: &[&str]) -> Result<()> {
    let text = name.to_string();
    let is_near = |known: &&&str| {
        let start = text.bytes().zip(known.bytes()).take_while(|(one, other)| one == other).count();
        let ends = text.bytes().skip(start).rev().zip(known.bytes().skip(start).rev());
        let end = ends.take_while(|(one, other)| one == other).count();
        text.len().max(known.len()) - start - end <= 2
    };
    match known.iter().find(is_near) {
        Some(known) => {
            Err(Error::new_spanned(name, format!("did you mean `{known}`? If not, choose another name")))
        }
        None => Ok(()),
    }
}

pub(crate) const ON_RETURNED: Hook = Hook::new("on_returned", Output::Result).taking("returned", "&Returned");
const ON_START: Hook = Hook::new("on_start", Output::Result);
const ON_STOP: Hook = Hook::new("on_stop", Output::Nothing);
const ENTITY_HOOKS: [Hook; 4] = [
    Hook::new("on_activate", Output::Result),
    Hook::new("on_deactivate", Output::Nothing),
    Hook::new("on_reminder", Output::Result).taking("name", "&str"),
    ON_RETURNED,
];
const CHILD_HOOKS: [Hook; 2] = [Hook::new("on_handover", Output::Bytes), ON_STOP];
const REPLICATED_HOOKS: [Hook; 5] = [
    ON_START,
    Hook::new("on_promote", Output::Result),
    Hook::new("on_handover", Output::Nothing),
    Hook::new("on_demote", Output::Nothing),
    ON_STOP,
];

/// The methods that Rust finds on each reference before it looks at the typed calls.
const OF_ALL_REFERENCES: [&str; 8] =
    ["call", "clone", "clone_from", "clone_into", "into", "to_owned", "try_into", "with_options"];
const OF_ENTITY_REF: [&str; 15] = [
    "call_with",
    "key",
    "last_event",
    "query",
    "query_for_watch",
    "query_replica",
    "replica",
    "send",
    "send_after",
    "send_with",
    "sender",
    "sender_after",
    "sender_with",
    "watch",
    "with_idempotency_key",
];
