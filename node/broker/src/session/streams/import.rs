//! The steps that `wiber import --from` runs to copy a stream from `nats-server` (`wiber_protocol::import`).
//!
//! Each step first checks how much is already copied, and writes only what is missing. So any step can be repeated, on
//! any node.

mod check;
mod consumers;
mod messages;

use tokio::time::Instant;
use wiber_protocol::{
    import::{Answer, ImportOp, Request, Step},
    record::Record,
    rpc::PublishOutcome,
    stream_op::StreamOp,
};
use wiber_state::Topic;
use wiber_telemetry::audit::Outcome;

use super::{LEADER_TIMEOUT, ManagedStream, Stream, Streams};
use crate::{
    broker::Route,
    jetstream::{config, error::ApiError},
    rights::SubjectUse,
};

/// An import into one stream. The user has the right to write any message to this stream.
struct Import<'a> {
    stream: Stream<'a>,
    /// When the stream was created on the source server.
    created_us: i64,
}

impl Streams {
    /// Runs one step of an import. An error with the code 503 is temporary, so the client can retry the request.
    pub async fn import(&self, request: Request) -> Result<Answer, ApiError> {
        let Request {
            stream: name,
            created_us,
            step,
        } = request;
        let mut entry = self.session.audit("import stream", &name);
        if !matches!(step, Step::Begin { .. } | Step::Discard) {
            entry.mark_routine();
        }
        let result = async {
            let ManagedStream(stream) = self.open_managed(&name)?;
            stream.require_manage(None)?;
            stream.require_read(None)?;
            stream.require_subjects(SubjectUse::publish(&name, Some(">")))?;
            let import = Import { stream, created_us };
            let remarks = Box::pin(import.step(step)).await?;
            Ok::<_, ApiError>(import.answer(remarks))
        }
        .await;
        entry.end(match &result {
            Ok(_) => Outcome::Done(None),
            Err(error) if error.code == 503 => Outcome::Unknown,
            Err(error) => Outcome::refused(&error.description),
        });
        result
    }
}

impl Import<'_> {
    /// Carries out one step. Returns remarks for the user, such as obstacles and warnings.
    async fn step(&self, step: Step) -> Result<Vec<String>, ApiError> {
        let managed = ManagedStream(self.stream);
        if let (Some(obstacle), false) = (self.name_conflict(), matches!(step, Step::Check { .. })) {
            return Err(permanent_error(obstacle));
        }
        match step {
            Step::Check { config, consumers } => return Ok(self.check(&config, &consumers)),
            Step::Discard if self.stream.config().is_err() => {}
            Step::Discard => managed.delete().await?,
            Step::Begin { config } => {
                if self.stream.config().is_err() {
                    let config = managed.complete_and_check_config(config::parse(config.as_bytes())?)?;
                    self.stream.change(config.define_op(0)).await?;
                }
                let created_us = self.created_us;
                self.commit_ops([ImportOp::Begin { created_us }]).await?;
            }
            Step::Delete { ranges } => self.delete(&ranges).await?,
            Step::Configure { config } => {
                let config = managed.complete_and_check_config(config::parse(config.as_bytes())?)?;
                let (old, revision) = self.stream.config()?;
                if old != config {
                    self.stream.change(config.define_op(revision)).await?;
                }
            }
            Step::Append {
                after,
                messages,
                last,
            } => self.append(after, messages, last).await?,
            Step::Consumers { consumers } => return self.import_consumers(consumers).await,
            Step::End { .. } if self.has_ended() => {}
            Step::End { consumers, last_us } => {
                self.delete_other_consumers(consumers).await?;
                self.commit_ops([ImportOp::End { last_us }]).await?;
            }
        }
        Ok(Vec::new())
    }

    fn has_ended(&self) -> bool {
        let copy = self.stream.replica.state().streams.import_state(self.stream.name);
        copy.is_some_and(|copy| !copy.is_open)
    }

    fn answer(&self, remarks: Vec<String>) -> Answer {
        let Stream {
            session,
            replica,
            name,
        } = self.stream;
        let state = replica.state();
        let topic = state.stream(name).map(|(_, topic)| topic);
        let last = topic.map_or(0, |topic| topic.high_watermark);
        Answer {
            last,
            messages: topic.map_or(0, Topic::records),
            can_continue: state
                .streams
                .import_state(name)
                .is_none_or(|copy| copy.last == last),
            max_message_bytes: session.max_message_bytes() as u64,
            remarks,
            applied_index: state.applied.map(|at| at.index),
        }
    }

    fn import_record(&self, op: ImportOp) -> Record {
        let stamper = self.stream.session.broker.stamper();
        stamper.stream_op(self.stream.name, StreamOp::Import(op))
    }

    async fn commit_ops(&self, ops: impl IntoIterator<Item = ImportOp>) -> Result<(), ApiError> {
        self.commit(ops.into_iter().map(|op| self.import_record(op)).collect())
            .await
    }

    /// Commits records, and waits until this node has applied them. Fails with the first refusal.
    async fn commit(&self, records: Vec<Record>) -> Result<(), ApiError> {
        let Stream { session, name, .. } = self.stream;
        let _memory = (session
            .input_budget()
            .reserve_for_publishes(records.iter().map(Record::size_bytes).sum()))
        .await;
        let route = Route::Working(Instant::now() + LEADER_TIMEOUT);
        for outcome in ApiError::require_committed(session.commit(records, route).await)? {
            match outcome {
                PublishOutcome::Published { .. } | PublishOutcome::TopicChanged { .. } => {}
                // An earlier attempt of this request was committed meanwhile, so this attempt's offsets are outdated.
                PublishOutcome::OffsetMismatch { .. } => return Err(ApiError::OUTDATED),
                refusal @ PublishOutcome::TooManyTracked => {
                    return Err(permanent_error(session.refusal(name, refusal).description.into()));
                }
                refusal => return Err(session.refusal(name, refusal)),
            }
        }
        session
            .broker
            .up_to_date_replica(Instant::now() + LEADER_TIMEOUT)
            .await?;
        Ok(())
    }
}

/// Returns a permanent error, one that a retry cannot fix.
fn permanent_error(reason: String) -> ApiError {
    ApiError::new(409, 10003, reason)
}
