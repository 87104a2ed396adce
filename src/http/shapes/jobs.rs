//! JSON types of `/cluster/jobs`.

use serde::{Deserialize, Serialize};

use crate::tasks::Job;

/// Response to `GET /cluster/jobs`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Jobs {
    /// The jobs, sorted by name.
    pub jobs: Vec<Job>,
}

/// Response to `POST /cluster/jobs/{name}/run`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobRequested {
    /// The id of the request. The job's `manual_run` has this id or a larger one once the attempt has begun.
    pub request: u64,
}
