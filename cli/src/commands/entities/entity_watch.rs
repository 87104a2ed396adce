//! `tumen entity watch`: prints the events of one entity, and continues after the last one if the connection fails.

use clap::Args;
use sse_core::MessageEvent;
use tumen::__cli::shapes::ErrorBody;
use tumen::entity::EventId;

use super::entity::EntityArgs;
use crate::commands::client::{CliError, Client, encoded};
use crate::commands::health::watch::reconnect;
use crate::commands::output::{print_error, print_line};

/// Arguments of `tumen entity watch`.
#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    #[command(flatten)]
    pub(crate) entity: EntityArgs,
    /// Start after the event with this id. Use 0 to start with the oldest event. Default: start with the next new
    /// event.
    #[arg(long, value_name = "ID")]
    after: Option<EventId>,
    /// Exit after this number of events.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
}

pub(crate) fn run(client: &Client, args: &WatchArgs) -> Result<(), CliError> {
    let path = |after: Option<&String>| {
        let query = after.map(|id| format!("?after={}", encoded(id))).unwrap_or_default();
        format!("{}/events{query}", args.entity.path())
    };

    let mut last = args.after.map(|id| id.to_string());
    let mut left = args.count;
    let mut stream = client.events(&path(last.as_ref()))?;
    let json = args.entity.common.json;

    while left != Some(0) {
        let cause = match stream.next() {
            Some(Ok(MessageEvent { event, data, .. })) if event == "failed" => {
                let reason = serde_json::from_str::<ErrorBody>(&data)
                    .map_err(|reason| client.unexpected(reason.to_string()))?
                    .error;
                // The node can't read the next event, and another connection wouldn't change that.
                if reason.code == "rejected" {
                    return Err(CliError::Rejected(reason));
                }
                reason.to_string()
            }
            Some(Ok(MessageEvent { last_event_id: Some(id), event, data })) => {
                match &*event {
                    "message" => {
                        print_line(if json {
                            format!(r#"{{"id":"{id}","event":{data}}}"#)
                        } else {
                            format!("{id} {data}")
                        })?;
                        left = left.map(|left| left - 1);
                    }
                    "start" => print_error(&format!("watching the events after {id}")),
                    "missed" if json => print_line(format!(r#"{{"id":"{id}","missed":true}}"#))?,
                    "missed" => {
                        print_line(format!("{id} missed: the events up to this one are no longer stored"))?;
                    }
                    _ => {}
                }
                last = Some(id.to_string());
                continue;
            }
            Some(Ok(_)) => continue,
            Some(Err(reason)) => reason.to_string(),
            None => format!("{} ended the stream", client.base()),
        };

        print_error(&format!("{cause}; reconnecting"));
        stream = reconnect(client, &path(last.as_ref()))?;
    }
    Ok(())
}
