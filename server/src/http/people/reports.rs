//! `GET /api/reports`: the jobs of reported messages that nobody has closed, each beside what its chat holds now.

use std::sync::Arc;

use axum::{Extension, Json, extract::State};
use futures_util::TryFutureExt as _;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;
use wiber_api::{
    people::{OpenReport, OpenReports, ShownMessage},
    role::UserRole,
};
use wiber_client::{Client, Declined, JobFilter, JobRecord, JobStatus, MessagesQuery, RoomError, Window};
use wiber_protocol::{
    chat::{
        conversation::{check_person, people_of},
        directory::title_in,
        raw::RawJson,
    },
    line::check_topic,
};

use super::excerpt;
use crate::{
    connections::Connection,
    http::{board::SEARCH_TIME_BUDGET, outage::fail_fast_on_outage, queue_jobs::queue_error},
    request::{ApiError, GatewayState, QueryOf, from_params},
};

/// The queue of a gateway without `--app-reports`.
const USUAL_QUEUE: &str = "reports";
/// The states of an open report, in the order of the list.
const OPEN_STATES: [JobStatus; 6] = [
    JobStatus::Waiting,
    JobStatus::Dead,
    JobStatus::Retrying,
    JobStatus::Running,
    JobStatus::Sleeping,
    JobStatus::Delayed,
];
const PAGE_REPORTS: usize = 10;
/// The reported message, and two on each side.
const CONTEXT_MESSAGES: u64 = 5;
/// A report shows its first version and this many of the newest. Its job's page has all.
const SHOWN_EDITS: usize = 4;

#[derive(JsonSchema)]
pub(super) struct ReportsQuery {
    /// The default is the queue of `--app-reports`, or else `reports`.
    queue: Option<String>,
    /// Only the reports that this person has made, or that are about their messages.
    person: Option<String>,
    /// The `next` of the previous page.
    next: Option<String>,
}

from_params!(ReportsQuery {
    queue: checked(check_topic),
    person: checked(check_person),
    next: text(),
});

/// The data of a report's job.
#[derive(Deserialize)]
struct Evidence {
    channel: String,
    offset: u64,
    user: Option<String>,
    reporter: String,
    reason: String,
    versions: Vec<Version>,
}

#[derive(Deserialize)]
struct Version {
    time: i64,
    data: RawJson,
    encoding: Option<String>,
}

/// Where the list goes on: at an index of [`OPEN_STATES`], and at the node's own cursor for that state.
#[derive(Default)]
struct Cursor {
    state: usize,
    next: Option<String>,
}

impl Cursor {
    fn parse(text: &str) -> Option<Self> {
        let (state, next) = text.split_once(':')?;
        Some(Self {
            state: state.parse().ok()?,
            next: Some(next.to_owned()).filter(|next| !next.is_empty()),
        })
    }

    fn into_text(self) -> Option<String> {
        (self.state < OPEN_STATES.len()).then(|| format!("{}:{}", self.state, self.next.unwrap_or_default()))
    }
}

pub(super) async fn list(
    State(gateway): State<GatewayState>,
    Extension(role): Extension<UserRole>,
    Extension(connection): Extension<Arc<Connection>>,
    QueryOf(query): QueryOf<ReportsQuery>,
) -> Result<Json<OpenReports>, ApiError> {
    let messages = gateway.messages.metered(connection);
    let client = messages.running_client()?;
    let own_queue = gateway
        .app_figures
        .as_ref()
        .and_then(|figures| figures.reports.clone());
    let queue = query
        .queue
        .or(own_queue)
        .unwrap_or_else(|| USUAL_QUEUE.to_owned());
    let cursor = query
        .next
        .as_deref()
        .map_or(Some(Cursor::default()), Cursor::parse);
    let cursor = cursor.ok_or_else(|| ApiError::invalid("`next` must come from the previous page."))?;
    let reading = read_page(client, queue, query.person.as_deref(), cursor);
    let mut page = fail_fast_on_outage(&gateway, reading).await?;
    if role == UserRole::Look {
        page.reports.iter_mut().for_each(hide_texts);
    }
    Ok(Json(page))
}

