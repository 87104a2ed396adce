//! `tumen entity find`: looks entities up in an index.

use std::io;
use std::num::NonZeroUsize;

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use tumen::__cli::shapes;
use tumen::index::PAGE_LEN_MAX;

use super::entity::printable;
use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::output::{print_error, print_line, show};

/// Arguments of `tumen entity find`.
#[derive(Debug, Args)]
#[command(allow_negative_numbers = true)]
pub(crate) struct FindArgs {
    /// Kind of entity, such as invoice.
    kind: String,
    /// Name of the index, such as due. `tumen status` lists them.
    index: String,
    /// The value to look up, or the leading parts of a tuple, such as ann, Open, -1.5 or 2030-01-31T09:30:00Z.
    /// --prefix, --from and --to apply to the next part of the tuple.
    #[arg(value_name = "VALUE")]
    values: Vec<String>,
    /// Only entities in which the optional part at this position is none. Positions start at 0, and the given values
    /// fill the other parts.
    #[arg(long, value_name = "PART")]
    none: Vec<usize>,
    /// Only text values that start with this prefix.
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["from", "to"])]
    prefix: Option<String>,
    /// Only values greater than or equal to this value.
    #[arg(long, value_name = "VALUE")]
    from: Option<String>,
    /// Only values less than this value.
    #[arg(long, value_name = "VALUE")]
    to: Option<String>,
    /// Sort in descending order.
    #[arg(long)]
    descending: bool,
    /// Continue an earlier lookup.
    #[arg(long, value_name = "CURSOR", allow_hyphen_values = true)]
    after: Option<String>,
    /// Maximum number of results.
    #[arg(long, default_value = "1000")]
    limit: NonZeroUsize,
    /// Also run this query on each entity, and print its reply. The query must be marked #[http].
    #[arg(long, value_name = "NAME")]
    query: Option<String>,
    /// The arguments of that query as JSON, such as '{"lines": 2}'.
    #[arg(long, value_name = "JSON", requires = "query")]
    arguments: Option<String>,
    /// Print only the number of results.
    #[arg(long, conflicts_with_all = ["descending", "after", "limit", "query", "arguments"])]
    count: bool,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

#[derive(Deserialize, Serialize)]
struct Page {
    /// Each is a [`Found`]. Replies stay text, because they may be nested more deeply than a JSON value can be parsed.
    found: Vec<Box<RawValue>>,
    next: Option<String>,
    /// Number of entities whose query the application's hook has denied.
    #[serde(rename = "refused", default, skip_serializing_if = "is_zero")]
    denied: u64,
}

#[derive(Deserialize)]
struct Found {
    key: String,
    value: Value,
    reply: Option<Box<RawValue>>,
    error: Option<shapes::Error>,
}

#[derive(Deserialize)]
struct Count {
    count: u64,
}

impl FindArgs {
    pub(crate) fn run(&self, client: &Client) -> Result<(), CliError> {
        if self.count {
            return show(&client.get::<Count>(&self.path("/count"))?, self.common.json, |it| {
                it.count.to_string()
            });
        }

        let all = self.read_pages(client)?;
        if self.common.json {
            return Ok(print_line(serde_json::to_string(&all).map_err(io::Error::from)?)?);
        }

        let mut failure = None;
        for found in &all.found {
            let Found { key, value, reply, error } =
                serde_json::from_str(found.get()).map_err(io::Error::from)?;
            let row = format!("{}\t{}", printable(&key), printable(&value.to_string()));
            if let Some(error) = error {
                print_error(&format!("the query of {key:?} failed: {}", printable(&error.message)));
                failure = Some(error);
            } else if self.query.is_some() {
                print_line(format_args!(
                    "{row}\t{}",
                    printable(reply.as_deref().map_or("null", RawValue::get))
                ))?;
            } else {
                print_line(row)?;
            }
        }

        if all.denied > 0 {
            print_error(&format!(
                "the application denied {} queries; use a token with the role read",
                all.denied
            ));
        }
        if let Some(cursor) = all.next {
            print_error(&format!("there are more; raise --limit, or continue with --after {cursor}"));
        }
        let message = "the entities whose queries failed are missing from the list".into();
        failure.map_or(Ok(()), |last| {
            Err(CliError::Rejected(shapes::Error { message, changed: Some(false), ..last }))
        })
    }

    fn read_pages(&self, client: &Client) -> Result<Page, CliError> {
        let ending = self.query.as_ref().map(|name| format!("/query/{}", encoded(name))).unwrap_or_default();
        let mut all = Page { found: Vec::new(), next: self.after.clone(), denied: 0 };
        loop {
            let limit = PAGE_LEN_MAX.min(self.limit.get() - all.found.len());
            let mut path = format!("{}&limit={limit}&descending={}", self.path(&ending), self.descending);
            if let Some(cursor) = &all.next {
                path += &format!("&after={}", encoded(cursor));
            }

            let response = client.get::<Page>(&path)?;
            if let Some(caveat) = response.caveat.filter(|_| all.found.is_empty()) {
                print_error(&caveat);
            }
            let page = response.value;
            all.found.extend(page.found);
            all.next = page.next;
            all.denied += page.denied;
            if all.next.is_none() || all.found.len() >= self.limit.get() {
                return Ok(all);
            }
        }
    }

    fn path(&self, ending: &str) -> String {
        let mut query: Vec<_> = self.values.iter().map(|value| format!("value={}", encoded(value))).collect();
        query.extend(self.none.iter().map(|part| format!("none={part}")));
        for (name, text) in
            [("prefix", &self.prefix), ("from", &self.from), ("to", &self.to), ("arguments", &self.arguments)]
        {
            query.extend(text.iter().map(|text| format!("{name}={}", encoded(text))));
        }
        format!("/indexes/{}/{}{ending}?{}", encoded(&self.kind), encoded(&self.index), query.join("&"))
    }
}

const fn is_zero(count: &u64) -> bool {
    *count == 0
}
