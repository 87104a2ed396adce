//! `#[waits]` on a query of an entity. Its message is an ordinary query, and only its calls and routes wait.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::{Error, Result};

use super::actor::Actor;
use super::function::{self, Options};
use super::method::Method;
use super::{Target, advice};
use crate::tokens::at_most_one;

/// Returns whether the method waits.
pub(super) fn parse(actor: Actor, is_query: bool, options: &Options) -> Result<bool> {
    let Some(attribute) = at_most_one(&options.waits)? else { return Ok(false) };
    attribute.meta.require_path_only()?;

    let why = match actor {
        Actor::Entity if is_query => return Ok(true),
        Actor::Entity => "only a query can wait; take `&self`, or remove this attribute",
        Actor::Child | Actor::Worker => {
            "only a query of an entity can wait; to reply later, take a `ReplyTo`"
        }
        Actor::ReplicatedWorker => "only a query of an entity can wait; remove this attribute",
    };
    Err(Error::new_spanned(attribute, why))
}

/// Returns the check that a query which waits returns an `Option`.
pub(super) fn check(target: &Target, method: &Method) -> Option<TokenStream> {
    let returns = function::returns(target, &method.signature);
    let reply = quote_spanned!(function::output_span(&method.signature)=> #returns::Reply);
    method.waits.then(|| advice::require(&method.cfg, &reply, "Optional"))
}

/// Returns a call through `receiver` that waits.
pub(super) fn call(receiver: &TokenStream, message: &TokenStream) -> TokenStream {
    quote!(::tumen::__private::Waits::waiter(&#receiver).wait(#message))
}
