//! The routes for consumers: pull records from a group, and answer each record by its receipt.

mod of_queue;

use std::{sync::Arc, time::Duration};

use axum::{Extension, Json, extract::State};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_client::{RecordDetails, WorkError};
use wiber_protocol::{
    jobs::DeferScope,
    line::check_name,
    work::{MAX_DELAY_MS, MAX_PULL_RECORDS, MAX_PULL_WAIT_MS, receipt_offset},
};

use super::{
    body::JsonBody,
    groups::{Changed, GroupPath},
};
use crate::{
    batch_message::BatchMessage,
    connections::{Connection, Waiting},
    messages::CHANGE_TIMEOUT,
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, NoParams, PathOf, QueryOf, from_params},
    worker,
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Groups)
        .for_publish("POST /api/groups/{topic}/{group}/pull", pull)
        .summary("pull", "Take records")
        .details("A long poll: the list is empty when the time is over.")
        .for_publish("POST /api/groups/{topic}/{group}/ack", ack)
        .summary("ack", "Acknowledge records")
        .details(
            "With `messages`, the acknowledgement and the messages are one commit, and a repeat gets the first answer. \
             Repeating an acknowledgement by offset is harmless.",
        )
        .errors(&[409, 504, 507])
        .for_publish("POST /api/groups/{topic}/{group}/nack", nack)
        .summary("nack", "Ask for another attempt")
        .details("After the last attempt, the record becomes a dead letter.")
        .errors(&[409, 504])
        .for_publish("POST /api/groups/{topic}/{group}/defer", defer)
        .summary("defer", "Put a record off")
        .details("The record is delivered again after the delay, and this attempt does not count.")
        .errors(&[409, 504])
        .for_publish("POST /api/groups/{topic}/{group}/extend", extend)
        .summary("extend", "Extend a deadline")
        .details("The acknowledgement timeout starts again.")
        .errors(&[409, 504])
        .for_publish("POST /api/groups/{topic}/{group}/reject", reject)
        .summary("reject", "Reject a record")
        .details("The record becomes a dead letter now.")
        .errors(&[409, 504])
        .merge(of_queue::routes())
}

#[derive(JsonSchema)]
struct Pull {
    /// Maximum number of jobs or records. The default is 1.
    #[schemars(with = "Option<u64>", range(min = 1, max = "MAX_PULL_RECORDS"))]
    max: u64,
    /// How long to wait if none is ready. The default is 0.
    #[schemars(with = "Option<u64>", range(max = "MAX_PULL_WAIT_MS"))]
    wait_ms: u64,
    /// The worker's name. It is shown with each attempt that this worker makes at a queue's job.
    worker: Option<String>,
    /// With `worker`, the version of its program.
    worker_version: Option<String>,
    /// With `worker`, the machine on which it runs.
    worker_host: Option<String>,
    /// Declares that the worker supports steps: it does not rerun a step that an earlier attempt has stored. Only such
    /// a worker can store steps, or receive jobs that have them. Needs `worker`.
    #[schemars(with = "Option<bool>")]
    steps: bool,
}

from_params!(Pull {
    max: number_in(1..=MAX_PULL_RECORDS).unwrap_or(1),
    wait_ms: number_in(0..=MAX_PULL_WAIT_MS).unwrap_or(0),
    worker: checked(check_name),
    worker_version: checked(check_name),
    worker_host: checked(check_name),
    steps: flag(),
} with IS_OPTIONAL);

#[derive(Serialize, JsonSchema)]
struct Pulled {
    /// Each has `delivery` and `receipt`.
    records: Vec<RecordDetails>,
}

