//! `tumen entity find`: looks entities up in an index.

use std::num::NonZeroUsize;

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tumen::index::PAGE_LEN_MAX;

use super::client::{CliError, Client, CommonArgs, encoded};
use super::entity::printable;
use super::output::{print_error, print_line, show};

/// Arguments of `tumen entity find`.
#[derive(Debug, Args)]
#[command(allow_negative_numbers = true)]
pub(super) struct FindArgs {
    /// Kind of entity, such as invoice.
    kind: String,
    /// Name of the index, such as due. `tumen status` lists them.
    index: String,
    /// The value, or the first parts of a tuple. --prefix, --from and --to apply to the next part.
    #[arg(value_name = "VALUE")]
    values: Vec<String>,
    /// Only texts that begin with this one.
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["from", "to"])]
    prefix: Option<String>,
    /// Only this value and greater ones.
    #[arg(long, value_name = "VALUE")]
    from: Option<String>,
    /// Only values below this one.
    #[arg(long, value_name = "VALUE")]
    to: Option<String>,
    /// Begin with the greatest value.
    #[arg(long)]
    descending: bool,
    /// Continue an earlier lookup.
    #[arg(long, value_name = "CURSOR", allow_hyphen_values = true)]
    after: Option<String>,
    /// Maximum number of results.
    #[arg(long, default_value = "1000")]
    limit: NonZeroUsize,
    /// Print only the number of results.
    #[arg(long, conflicts_with_all = ["descending", "after", "limit"])]
    count: bool,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

#[derive(Deserialize, Serialize)]
struct Page {
    found: Vec<Found>,
    next: Option<String>,
}

#[derive(Deserialize, Serialize)]
struct Found {
    key: String,
    value: Value,
}

#[derive(Deserialize)]
struct Count {
    count: u64,
}

impl FindArgs {
    pub(super) fn run(&self, client: &Client) -> Result<(), CliError> {
        if self.count {
            return show(&client.get::<Count>(&self.path("/count"))?, self.common.json, |it| {
                it.count.to_string()
            });
        }

        let all = self.read_pages(client)?;
        if self.common.json {
            return Ok(print_line(json!(all))?);
        }

        for Found { key, value } in &all.found {
            print_line(format_args!("{}\t{}", printable(key), printable(&value.to_string())))?;
        }
        if let Some(cursor) = all.next {
            print_error(&format!("there are more; raise --limit, or continue with --after {cursor}"));
        }
        Ok(())
    }

    fn read_pages(&self, client: &Client) -> Result<Page, CliError> {
        let mut all = Page { found: Vec::new(), next: self.after.clone() };
        loop {
            let limit = PAGE_LEN_MAX.min(self.limit.get() - all.found.len());
            let mut path = format!("{}&limit={limit}&descending={}", self.path(""), self.descending);
            if let Some(cursor) = &all.next {
                path += &format!("&after={}", encoded(cursor));
            }

            let page = client.get::<Page>(&path)?.value;
            all.found.extend(page.found);
            all.next = page.next;
            if all.next.is_none() || all.found.len() >= self.limit.get() {
                return Ok(all);
            }
        }
    }

    fn path(&self, ending: &str) -> String {
        let mut query: Vec<_> = self.values.iter().map(|value| format!("value={}", encoded(value))).collect();
        for (name, bound) in [("prefix", &self.prefix), ("from", &self.from), ("to", &self.to)] {
            query.extend(bound.iter().map(|bound| format!("{name}={}", encoded(bound))));
        }
        format!("/indexes/{}/{}{ending}?{}", encoded(&self.kind), encoded(&self.index), query.join("&"))
    }
}
