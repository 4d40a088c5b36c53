//! The routes for a consumer group's dashboard page. They return the errors by kind and the last hour's charts, apply
//! an action to all matching jobs, pause the group, and dismiss problems.

mod errors;

use std::{sync::Arc, time::Duration};

use axum::{Json, extract::State};
use schemars::JsonSchema;
use tokio::time::Instant;
use wiber_api::board::{Charts, Errors, Handled, kind};
use wiber_client::{
    Group, Harm, JobList, JobQuery, JobState, JobsToCancel, JobsToRun, Letters, Settled, WorkError,
    WorkRefusal,
};
use wiber_protocol::{
    group_report::nats_consumer,
    jobs::{LISTED_JOBS, MAX_FIND_BYTES, MAX_LISTED_JOBS},
    line::{check_group, check_key, check_topic},
};

use super::{
    body::JsonBody,
    clients::change_consumer,
    groups::{Changed, GroupPath, group_of_queue, with_queue_errors},
};
use crate::{
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, NoParams, PathOf, QueryOf, TextRule, from_params},
};

/// The time budget of a search for matching jobs. After it, the request reads no further page, and the client continues
/// with another request.
pub(super) const SEARCH_TIME_BUDGET: Duration = Duration::from_millis(700);
/// NATS requires an end time for every pause, so an indefinite pause uses this date.
const FAR_FUTURE: &str = "2200-01-01T00:00:00Z";
pub(super) const FIND_RULE: TextRule = ("a text of 1 to 256 bytes", |text| {
    (1..=MAX_FIND_BYTES).contains(&text.len())
});

pub(super) fn routes(gateway: GatewayState) -> Routes<GatewayState> {
    Routes::new(Section::Groups)
        .for_publish("GET /api/groups/{topic}/{group}/errors", list_errors)
        .summary("list_errors", "Count errors by kind")
        .details("Of all retrying and dead jobs. The count of a large group is repeated less often.")
        .section(Section::Queues)
        .for_publish("GET /api/queues/{queue}/errors", |state, queue, query| {
            with_queue_errors(list_errors(state, group_of_queue(queue), query))
        })
        .summary("list_queue_errors", "Count a queue's errors by kind")
        .details("Of all retrying and dead jobs; deferred jobs form a kind of their own. The count of a large queue is repeated less often.")
        .section(Section::Groups)
        .with_state((gateway, Arc::default()))
        .for_look("GET /api/groups/{topic}/{group}/charts", charts)
        .summary("get_charts", "Get the last hour of a group")
        .details("The gateway keeps it for the 100 groups that are worst off or busiest, and for those whose page is open.")
        .for_operate("POST /api/groups/{topic}/{group}/matching", handle)
        .summary("handle_matching_jobs", "Run, cancel, redrive or count the jobs that match")
        .other_way_of("POST /api/queues/{queue}/jobs/retry")
        .details("Repeat the request with `after` until `next_after` is `null`.")
        .errors(&[409, 504])
        .for_operate("POST /api/groups/{topic}/{group}/pause", pause)
        .summary("pause_group", "Pause or resume a group or a NATS consumer")
        .errors(&[422, 504])
        .for_operate("POST /api/groups/{topic}/{group}/dismiss", dismiss)
        .summary("dismiss_harms", "Dismiss what needs attention")
        .details("Replaces the dismissed harms. Lost and dead jobs stay dismissed until there are new ones, the rest for 24 hours.")
        .errors(&[504])
}

/// Lists the jobs that match `query` and have a given kind of error. The search can read several pages before it finds
/// the first match.
pub(super) async fn search(
    group: &Group,
    mut query: JobQuery,
    wanted: Option<&str>,
) -> Result<JobList, WorkError> {
    let (limit, until) = (
        query.limit.unwrap_or(LISTED_JOBS),
        Instant::now() + SEARCH_TIME_BUDGET,
    );
    let (limit, mut found) = (usize::try_from(limit).unwrap_or(usize::MAX), Vec::new());
    if wanted.is_some() && limit > 0 {
        query.limit = Some(MAX_LISTED_JOBS);
    }
    loop {
        let mut list = group.jobs(query.clone()).await?;
        found.extend(
            list.jobs
                .drain(..)
                .filter(|job| wanted.is_none_or(|wanted| kind(job) == wanted)),
        );
        if let Some(next) = found.get(limit) {
            list.next_after = Some(query.after_letter.and(next.dead_offset).unwrap_or(next.offset) - 1);
        }
        let Some(next) = list
            .next_after
            .filter(|_| found.len() < limit && Instant::now() < until)
        else {
            found.truncate(limit);
            list.jobs = found;
            return Ok(list);
        };
        advance(&mut query, next);
    }
}

