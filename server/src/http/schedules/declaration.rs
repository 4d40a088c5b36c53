//! The request bodies that declare a schedule. The two kinds differ in one key: `ForTopic` names the topic, and
//! `ForQueue` names the jobs that the schedule enqueues.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use wiber_client::{Overlap, Schedule, Times};
use wiber_protocol::{
    line::{check_key, check_name, check_topic},
    schedule::EVERY_MS,
};

use crate::{
    openapi::schemas::TopicName,
    request::{ApiError, FromParams, Params, from_params},
};

#[derive(JsonSchema)]
pub(super) struct Runs {
    /// Minute, hour, day of the month, month and day of the week. With six fields, the first field gives the seconds.
    cron: Option<String>,
    /// The time zone of `cron`, such as `Europe/Berlin`. The default is `UTC`.
    zone: Option<String>,
    /// Instead of `cron`, the interval between runs: 100 milliseconds to 366 days.
    #[schemars(range(min = 100))]
    every_ms: Option<u64>,
    /// The message of each run, with up to 65,536 bytes. The default is empty.
    text: Option<String>,
    /// The key of each run: any text of 1 to 256 bytes.
    key: Option<String>,
    headers: Option<BTreeMap<String, String>>,
    /// Whether runs can overlap. With `skip`, a run is left out while the previous run's job has not ended. The default
    /// is `allow`.
    overlap: Option<Overlap>,
}

from_params!(Runs {
    cron: text(),
    zone: text(),
    every_ms: number_in(EVERY_MS),
    text: text(),
    key: checked(check_key),
    headers: texts_by_name(),
    overlap: one_of(&Overlap::WORDS),
});

impl Runs {
    pub(super) fn into_schedule(self, topic: &str) -> Result<Schedule, ApiError> {
        if self.cron.is_some() == self.every_ms.is_some() {
            return Err(ApiError::invalid("Expected either `cron` or `every_ms`."));
        }
        let mut schedule = Schedule::new(topic, Times::of(self.cron, self.zone, self.every_ms)?)
            .text(self.text.unwrap_or_default())
            .overlap(self.overlap.unwrap_or_default());
        (schedule.key, schedule.headers) = (self.key, self.headers.unwrap_or_default());
        Ok(schedule)
    }
}

/// Returns `first`, followed by the keys of [`Runs`].
const fn with_run_keys(first: &'static str) -> [&'static str; 1 + Runs::NAMES.len()] {
    let mut keys = [first; _];
    keys.split_at_mut(1).1.copy_from_slice(Runs::NAMES);
    keys
}

#[derive(JsonSchema)]
pub(super) struct ForTopic {
    /// The topic or queue that gets each run.
    #[schemars(with = "TopicName")]
    pub topic: String,
    #[schemars(flatten)]
    pub runs: Runs,
}

impl FromParams for ForTopic {
    const NAMES: &'static [&'static str] = &with_run_keys("topic");

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        Ok(Self {
            topic: Params::given("topic", params.checked("topic", check_topic)?)?,
            runs: Runs::from_params(params)?,
        })
    }
}

#[derive(JsonSchema)]
pub(super) struct ForQueue {
    /// The name of each run's job.
    pub job_name: Option<String>,
    #[schemars(flatten)]
    pub runs: Runs,
}

impl FromParams for ForQueue {
    const NAMES: &'static [&'static str] = &with_run_keys("job_name");

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        Ok(Self {
            job_name: params.checked("job_name", check_name)?,
            runs: Runs::from_params(params)?,
        })
    }
}
