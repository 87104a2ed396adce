//! Collects the views of all nodes.
//!
//! ```text
//!  doctor ─HTTP─▶ contacted node ─cluster port─▶ its connected nodes, with or without HTTP
//!     └───HTTP─▶ each remaining member, in parallel: /health without the token, then its view
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Duration;

use tumen::__cli::shapes::{Cluster, Health, Node, NodeView, NodeViews};

use super::{CliError, Client};

/// Maximum wait for a response of a node other than the contacted one.
const MEMBER_WITHIN: Duration = Duration::from_secs(3);

/// The responses of the members, by name.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// Name of the contacted node.
    pub(super) contacted: String,
    pub(super) views: BTreeMap<String, NodeView>,
    /// Members that answered, or to which another node has a connection.
    pub(super) running: BTreeSet<String>,
    /// Members under whose name a process with another boot id answered.
    pub(super) restarted: BTreeSet<String>,
    /// Members without a view, each with the cause.
    pub(super) not_asked: BTreeMap<String, String>,
}

/// Result of a direct request to a member.
enum MemberResponse {
    Views(Vec<NodeView>),
    /// The member runs, and its view is unknown for this reason.
    Runs(String),
    Restarted,
    /// Nothing is known about the member, for this reason.
    Nothing(String),
}

impl Survey {
    /// Queries the members of `cluster`. Only a failure of the contacted node is an error.
    pub(super) fn take(client: &Client, cluster: &Cluster) -> Result<Self, CliError> {
        let mut survey = Self::default();
        let views = views_at(client)?;

        if let Some(own) = views.first() {
            survey.contacted.clone_from(&own.name);
            survey.running.insert(own.name.clone());
            survey.views.insert(own.name.clone(), own.clone());
        }
        survey.add(cluster, views);

        let remaining = cluster.nodes.iter().filter(|node| !survey.views.contains_key(&node.name));
        let responses: Vec<(String, MemberResponse)> = thread::scope(|scope| {
            let asking: Vec<_> =
                remaining.map(|node| scope.spawn(move || (node.name.clone(), ask(client, node)))).collect();
            asking.into_iter().filter_map(|asking| asking.join().ok()).collect()
        });

        for (name, response) in responses {
            match response {
                MemberResponse::Views(views) => survey.add(cluster, views),
                MemberResponse::Runs(reason) => {
                    survey.running.insert(name.clone());
                    survey.not_asked.insert(name, reason);
                }
                MemberResponse::Restarted => drop(survey.restarted.insert(name)),
                MemberResponse::Nothing(reason) => drop(survey.not_asked.insert(name, reason)),
            }
        }

        survey
            .not_asked
            .retain(|name, _| !survey.views.contains_key(name) && !survey.restarted.contains(name));
        Ok(survey)
    }

    fn add(&mut self, cluster: &Cluster, views: Vec<NodeView>) {
        for view in views {
            match cluster.nodes.iter().find(|node| node.name == view.name) {
                Some(member) if member.boot == view.boot => {
                    self.running.extend(view.connected.iter().chain([&view.name]).cloned());
                    self.views.entry(view.name.clone()).or_insert(view);
                }
                Some(_) => drop(self.restarted.insert(view.name)),
                None => {}
            }
        }
    }
}

/// The address may belong to another program by now, so the member must identify itself before it receives the token.
fn ask(client: &Client, node: &Node) -> MemberResponse {
    let Some(address) = &node.http else { return MemberResponse::Nothing("it has no HTTP port".into()) };
    let member = match client.for_member(address, MEMBER_WITHIN) {
        Ok(member) => member,
        Err(reason) => return MemberResponse::Nothing(reason.to_string()),
    };
    match member.get::<Health>("/health").map(|health| health.value) {
        Ok(health) if health.name != node.name => {
            MemberResponse::Nothing(format!("another node responds at {address}"))
        }
        Ok(health) if health.boot != node.boot => MemberResponse::Restarted,
        Ok(_) => match client.share_token(member) {
            Some(member) => views_at(&member)
                .map_or_else(|reason| MemberResponse::Runs(cause(&reason)), MemberResponse::Views),
            None => MemberResponse::Runs(format!(
                "the token is sent to other hosts only over HTTPS; run `tumen doctor --http {address}`"
            )),
        },
        Err(reason) => MemberResponse::Nothing(cause(&reason)),
    }
}

fn cause(error: &CliError) -> String {
    match error {
        CliError::Unreachable { url, reason } => format!("{url}: {reason}"),
        other => other.to_string(),
    }
}

/// Returns the view of a node, followed by those that it has collected.
fn views_at(client: &Client) -> Result<Vec<NodeView>, CliError> {
    Ok(client.get::<NodeViews>("/cluster/views")?.value.views)
}