/// Returns the query for the jobs in `state` after the position `after`. For dead jobs, the position is an offset in the
/// dead-letter topic.
fn query_of(state: JobState, after: u64) -> JobQuery {
    let mut query = JobQuery::default();
    (query.state, query.limit) = (Some(state), Some(MAX_LISTED_JOBS));
    query.after_letter = (state == JobState::Dead).then_some(0);
    advance(&mut query, after);
    query
}

fn advance(query: &mut JobQuery, after: u64) {
    *query.after_letter.as_mut().unwrap_or(&mut query.after) = after;
}

async fn list_errors(
    State((gateway, tallies)): State<(GatewayState, Arc<errors::Tallies>)>,
    PathOf(names): GroupPath,
    _: QueryOf<NoParams>,
) -> Result<Json<Errors>, ApiError> {
    let group = gateway.messages.group(&names.0, &names.1)?;
    Ok(Json(tallies.errors_of(names, group).await?))
}

async fn charts(
    State(gateway): State<GatewayState>,
    PathOf(names): GroupPath,
    _: QueryOf<NoParams>,
) -> Result<Json<Charts>, ApiError> {
    check_topic(&names.0)?;
    nats_consumer(&names.1).map_or_else(|| check_group(&names.1), check_topic)?;
    Ok(Json(gateway.trends.charts(&names)))
}

#[derive(Clone, Copy, PartialEq, JsonSchema)]
#[schemars(rename_all = "snake_case")]
enum Action {
    Run,
    Cancel,
    Redrive,
    Count,
}

#[derive(JsonSchema)]
struct Matching {
    /// What to do with the jobs. `run` starts retrying jobs now. `redrive` runs dead jobs again. `cancel` cancels jobs,
    /// and drops dead ones. `count` only counts them.
    action: Action,
    /// `waiting`, `running`, `retrying` or `dead`.
    state: JobState,
    /// Only the jobs with this kind of error.
    kind: Option<String>,
    /// Only the jobs whose id, key, error or body contains this text.
    find: Option<String>,
    lane: Option<String>,
    /// Only the jobs that were published, or have died, up to this time, in Unix milliseconds.
    until_ms: Option<u64>,
    /// The `next_after` of the previous answer.
    after: Option<u64>,
}

from_params!(Matching {
    action: one_of(&[("run", Action::Run), ("cancel", Action::Cancel), ("redrive", Action::Redrive), ("count", Action::Count)]) => given,
    state: one_of(&JobState::ALL.map(|state| (state.word(), state))[..4]) => given,
    kind: text(),
    find: text_that(FIND_RULE),
    lane: checked(check_key),
    until_ms: number(),
    after: number(),
});

async fn handle(
    State(gateway): State<GatewayState>,
    PathOf((topic, group)): GroupPath,
    _: QueryOf<NoParams>,
    JsonBody(asked): JsonBody<Matching>,
) -> Result<Json<Handled>, ApiError> {
    let Matching { action, state, .. } = asked;
    if !matches!(
        (action, state),
        (Action::Cancel | Action::Count, _)
            | (Action::Run, JobState::Retrying)
            | (Action::Redrive, JobState::Dead)
    ) {
        return Err(ApiError::invalid(
            "`run` needs the state `retrying`, and `redrive` the state `dead`.",
        ));
    }
    let drops_all = (action, state) == (Action::Cancel, JobState::Dead)
        && [&asked.kind, &asked.find, &asked.lane]
            .iter()
            .all(|filter| filter.is_none())
        && nats_consumer(&group).is_none();
    let (group, mut query) = (
        gateway.messages.group(&topic, &group)?,
        query_of(state, asked.after.unwrap_or(0)),
    );
    (query.find, query.lane) = (asked.find, asked.lane);
    let list = search(&group, query, asked.kind.as_deref()).await?;
    let until_ms = asked
        .until_ms
        .map_or(i64::MAX, |ms| ms.try_into().unwrap_or(i64::MAX));
    let jobs = list.jobs.iter().filter(|job| job.at_ms.unwrap_or(0) <= until_ms);
    let offsets: Vec<_> = jobs.map(|job| job.dead_offset.unwrap_or(job.offset)).collect();
    let mut handled = Handled {
        next_after: list.next_after,
        ..Handled::default()
    };
    handled.count = match (action, state) {
        _ if offsets.is_empty() => 0,
        (Action::Count, _) => offsets.len() as u64,
        (Action::Run, _) => group.run(JobsToRun::Offsets(offsets)).await?,
        (Action::Cancel, JobState::Dead) => group.drop_dead_letters(Letters::Offsets(offsets)).await?.count,
        (Action::Cancel, _) => group.cancel(JobsToCancel::Offsets(offsets)).await?,
        (Action::Redrive, _) => {
            let settled = redrive_current(&group, &offsets).await?;
            (handled.outdated, handled.skipped) = (settled.outdated, settled.skipped);
            if settled.is_full {
                (handled.is_full, handled.next_after) = (true, Some(asked.after.unwrap_or(0)));
            }
            settled.count
        }
    };
    if drops_all && handled.next_after.is_none() {
        handled.count += group.drop_deleted_letters().await?.count;
    }
    Ok(Json(handled))
}

