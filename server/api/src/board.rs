//! The API documents behind a consumer group's dashboard page: its errors by kind, its last hour, and the result of an
//! action on many jobs.

use serde::{Deserialize, Serialize};
pub use wiber_protocol::error_kinds::{cause, cause_line, kind, pieces};

/// The errors of a group's retrying and dead jobs. Sleeping jobs are left out.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Errors {
    /// Up to 50, the most common first.
    pub kinds: Vec<ErrorKind>,
    /// The number of examined jobs, including jobs whose kind of error is too rare to be listed.
    pub counted: u64,
    /// False while the gateway is still counting the errors for the first time.
    pub is_complete: bool,
}

/// Errors that differ only in numbers and ids.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ErrorKind {
    /// The value of `kind` that selects these jobs.
    pub kind: String,
    /// The line of the error text that states the cause. Numbers and ids that differ between the jobs are shown as `#`.
    pub text: String,
    pub retrying: u64,
    pub dead: u64,
    /// To list the jobs with this kind of error, pass this value as `after` to skip directly to the first retrying one.
    /// Pass `after_letter` to skip to the first dead one.
    pub after: u64,
    pub after_letter: u64,
}

/// Up to an hour of a group's figures, oldest first. A value is `null` where it is not known.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Charts {
    pub step_ms: u64,
    pub done_per_s: Vec<Option<f64>>,
    pub failed_per_s: Vec<Option<f64>>,
    pub waited_ms: Vec<Option<f64>>,
    pub ran_ms: Vec<Option<f64>>,
    pub oldest_ms: Vec<Option<f64>>,
}

/// The result of a request that acts on many jobs at once.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Handled {
    /// The number of jobs that this request has changed. If the request only counts, the number of matching jobs.
    pub count: u64,
    /// If more jobs may match, the value of `after` for the next request.
    pub next_after: Option<u64>,
    /// Whether the group is at its limit of redriven jobs, and accepts no more for now.
    pub is_full: bool,
    /// The dead letters that a redrive has left out, because they come from a deleted topic of the same name.
    #[serde(default)]
    pub outdated: u64,
    /// The number of dead jobs that a redrive has left out, because their unique names are now held by other jobs.
    #[serde(default)]
    pub skipped: u64,
}
