//! Handles the commands that write single jobs. Each is ordered and batched like a similar variant of `Command`:
//! `ENQUEUE`, for example, is treated like `PUBLISH`.

use wiber_broker::Finish;
use wiber_protocol::{
    command::Command,
    job::Stepped,
    jobs::QUEUE_GROUP,
    line::{
        DoneCommand, JobReply, JobWrite, LineError, LineSplitter, PublishCommand, PublishError, StepCommand,
        WorkCommand, WorkRequest,
    },
    work_op::Verdict,
};

use super::{
    AwaitingBody, Reader,
    commands::{NextAction, continue_if_sent, error_line},
};
use crate::line::{order::PendingEffect, refusals, responder::PendingReply};

/// Returns the base command of `write`, such as `PUBLISH` for `ENQUEUE`. The connection orders `write` like that
/// command.
fn equivalent_command<'a>(write: &'a JobWrite<'_>) -> Command<'a> {
    let work = |topic, request| {
        Command::Work(WorkCommand {
            topic,
            group: QUEUE_GROUP,
            request,
        })
    };
    match write {
        JobWrite::Enqueue(message, _) => Command::Publish(PublishCommand {
            topic: message.topic,
            ..PublishCommand::default()
        }),
        JobWrite::Done(DoneCommand {
            queue,
            receipt,
            with: Some(count),
            ..
        }) => work(
            queue,
            WorkRequest::Finish {
                receipt: receipt.clone(),
                count: *count,
            },
        ),
        JobWrite::Done(done) => work(
            &done.queue,
            WorkRequest::Answer {
                receipt: done.receipt.clone(),
                verdict: Verdict::Ack,
            },
        ),
        JobWrite::Fail(fail) | JobWrite::FailInJoin(fail, _) => work(
            &fail.queue,
            WorkRequest::Answer {
                receipt: fail.receipt.clone(),
                verdict: fail.verdict(),
            },
        ),
        JobWrite::Step(step) | JobWrite::StayingStep(step) => work(
            &step.queue,
            WorkRequest::Answer {
                receipt: step.receipt.clone(),
                verdict: Verdict::Extend,
            },
        ),
        _ => Command::Ping,
    }
}

impl Reader<'_> {
    pub(super) async fn write_job(
        &mut self,
        parsed: Result<JobWrite<'_>, PublishError>,
        text: &[u8],
        lines: &mut LineSplitter,
    ) -> NextAction {
        let has_verb = |verb: &str| text.trim_ascii_start().starts_with(verb.as_bytes());
        let write = match parsed {
            Err(wrong) if has_verb("ENQUEUE") => return Box::pin(self.refuse_message(wrong, lines)).await,
            _ if self.batch.is_some() && !has_verb("ENQUEUE") => {
                return Box::pin(self.close_with_error(LineError::NOT_IN_BATCH)).await;
            }
            Err(wrong) if has_verb("FAIL") => {
                return continue_if_sent(self.reply(PendingReply::Line(error_line(wrong.error))).await);
            }
            // Close the connection, because an invalid `DONE` or `STEP` can be followed by messages that belong to it.
            // If the node read on, it would store them as separate publishes.
            Err(wrong) => return Box::pin(self.close_with_error(wrong.error)).await,
            Ok(write) => write,
        };
        let like = equivalent_command(&write);
        let effect = PendingEffect::from_command(&like);
        if self.await_earlier_commands(&like).await.is_none() {
            return NextAction::Drop;
        }
        let join = write.failed_join().map(str::to_owned);
        match write {
            JobWrite::Enqueue(message, options) => {
                let body_bytes = message.body_bytes;
                let checked = self.writer.build_job_message(message, options).await;
                self.begin_message(checked, body_bytes, lines).await
            }
            JobWrite::Done(done) => continue_if_sent(self.begin_done(done, lines).await),
            JobWrite::Step(step) => continue_if_sent(self.begin_step(step, false, lines).await),
            JobWrite::StayingStep(step) => continue_if_sent(self.begin_step(step, true, lines).await),
            JobWrite::Fail(fail) | JobWrite::FailInJoin(fail, _) => {
                let taken = match self.writer.fail(fail, join).await {
                    Ok(()) => self.submit_if_full().await,
                    Err(error) => {
                        self.reply(PendingReply::Line(refusals::write_error_line(error)))
                            .await
                    }
                };
                self.note_effect(effect);
                continue_if_sent(taken)
            }
            _ => Box::pin(self.close_with_error(LineError::Unknown)).await,
        }
    }

    async fn begin_step(
        &mut self,
        command: StepCommand,
        stays: bool,
        lines: &mut LineSplitter,
    ) -> Option<()> {
        let (bytes, with) = (command.value_bytes, command.with);
        let answer = match self.writer.prepare_step(command, stays).await {
            Ok(Some(step)) => {
                lines.expect_body(bytes.try_into().ok()?);
                self.awaited = Some(AwaitingBody::Value(step.into(), with));
                return Some(());
            }
            Ok(None) => refusals::collect_bytes(|out| JobReply::Step(Stepped::TooSoon).write(out)),
            Err(error) => refusals::write_error_line(error),
        };
        lines.skip_body(bytes);
        Box::pin(self.open_step(Err(answer), with)).await
    }

    async fn begin_done(&mut self, done: DoneCommand, lines: &mut LineSplitter) -> Option<()> {
        let (bytes, with) = (done.result_bytes, done.with);
        match (self.writer.build_done_finish(done).await, usize::try_from(bytes)) {
            (Ok(finish), Ok(bytes)) if finish.result.as_ref().is_some_and(|result| !result.is_missing()) => {
                lines.expect_body(bytes);
                self.awaited = Some(AwaitingBody::Result(finish, with));
                Some(())
            }
            (finish, _) => {
                lines.skip_body(bytes);
                Box::pin(self.handle_done(finish.map_err(refusals::write_error_line), with)).await
            }
        }
    }

    /// Handles a `DONE` command once the job's result has been read. If the command was refused, `finish` holds the
    /// error line. `with` is the number of messages that follow the command.
    pub(super) async fn handle_done(
        &mut self,
        finish: Result<Finish, Vec<u8>>,
        with: Option<usize>,
    ) -> Option<()> {
        match (finish, with) {
            (finish, Some(count)) => self.open_batch(count, Some(finish)),
            (Ok(finish), None) => {
                self.writer.acknowledge(finish);
                self.submit_if_full().await?;
            }
            (Err(refusal), None) => self.reply(PendingReply::Line(refusal)).await?,
        }
        Some(())
    }
}