/// Redrives the dead letters at the sorted `offsets`, except those left over from a deleted topic of the same name.
///
/// A node refuses the whole request if it contains such a leftover. The leftovers have the lowest offsets, so a binary
/// search finds where they end.
async fn redrive_current(group: &Group, offsets: &[u64]) -> Result<Settled, WorkError> {
    let (mut total, mut open, mut first) = (Settled::default(), 0..offsets.len(), 0);
    while !open.is_empty() && !total.is_full {
        match group
            .redrive(Letters::Offsets(offsets[first..open.end].to_vec()))
            .await
        {
            Err(WorkError::Refused(WorkRefusal::NoDeadLetter, text)) if text.contains("deleted topic") => {
                open.start = first + 1;
            }
            settled => {
                let settled = settled?;
                total.skipped += settled.skipped;
                (total.count, total.is_full, open.end) =
                    (total.count + settled.count, settled.is_full, first);
            }
        }
        first = open.start.midpoint(open.end);
    }
    total.outdated = open.start as u64;
    Ok(total)
}

#[derive(JsonSchema)]
struct Pause {
    /// Ends the pause instead.
    #[schemars(with = "Option<bool>")]
    resume: bool,
}

from_params!(Pause { resume: flag() } with IS_OPTIONAL);

async fn pause(
    State(gateway): State<GatewayState>,
    PathOf(names): GroupPath,
    _: QueryOf<NoParams>,
    JsonBody(Pause { resume }): JsonBody<Pause>,
) -> Result<Json<Changed>, ApiError> {
    let group = gateway.messages.group(&names.0, &names.1)?;
    match nats_consumer(&names.1) {
        Some(name) => {
            let text = if resume {
                "{}".to_owned()
            } else {
                format!(r#"{{"pause_until":"{FAR_FUTURE}"}}"#)
            };
            change_consumer(&gateway, "PAUSE", [&names.0, name], text).await?;
        }
        None if resume => group.resume().await?,
        None => group.pause().await?,
    }
    Ok(Changed::new(
        names,
        if resume { "resumed" } else { "paused" },
        None,
    ))
}

#[derive(JsonSchema)]
struct Dismiss {
    /// The warnings to hide, separated by commas, such as `lost,dead`. If none is given, all warnings are shown again.
    harms: Option<String>,
}

const HARMS_RULE: TextRule = (
    "a list with commas of lost, failing, hung, no_worker, parked, unreliable, poison, stalled, behind and dead",
    |words| {
        words
            .split_terminator(',')
            .all(|word| Harm::named(word).is_some())
    },
);

from_params!(Dismiss { harms: text_that(HARMS_RULE) } with IS_OPTIONAL);

async fn dismiss(
    State(gateway): State<GatewayState>,
    PathOf(names): GroupPath,
    _: QueryOf<NoParams>,
    JsonBody(Dismiss { harms }): JsonBody<Dismiss>,
) -> Result<Json<Changed>, ApiError> {
    let harms: Vec<_> = harms
        .unwrap_or_default()
        .split(',')
        .filter_map(Harm::named)
        .collect();
    gateway
        .messages
        .group(&names.0, &names.1)?
        .dismiss(&harms)
        .await?;
    Ok(Changed::new(names, "dismissed", None))
}
