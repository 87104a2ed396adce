//! A method with a parameter `StreamTo<T>`. Its message is an ordinary one, whose reply is the ticket of the stream.

use proc_macro2::TokenStream;
use quote::{ToTokens, quote_spanned};
use syn::{Error, PatType, ReceiverKind, Result, Signature};

use super::actor::Actor;
use super::method::check_owned;
use super::{Target, function, handler};

pub(super) fn is_stream(parameter: &PatType) -> bool {
    function::type_argument(parameter, "StreamTo").is_some()
}

/// Returns the type of the items, if the method has a stream.
pub(super) fn item_type(target: &Target, signature: &Signature) -> Result<Option<TokenStream>> {
    let parameters = || function::parameters(signature);
    let Some(item) = parameters().find_map(|it| function::type_argument(it, "StreamTo")) else {
        return Ok(None);
    };
    check_owned(item.to_token_stream(), "an item")?;

    if let Some(second) =
        parameters().filter(|it| is_stream(it) || handler::is_reply(target.actor, it)).nth(1)
    {
        return Err(Error::new_spanned(second, "a call has only one reply or stream"));
    }
    let Some(receiver) = signature.receiver() else {
        let why =
            "an effect has no caller that could read a stream; report its progress with `cx.emit(event)`";
        return Err(Error::new_spanned(item, why));
    };
    if target.actor == Actor::Entity && matches!(receiver.kind, ReceiverKind::Reference(_, _, None)) {
        let why = "a stream belongs to an active entity, so a query cannot open one; take `&mut self`";
        return Err(Error::new_spanned(receiver, why));
    }
    Ok(Some(target.resolve(item)))
}

/// Returns the body of the handler. `call` passes the variable `stream` to the method.
pub(super) fn handler_body(actor: Actor, signature: &Signature, call: &TokenStream) -> TokenStream {
    let span = function::output_span(signature);
    let check = (actor == Actor::Entity)
        .then(|| quote_spanned!(span=> ::tumen::__private::check_partition_stays(cx)?;));
    quote_spanned! {span=>
        #check
        let (opening, stream) = ::tumen::__private::open_stream(cx.node_handle(), &cx.myself())?;
        ::tumen::__private::OnlyStreams::check(#call?);
        ::core::result::Result::Ok(opening.into_ticket())
    }
}
