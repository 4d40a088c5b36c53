//! The options that select jobs for `wiber jobs list`, `retry` and `cancel`.

use clap::{
    Args,
    builder::{PossibleValuesParser, TypedValueParser},
};
use wiber_client::{JobFilter, JobStatus};

use crate::{
    exit::{UsageError, usage_error},
    topic, when,
};

pub(super) fn states() -> impl TypedValueParser<Value = JobStatus> {
    PossibleValuesParser::new(JobStatus::ALL.iter().map(|state| state.word()))
        .try_map(|word| JobStatus::named(&word).ok_or("unknown state"))
}

#[derive(Clone, Debug, Args)]
pub(super) struct FilterOptions {
    /// Only the jobs in this state
    #[arg(long, value_parser = states())]
    state: Option<JobStatus>,
    /// Only the jobs with this name
    #[arg(long, value_parser = topic::name)]
    name: Option<String>,
    /// Only the jobs with this key
    #[arg(long, value_parser = topic::key, allow_negative_numbers = true)]
    key: Option<String>,
    /// Only the jobs of this lane
    #[arg(long, value_parser = topic::key, allow_negative_numbers = true)]
    lane: Option<String>,
    /// Only the jobs with exactly this unique name. Those that have ended also need --state
    #[arg(long, value_name = "NAME", allow_negative_numbers = true)]
    unique: Option<String>,
    /// Only the jobs whose id, name, key, data, result or errors contain this text
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    find: Option<String>,
    /// Only the jobs that were added since this time, such as `14:38`, `yesterday` or `10m`
    #[arg(long, value_name = "TIME", value_parser = when::parse_since, allow_hyphen_values = true)]
    since: Option<i64>,
}

impl FilterOptions {
    /// Returns the checked filter. `next` continues an earlier search.
    pub(super) fn resolve(&self, next: Option<String>) -> Result<JobFilter, UsageError> {
        let mut filter = JobFilter::default();
        (filter.state, filter.next) = (self.state, next);
        (filter.name, filter.key, filter.find) = (self.name.clone(), self.key.clone(), self.find.clone());
        (filter.lane, filter.unique) = (self.lane.clone(), self.unique.clone());
        filter.since_ms = self.since.map(|us| u64::try_from(us / 1_000).unwrap_or(0));
        filter
            .check()
            .map_err(|error| usage_error(topic::error_text(error)))?;
        Ok(filter)
    }
}
