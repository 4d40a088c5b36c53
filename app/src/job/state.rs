//! Loads a job. The job's outline (its state) and its texts (data, result and errors) are loaded separately, and merged
//! into one `JobRecord`.

use leptos::prelude::*;
use serde::de::DeserializeOwned;
use serde_json::Value;
use wiber_api::{
    job_page::{JobOutline, JobTexts},
    role::UserRole,
    words::percent_encode,
};
use wiber_protocol::{
    job::{AttemptOutcome, JobRecord},
    jobs::Queue,
};

use crate::{
    api::ApiError,
    live::use_live,
    pages,
    reactive::memo,
    rest::{self, Body, Loaded, Refresh},
    role::has_role,
    ui::{clock::Clock, parts::text_if},
};

/// Names a job by its id, its serial or both.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Address {
    pub queue: String,
    pub id: String,
    pub serial: Option<u64>,
}

impl Address {
    pub(super) fn href(&self) -> String {
        pages::job(&self.queue, &self.id, self.serial)
    }

    /// Returns the path and the query of a route such as `/texts`.
    pub(super) fn path(&self, route: &str) -> String {
        let id = (!self.id.is_empty()).then(|| format!("id={}", percent_encode(&self.id)));
        let query: Vec<_> = id
            .into_iter()
            .chain(self.serial.map(|serial| format!("serial={serial}")))
            .collect();
        format!(
            "/api/queues/{}/job{route}?{}",
            percent_encode(&self.queue),
            query.join("&")
        )
    }

    /// Sends an action for this job, with the additional fields in `body`.
    pub(super) async fn post<T: DeserializeOwned>(
        &self,
        action: &str,
        mut body: Value,
    ) -> Result<T, ApiError> {
        (body["id"], body["serial"]) = (self.id.as_str().into(), self.serial.into());
        let path = format!("/api/queues/{}/job/{action}", percent_encode(&self.queue));
        rest::send("POST", &path, Some(Body::json(&body))).await
    }
}

#[derive(Clone, Copy)]
pub(super) struct Job {
    /// Identifies the job. Includes both its id and its serial number, as soon as they are known.
    pub address: Memo<Address>,
    pub outline: Loaded<JobOutline>,
    pub texts: Loaded<JobTexts>,
    pub queue: Loaded<Queue>,
    /// The job as it was last seen, without its data and result.
    pub record: Memo<JobRecord>,
    /// `is_known` is true once the page has seen the job. `is_stored` is true while the latest response still contains
    /// the job.
    pub is_known: Memo<bool>,
    pub is_stored: Memo<bool>,
    /// The clock for the job's times. It stops while `record` is out of date.
    pub clock: Memo<Clock>,
    pub may_read: bool,
}

impl Job {
    pub(super) fn load(mut asked: Address) -> Self {
        let (live, may_read) = (use_live(), has_role(UserRole::Publish));
        // A user with the role `look` may find a job by its serial number, but not by its id. Drop the id, so that this
        // user can still open a colleague's link that has both.
        if !may_read && asked.serial.is_some() {
            asked.id.clear();
        }
        let (polled, queue_path) = (
            RwSignal::new(asked.path("")),
            format!("/api/queues/{}", percent_encode(&asked.queue)),
        );
        let outline = rest::load::<JobOutline>(Refresh::Seconds(1), move || polled.get());
        let seen = Memo::new(move |old: Option<&Option<JobRecord>>| {
            outline.read(|now| now.job.clone()).or_else(|| old?.clone())
        });
        let address = memo(move || match &*seen.read() {
            Some(job) => Address {
                queue: asked.queue.clone(),
                id: job.id.clone(),
                serial: job.serial,
            },
            None => asked.clone(),
        });
        Effect::new(move |_| polled.set(address.read().path("")));
        let (is_known, is_stored) = (
            memo(move || seen.read().is_some()),
            memo(move || outline.read(|now| now.job.is_some())),
        );
        let texts = rest::load::<JobTexts>(Refresh::Never, move || {
            text_if(may_read && is_known.get(), address.read().path("/texts"))
        });
        let news = memo(move || seen.read().as_ref().map(texts_version));
        Effect::watch(
            move || news.get(),
            move |_, before, _| {
                if matches!(before, Some(Some(_))) {
                    texts.reload();
                }
            },
            false,
        );
        let clock = Memo::new(move |old: Option<&Clock>| {
            seen.track();
            let (now, is_current) = (
                Clock::from_live(live),
                is_stored.get() && outline.error.read().is_none(),
            );
            old.filter(|_| !is_current).map_or(now, |old| Clock {
                now_ms: old.now_ms,
                ..now
            })
        });
        Self {
            address,
            outline,
            texts,
            queue: rest::load(Refresh::Seconds(3), move || text_if(is_known.get(), &queue_path)),
            record: memo(move || merge_texts(seen.get().unwrap_or_default(), texts.value.read().as_ref())),
            is_known,
            is_stored,
            clock,
            may_read,
        }
    }
}

/// Returns a value that changes whenever the job can have a new error or result. That is when the job ends, or when an
/// attempt ends. An attempt that ends because the job goes to sleep does not count.
fn texts_version(job: &JobRecord) -> (bool, Option<i64>) {
    let told = job
        .attempts
        .iter()
        .rfind(|attempt| !matches!(attempt.outcome, None | Some(AttemptOutcome::Slept)));
    (job.state.has_ended(), told.and_then(|attempt| attempt.ended_ms))
}

/// Merges `texts` into the outline `job`. The texts can be older than the outline, so each error is matched to its
/// attempt.
pub(super) fn merge_texts(mut job: JobRecord, texts: Option<&JobTexts>) -> JobRecord {
    let Some(mut whole) = texts.map(|texts| texts.job.clone()) else {
        return job;
    };
    for attempt in &mut job.attempts {
        let mut others = whole.attempts.iter_mut();
        if let Some(same) =
            others.find(|of| (of.attempt, of.started_ms) == (attempt.attempt, attempt.started_ms))
        {
            (attempt.error, attempt.error_kind) = (same.error.take(), same.error_kind.take());
        }
    }
    (job.name, job.enqueued_ms) = (job.name.or(whole.name), job.enqueued_ms.or(whole.enqueued_ms));
    (job.key, job.unique, job.headers) = (whole.key, whole.unique, whole.headers);
    (job.priority, job.max_deliveries) = (whole.priority, whole.max_deliveries);
    // A job from before log format 5 has an error, but no attempts.
    job.error = whole.error.filter(|_| job.attempts.is_empty());
    job
}