async fn pull(
    State(gateway): State<GatewayState>,
    Extension(connection): Extension<Arc<Connection>>,
    PathOf((topic, group)): GroupPath,
    _: QueryOf<NoParams>,
    JsonBody(Pull {
        max,
        wait_ms,
        worker,
        worker_version,
        worker_host,
        steps,
    }): JsonBody<Pull>,
) -> Result<Json<Pulled>, ApiError> {
    let messages = gateway.messages.metered(connection.clone());
    let group = worker::messages_for_worker(messages, worker, worker_version, worker_host, steps)?
        .group(&topic, &group)?;
    let place = (wait_ms > 0)
        .then(|| connection.acquire_waiting_slot(Waiting::Pull))
        .transpose();
    // If the limit of waiting clients is reached, pull without waiting. The worker then still gets the records that are
    // available now.
    let wait = Duration::from_millis(if place.is_ok() { wait_ms } else { 0 });
    let pulled = group.pull(max, wait).await;
    // Report an unknown outcome as unavailable. The worker got no records, so it does not matter whether a node tried
    // to deliver some.
    let records = pulled.map_err(|error| match error {
        WorkError::Unknown(reason) => WorkError::Unavailable(reason),
        other => other,
    })?;
    if records.is_empty() {
        place?;
    }
    Ok(Json(Pulled { records }))
}

#[derive(JsonSchema)]
struct Ack {
    /// The receipt that came with the record.
    receipt: Option<String>,
    /// With `receipt`, the result of a queue's job.
    result: Option<String>,
    /// The result in base64, instead of `result`.
    #[schemars(with = "Option<String>")]
    result_base64: Option<Vec<u8>>,
    /// The content type of the result, such as `application/json`.
    result_type: Option<String>,
    /// With `receipt`, up to 1,000 messages for the same commit, as in `/api/batch`.
    messages: Option<Vec<BatchMessage>>,
    /// The offset to acknowledge, as an alternative to `receipt`. It works even if the record has since been delivered
    /// again.
    offset: Option<u64>,
    /// With `offset`, every offset from there to this one is acknowledged, both included.
    through: Option<u64>,
}

from_params!(Ack {
    receipt: text(),
    result: text(),
    result_base64: base64(),
    result_type: checked(check_name),
    messages: optional_objects(),
    offset: number(),
    through: number(),
});

async fn ack(
    State(gateway): State<GatewayState>,
    PathOf(names): GroupPath,
    _: QueryOf<NoParams>,
    JsonBody(mut ack): JsonBody<Ack>,
) -> Result<Json<Changed>, ApiError> {
    let (topic, group) = &names;
    let value = worker::parse_job_result(
        ack.result.take(),
        ack.result_base64.take(),
        ack.result_type.take(),
    )?;
    match ack {
        Ack {
            receipt: Some(receipt),
            messages,
            offset: None,
            through: None,
            ..
        } => {
            let is_finish = messages.is_some();
            let results: Vec<_> = messages
                .into_iter()
                .flatten()
                .map(BatchMessage::into_publish)
                .collect();
            let stored =
                worker::finish(&gateway.messages.group(topic, group)?, &receipt, value, &results).await?;
            let mut answer = Changed::new(names, "acked", receipt_offset(&receipt));
            answer.messages = is_finish.then(|| stored.into_iter().map(Into::into).collect());
            Ok(answer)
        }
        Ack {
            receipt: None,
            messages: None,
            offset: Some(first),
            through,
            ..
        } if value.is_none() => {
            let last = through.unwrap_or(first);
            gateway
                .messages
                .running_client()?
                .ack(topic, group, first..=last, CHANGE_TIMEOUT)
                .await?;
            Ok(Changed::new(names, "acked", Some(last)))
        }
        Ack {
            receipt: None,
            messages: None,
            ..
        } if value.is_none() => Err(ApiError::invalid(
            "`offset` is missing: it must be a whole number of at least 0. Or give `receipt`.",
        )),
        _ => Err(ApiError::invalid(
            "Expected either `receipt`, perhaps with `messages` and `result`, or `offset`, perhaps with `through`.",
        )),
    }
}

#[derive(JsonSchema)]
struct Nack {
    receipt: String,
    /// The time until the next attempt. Without it, the setting `backoff_ms` applies.
    #[schemars(range(max = "MAX_DELAY_MS"))]
    delay_ms: Option<u64>,
    /// A human-readable description of what went wrong. Up to 16 KiB is stored with a queue's job, and up to 1,024
    /// bytes with a dead letter.
    error: Option<String>,
    /// The kind of the error, such as the name of its class.
    error_kind: Option<String>,
    /// If the job failed because child jobs failed, the name of its wait for those children. A retry of the job then
    /// reruns the children that have no result.
    join: Option<String>,
}