async fn read_page(
    client: &Client,
    queue: String,
    person: Option<&str>,
    mut cursor: Cursor,
) -> Result<OpenReports, ApiError> {
    let mut page = OpenReports {
        queue,
        ..OpenReports::default()
    };
    // The first report declares the queue.
    if client.find_queue(&page.queue).await?.is_none() {
        return Ok(page);
    }
    let until = Instant::now() + SEARCH_TIME_BUDGET;
    while let Some(state) = OPEN_STATES.get(cursor.state)
        && page.reports.len() < PAGE_REPORTS
        && Instant::now() < until
    {
        let mut filter = JobFilter::default();
        filter.state = Some(*state);
        filter.name = Some("report".to_owned());
        filter.find = person.map(|name| Value::from(name).to_string());
        filter.next = cursor.next.take();
        let wanted = (PAGE_REPORTS - page.reports.len()) as u64;
        let step = client
            .search_jobs(&page.queue, &filter, wanted)
            .map_err(queue_error)
            .await?;
        cursor.state += usize::from(step.next.is_none());
        cursor.next = step.next;
        for listed in step.jobs {
            // A list has only the start of each job's data.
            let handle = client.job(&page.queue, &listed.id).with_serial(listed.serial);
            let Some(job) = handle.get().map_err(queue_error).await? else {
                continue;
            };
            match report_in(job) {
                None => page.unreadable += 1,
                Some(report) if person.is_some_and(|name| !names(&report, name)) => {}
                Some(mut report) => {
                    add_context(client, &mut report).await;
                    page.reports.push(report);
                }
            }
        }
    }
    page.next = cursor.into_text();
    Ok(page)
}

/// Returns whether `person` has made the report, or has written its message.
fn names(report: &OpenReport, person: &str) -> bool {
    report.reporter == person || report.versions[0].user.as_deref() == Some(person)
}

/// Returns `None` for a job that somebody has enqueued with other data. A report has at least one version.
fn report_in(job: JobRecord) -> Option<OpenReport> {
    let mut evidence: Evidence = serde_json::from_str(job.text.as_deref()?).ok()?;
    let older_edits = evidence
        .versions
        .len()
        .checked_sub(1)?
        .saturating_sub(SHOWN_EDITS);
    evidence.versions.drain(1..=older_edits);
    let shown = |version: &Version| ShownMessage {
        offset: evidence.offset,
        user: evidence.user.clone(),
        at_ms: version.time,
        text: Some(match (&version.encoding, version.data.string()) {
            (Some(_), _) => excerpt(None),
            (None, Some(text)) => excerpt(Some(&text)),
            (None, None) => excerpt(Some(version.data.get())),
        }),
    };
    Some(OpenReport {
        id: job.id,
        serial: job.serial,
        at_ms: job.enqueued_ms.unwrap_or(0),
        is_room: people_of(&evidence.channel).is_none(),
        versions: evidence.versions.iter().map(shown).collect(),
        older_edits: older_edits as u64,
        reporter: evidence.reporter,
        reason: Some(evidence.reason),
        channel: evidence.channel,
        ..OpenReport::default()
    })
}

async fn add_context(client: &Client, report: &mut OpenReport) {
    // Without its title, a room is shown by its name.
    if report.is_room
        && let Ok(data) = client.room_data(&report.channel).await
    {
        report.title = data.as_ref().and_then(title_in);
    }
    let sent = &report.versions[0];
    let mut query = MessagesQuery::new(&report.channel);
    query.window = Window::Around(sent.offset);
    query.limit = CONTEXT_MESSAGES;
    let mut messages = match client.messages(query).await {
        Ok(page) => page.messages,
        Err(RoomError::Declined(Declined::NoSuchChat | Declined::NoSuchMessage)) => Vec::new(),
        Err(error) => return tracing::debug!("cannot read the context of a report: {error}"),
    };
    // After an erasure, the chat can begin again and give the offset to another message.
    let is_of_same_history = |offset: u64, time: i64| offset != sent.offset || time == sent.at_ms;
    if !messages
        .iter()
        .all(|message| is_of_same_history(message.offset, message.time))
    {
        messages.clear();
    }
    report.is_stored = Some(messages.iter().any(|message| message.offset == sent.offset));
    report.context = messages
        .into_iter()
        .map(|message| ShownMessage {
            offset: message.offset,
            at_ms: message.time,
            text: Some(excerpt(message.data.as_text())),
            user: message.user,
        })
        .collect();
}

fn hide_texts(report: &mut OpenReport) {
    report.id.clear();
    report.reason = None;
    report.title = None;
    for message in report.versions.iter_mut().chain(&mut report.context) {
        message.text = None;
    }
}
