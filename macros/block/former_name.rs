//! `#[was(..)]` on a method: the name and the form that its message keeps on the wire.

use syn::ext::IdentExt;
use syn::parse::ParseStream;
use syn::punctuated::Punctuated;
use syn::{Attribute, Error, Ident, LitStr, Result, Token, braced, parenthesized, token};

const USAGE: &str = "name the former method, as in #[was(deposit)], or the former message with its crate and its form: \
                     #[was(shop::Add { .. })], #[was(shop::Add(..))] or #[was(shop::Total)]";

/// The kind of struct that holds the parameters. Each has another encoding.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Named,
    Tuple,
    Unit,
}

/// Returns the name and the form of the message.
pub(crate) fn parse(attribute: &Attribute, kind: &str, has_parameters: bool) -> Result<(String, Form)> {
    let mistake = |why: &str| Error::new_spanned(attribute, why);
    let ((name, is_word), form) = attribute
        .parse_args_with(|input: ParseStream<'_>| Ok((parse_name(input)?, parse_form(input)?)))
        .map_err(|_| mistake(USAGE))?;
    if is_word {
        let is_method = form == Form::Unit && !name.starts_with(char::is_uppercase);
        return if is_method { Ok((format!("{kind}.{name}"), Form::Named)) } else { Err(mistake(USAGE)) };
    }
    if form == Form::Unit && has_parameters {
        return Err(mistake(
            "this names a struct without fields; add `{ .. }` for named fields, or `(..)` for a tuple struct",
        ));
    }
    Ok((name, form))
}

/// Also returns whether the name is a single identifier.
fn parse_name(input: ParseStream<'_>) -> Result<(String, bool)> {
    if let Some(text) = input.parse::<Option<LitStr>>()? {
        return Ok((text.value(), false));
    }
    // `crate` and `super` are not identifiers, so a relative path is rejected.
    let path = Punctuated::<Ident, Token![::]>::parse_separated_nonempty(input)?;
    let segments: Vec<String> = path.iter().map(|segment| segment.unraw().to_string()).collect();
    Ok((segments.join("::"), segments.len() == 1))
}

fn parse_form(input: ParseStream<'_>) -> Result<Form> {
    let fields;
    let form = if input.peek(token::Brace) {
        braced!(fields in input);
        Form::Named
    } else if input.peek(token::Paren) {
        parenthesized!(fields in input);
        Form::Tuple
    } else {
        return Ok(Form::Unit);
    };
    fields.parse::<Option<Token![..]>>()?;
    Ok(form)
}
