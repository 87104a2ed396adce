//! `#[limit("db")]` of a method, an effect or a block.

use proc_macro2::TokenStream;
use quote::quote;
use syn::{Attribute, Error, LitStr, Result};

use super::method::Method;
use super::{Target, check_name};
use crate::tokens::at_most_one;

/// Returns the name in the attribute, if there is one.
pub(super) fn parse(attributes: &[Attribute]) -> Result<Option<String>> {
    let Some(attribute) = at_most_one(attributes)? else { return Ok(None) };
    let name: LitStr = attribute.parse_args().map_err(|_| {
        Error::new_spanned(attribute, "name a limit of `Builder::limit`, as in #[limit(\"db\")]")
    })?;
    check_name(&name, "a limit").map(Some)
}

impl Method {
    /// The name of its own limit, or else of its block's. A query waits for nothing, so it doesn't take the block's.
    pub(super) fn limit<'a>(&'a self, target: &'a Target) -> Option<&'a str> {
        self.own_limit.as_deref().or_else(|| target.limit.as_deref().filter(|_| !self.is_query))
    }

    /// Returns [`Self::limit`] as an expression.
    pub(crate) fn limit_value(&self, target: &Target) -> TokenStream {
        match self.limit(target) {
            Some(name) => quote!(::core::option::Option::Some(#name)),
            None => quote!(::core::option::Option::None),
        }
    }
}
