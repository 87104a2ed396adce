//! `GET /topics`, `POST /topics/{name}`, `GET /groups`, `GET /groups/{name}`: the topics and groups of the users.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use serde::de::IgnoredAny;
use tumen_core::cluster::topics::MESSAGE_LEN_MAX;
use tumen_core::sorting::CollectOrdered;

use crate::http::app::AppState;
use crate::http::registry::names::{decode_bytes, name_in_path};
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::json_body;
use crate::http::requests::query;
use crate::http::requests::responses::tagged_by_content;
use crate::http::shapes;
use crate::node::PublishScope;
use crate::text::text_of;

pub(crate) async fn topics(State(app): State<AppState>, headers: HeaderMap) -> Response {
    let topics = app.node.admin().topics().into_iter().map(|topic| shapes::Topic {
        name: topic.topic.as_str().to_owned(),
        local: topic.local,
        remote: topic.remote.iter().map(|(_, count)| u64::from(*count)).sum(),
        nodes: topic.remote.iter().map(|(node, count)| (node.to_string(), *count)).collect_map(),
        retained_by: topic.retained_by.iter().map(ToString::to_string).collect(),
    });
    let topics: Vec<_> = topics.collect();
    tagged_by_content(&headers, &shapes::Topics { count: topics.len(), topics })
}

pub(crate) async fn publish(
    State(app): State<AppState>,
    uri: Uri,
    body: Body,
) -> Result<Json<shapes::Said>, ErrorResponse> {
    let topic = topic_in_path(&uri)?;
    let scope = publish_scope(&uri)?;
    let (body, _permit) = json_body::read(&app, body, MESSAGE_LEN_MAX, "the message").await?;
    serde_json::from_slice::<IgnoredAny>(&body).map_err(|err| {
        ErrorResponse::bad_request(format!("the message must be JSON, such as \"text\" or 7: {err}"))
    })?;
    let published = app.node.exchange().publish_json(&topic, body, scope).await?;
    let report = shapes::Said {
        local: published.local,
        remote: published.remote,
        nodes: published.nodes,
        lost: published.lost,
    };
    Ok(Json(report))
}

/// Returns the topic, which is the second segment of the path.
fn topic_in_path(uri: &Uri) -> Result<String, ErrorResponse> {
    let bytes = decode_bytes(uri.path().split('/').nth(2).unwrap_or_default())?;
    String::from_utf8(bytes.to_vec())
        .map_err(|_| ErrorResponse::bad_request("the name of a topic must be UTF-8 text"))
}

/// Reads the receivers of a message from the query: `?retain=true`, `?local=true`.
fn publish_scope(uri: &Uri) -> Result<PublishScope, ErrorResponse> {
    match (query::flag(uri, "retain")?, query::flag(uri, "local")?) {
        (true, true) => {
            Err(ErrorResponse::bad_request("a retained message is sent to all nodes; omit local=true"))
        }
        (true, false) => Ok(PublishScope::Retained),
        (false, true) => Ok(PublishScope::Local),
        (false, false) => Ok(PublishScope::All),
    }
}

pub(crate) async fn groups(State(app): State<AppState>, headers: HeaderMap) -> Response {
    let groups = app.node.admin().groups().into_iter().map(|group| shapes::Group {
        name: text_of(group.group.as_bytes()),
        members: group.all,
        local: group.local,
    });
    let groups: Vec<_> = groups.collect();
    tagged_by_content(&headers, &shapes::Groups { count: groups.len(), groups })
}

pub(crate) async fn group_members(
    State(app): State<AppState>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ErrorResponse> {
    let group = name_in_path(&uri)?;
    let members = app.node.runtime().exchange().members(&group);
    let members = members.iter().map(|member| shapes::GroupMember {
        node: member.node.node.to_string(),
        boot: format!("{:x}", member.node.boot.0),
        actor: member.actor,
    });
    let members: Vec<_> = members.collect();
    let name = text_of(group.as_bytes());
    Ok(tagged_by_content(&headers, &shapes::GroupMembers { name, count: members.len(), members }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_queries_are_read_as_they_are_meant() {
        let uri = |text: &str| text.parse::<Uri>().unwrap();
        assert_eq!(topic_in_path(&uri("/topics/prices%2Ftea")).unwrap(), "prices/tea");
        assert!(topic_in_path(&uri("/topics/%FF")).is_err() && topic_in_path(&uri("/topics/%2")).is_err());
        let scope = |text| publish_scope(&uri(text)).ok();
        assert_eq!(scope("/topics/a"), Some(PublishScope::All));
        assert_eq!(scope("/topics/a?retain=true"), Some(PublishScope::Retained));
        assert_eq!(scope("/topics/a?local=true&retain=false"), Some(PublishScope::Local));
        assert_eq!(scope("/topics/a?local=true&retain=true"), None);
        assert_eq!(scope("/topics/a?local=yes"), None);
    }
}
