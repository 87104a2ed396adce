//! The files of the dashboard. They contain no data, so they need no token.

use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse, Redirect, Response};

/// The page loads nothing from other hosts, runs no inline script, and appears in no frame.
const POLICY: &str =
    "default-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

macro_rules! script {
    ($name:literal) => {
        (concat!("/console/", $name), "text/javascript; charset=utf-8", include_str!($name))
    };
}

const FILES: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("index.html")),
    ("/dashboard", "text/html; charset=utf-8", include_str!("index.html")),
    ("/console/style.css", "text/css; charset=utf-8", include_str!("style.css")),
    script!("api.js"),
    script!("bank.js"),
    script!("chart.js"),
    script!("dom.js"),
    script!("entity.js"),
    script!("freshness.js"),
    script!("health.js"),
    script!("jobs.js"),
    script!("load.js"),
    script!("main.js"),
    script!("map.js"),
    script!("margin.js"),
    script!("backup.js"),
    script!("nodes.js"),
    script!("playground.js"),
    script!("projections.js"),
    script!("search.js"),
    script!("timeline.js"),
    script!("top.js"),
    script!("tree.js"),
    script!("work.js"),
];

/// Returns the paths that an application cannot take: all but `/`.
pub(crate) fn reserved_paths() -> impl Iterator<Item = &'static str> {
    FILES.iter().map(|(path, ..)| *path).filter(|path| *path != "/")
}

/// Returns the file of the dashboard at this path.
pub fn console_file(path: &str) -> Option<Response> {
    // The page's links are relative, so it has to be at the top level.
    if path == "/dashboard/" {
        return Some(Redirect::temporary("../dashboard").into_response());
    }

    let (_, content_type, text) = FILES.iter().copied().find(|(known, ..)| *known == path)?;
    let headers = [
        (CONTENT_TYPE, content_type),
        (CACHE_CONTROL, "no-cache"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    Some((headers, text).into_response())
}
