//! `#[http]` on a method: the name of its route, and whether the route accepts unknown fields.

use syn::parse::ParseStream;
use syn::spanned::Spanned;
use syn::{Attribute, Ident, LitStr, Meta, Result, Token};

use super::check_name;

pub(super) struct Route {
    pub(super) name: String,
    pub(super) has_extra_fields: bool,
}

impl Route {
    /// Parses `#[http]`, `#[http("name")]`, `#[http(extra_fields)]` or `#[http("name", extra_fields)]`.
    pub(super) fn parse(http: &Attribute, method: &str) -> Result<Self> {
        let mut name = LitStr::new(method, http.span());
        let mut has_extra_fields = false;
        if !matches!(http.meta, Meta::Path(_)) {
            http.parse_args_with(|input: ParseStream<'_>| {
                let is_flag_next = |input: ParseStream<'_>| {
                    input.fork().parse::<Ident>().is_ok_and(|flag| flag == "extra_fields")
                };
                if !is_flag_next(input) {
                    name = input.parse()?;
                    input.parse::<Option<Token![,]>>()?;
                }
                has_extra_fields = is_flag_next(input);
                if has_extra_fields {
                    input.parse::<Ident>()?;
                }
                Ok(())
            })?;
        }
        Ok(Self { name: check_name(&name, "a route")?, has_extra_fields })
    }
}
