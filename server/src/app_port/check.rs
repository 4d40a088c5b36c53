//! The flag `--app-check`, which lets the application's backend refuse what a user wants to store.
//!
//! The request is signed as in Standard Webhooks (<https://www.standardwebhooks.com>).

mod endpoint;
mod signing;

use std::{io, path::PathBuf, time::Duration};

use axum::http::StatusCode;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, de::IgnoredAny};
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use url::Url;
use wiber_protocol::chat::data::Data;

pub(super) use self::endpoint::parse_url;
use self::{endpoint::Endpoint, signing::Secrets};

const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// What a user is told if the backend gives no reason.
pub(super) const USUAL_REASON: &str = "the application refuses this";
/// A longer reason is cut.
const MAX_REASON_CHARS: usize = 500;
/// After this many failures in a row, the gateway reports that it refuses all messages, at most for `FAILURE_MEMORY`.
const FAILURES_FOR_OUTAGE: u64 = 3;
const FAILURE_MEMORY: Duration = Duration::from_mins(3);

/// What a user wants to store.
#[derive(Serialize)]
pub(super) struct Question<'a> {
    pub call: &'static str,
    pub channel: &'a str,
    pub user: &'a str,
    pub id: Option<&'a str>,
    pub data: &'a Data,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<&'static str>,
    /// The message that an edit or a reaction is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub quiet: bool,
}

pub(super) enum Verdict {
    Accepted,
    /// Has the reason for the user.
    Refused(String),
    /// A 403 whose body is not JSON. A framework or a firewall may have sent it in place of the check's route.
    RefusedWithPage,
    /// Has the cause for the operator.
    Failed(String),
}

#[derive(Deserialize)]
struct RefusalBody {
    reason: String,
}

pub(super) struct Check {
    endpoint: Endpoint,
    secrets: Secrets,
    /// The number of failures in a row, and the time of the last one.
    failures: Mutex<Option<(u64, Instant)>>,
}

impl Check {
    pub(super) fn new(url: Url, proxy: Option<Url>, secret_file: PathBuf) -> io::Result<Self> {
        Ok(Self {
            endpoint: Endpoint::new(url, proxy)?,
            secrets: Secrets::load_and_watch(secret_file)?,
            failures: Mutex::default(),
        })
    }

    pub(super) async fn ask(&self, question: &Question<'_>) -> Verdict {
        let body = serde_json::to_vec(question).expect("a message has only valid JSON");
        let headers = self.secrets.headers_for(&body);
        let verdict = match timeout(CHECK_TIMEOUT, self.endpoint.post(headers, body.into())).await {
            Ok(Ok((status, _))) if status.is_success() => Verdict::Accepted,
            Ok(Ok((StatusCode::FORBIDDEN, body))) => refusal_in(&body),
            Ok(Ok((status, _))) => Verdict::Failed(format!("it has answered {status}, and not 2xx or 403")),
            Ok(Err(error)) => Verdict::Failed(format!("{error:#}")),
            Err(_) => Verdict::Failed("it has not answered within 2 s".to_owned()),
        };
        let mut failures = self.failures.lock();
        let count = failures.map_or(1, |(earlier, _)| earlier + 1);
        *failures = matches!(verdict, Verdict::Failed(_)).then(|| (count, Instant::now()));
        verdict
    }

    pub(super) fn is_failing(&self, now: Instant) -> bool {
        self.failures
            .lock()
            .is_some_and(|(count, last)| count >= FAILURES_FOR_OUTAGE && now < last + FAILURE_MEMORY)
    }
}

fn refusal_in(body: &[u8]) -> Verdict {
    match serde_json::from_slice(body) {
        Ok(RefusalBody { reason }) if !reason.is_empty() => {
            Verdict::Refused(format!("{reason:.MAX_REASON_CHARS$}"))
        }
        _ if serde_json::from_slice::<IgnoredAny>(body).is_ok() => Verdict::Refused(USUAL_REASON.to_owned()),
        _ => Verdict::RefusedWithPage,
    }
}

/// Keeps the records of one socket in order while their checks run at once.
#[derive(Default)]
pub(super) struct StoringOrder {
    last: Option<CancellationToken>,
}

/// A command's place in that order. The default waits for nothing.
#[derive(Default)]
pub(super) struct Turn {
    earlier: Option<CancellationToken>,
    _ends: Option<DropGuard>,
}

impl StoringOrder {
    /// The next turn comes when this one is dropped, so its holder must [wait](Turn::wait) even if it stores nothing.
    pub(super) fn next(&mut self) -> Turn {
        let ended = CancellationToken::new();
        Turn {
            earlier: self.last.replace(ended.clone()),
            _ends: Some(ended.drop_guard()),
        }
    }
}

impl Turn {
    pub(super) async fn wait(&self) {
        if let Some(earlier) = &self.earlier {
            Box::pin(earlier.cancelled()).await;
        }
    }
}