from_params!(Nack {
    receipt: required_text(),
    delay_ms: number_in(0..=MAX_DELAY_MS),
    error: text(),
    error_kind: text(),
    join: text(),
});

async fn nack(
    State(gateway): State<GatewayState>,
    PathOf(names): GroupPath,
    _: QueryOf<NoParams>,
    JsonBody(Nack {
        receipt,
        delay_ms,
        error,
        error_kind,
        join,
    }): JsonBody<Nack>,
) -> Result<Json<Changed>, ApiError> {
    let group = gateway.messages.group(&names.0, &names.1)?;
    let failure = worker::parse_job_failure(error, error_kind.as_deref(), join.as_deref())
        .delay(delay_ms.map(Duration::from_millis));
    group.fail(&receipt, &failure).await?;
    Ok(Changed::new(names, "nacked", receipt_offset(&receipt)))
}

#[derive(JsonSchema)]
struct Defer {
    receipt: String,
    /// The time until the next delivery.
    #[schemars(range(max = "MAX_DELAY_MS"))]
    delay_ms: u64,
    /// What the delay applies to. The default, `job`, delays only this job. With `lane` or `group`, no other job of the
    /// same lane or group starts during the delay either.
    scope: Option<DeferScope>,
}

from_params!(Defer {
    receipt: required_text(),
    delay_ms: number_in(0..=MAX_DELAY_MS) => given,
    scope: defer_scope(),
});

async fn defer(
    State(gateway): State<GatewayState>,
    PathOf(names): GroupPath,
    _: QueryOf<NoParams>,
    JsonBody(defer): JsonBody<Defer>,
) -> Result<Json<Changed>, ApiError> {
    let (group, delay) = (
        gateway.messages.group(&names.0, &names.1)?,
        Duration::from_millis(defer.delay_ms),
    );
    group
        .defer(&defer.receipt, delay, defer.scope.unwrap_or_default())
        .await?;
    Ok(Changed::new(names, "deferred", receipt_offset(&defer.receipt)))
}

#[derive(JsonSchema)]
struct Extend {
    receipt: String,
}

from_params!(Extend {
    receipt: required_text()
});

async fn extend(
    State(gateway): State<GatewayState>,
    PathOf(names): GroupPath,
    _: QueryOf<NoParams>,
    JsonBody(Extend { receipt }): JsonBody<Extend>,
) -> Result<Json<Changed>, ApiError> {
    let timeout = gateway
        .messages
        .group(&names.0, &names.1)?
        .extend(&receipt)
        .await?;
    let mut answer = Changed::new(names, "extended", receipt_offset(&receipt));
    answer.ack_timeout_ms = timeout.as_millis().try_into().ok();
    Ok(answer)
}

#[derive(JsonSchema)]
struct Reject {
    receipt: String,
    /// A human-readable description of what went wrong. Up to 16 KiB is stored with a queue's job, and up to 1,024
    /// bytes with a dead letter.
    error: Option<String>,
    /// The kind of the error, such as the name of its class.
    error_kind: Option<String>,
    /// If the job failed because child jobs failed, the name of its wait for those children. A retry of the job then
    /// reruns the children that have no result.
    join: Option<String>,
}

from_params!(Reject {
    receipt: required_text(),
    error: text(),
    error_kind: text(),
    join: text(),
});

async fn reject(
    State(gateway): State<GatewayState>,
    PathOf(names): GroupPath,
    _: QueryOf<NoParams>,
    JsonBody(Reject {
        receipt,
        error,
        error_kind,
        join,
    }): JsonBody<Reject>,
) -> Result<Json<Changed>, ApiError> {
    gateway
        .messages
        .group(&names.0, &names.1)?
        .fail(
            &receipt,
            &worker::parse_job_failure(error, error_kind.as_deref(), join.as_deref()).reject(),
        )
        .await?;
    Ok(Changed::new(names, "rejected", receipt_offset(&receipt)))
}
