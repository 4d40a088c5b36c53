//! The workers for a test of two features in combination.
//!
//! One handler takes part in the test: that of the main job, or of its first child. It keeps extending its job's
//! deadline, and acts whenever the test starts a feature. All other jobs end at once.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::sleep;
use wiber_client::{NewJob, Piece, QUEUE_GROUP, Step, Stepped, WorkError, WorkRefusal};

use super::{CHILD_JOB_ID, FeaturePairRun, MAIN_JOB_ID};
use crate::{
    clients::library::steps::handler::{ACK_TIMEOUT_MS, Action, Exit, Run, SIGNAL},
    count::Count,
    feature::Feature,
};

const EXTENSION_PAUSE: Duration = Duration::from_millis(ACK_TIMEOUT_MS / 2);
/// The number of extension requests that a handler still sends after its job is cancelled. Sending them all takes
/// longer than the job's ack timeout.
const EXTENSIONS_AFTER_CANCEL: u32 = 5;
/// The names of the handler's two waits for child jobs. With `JOIN`, the children get the job options of the two
/// features under test. If the cluster refuses those options, the handler falls back to `PLAIN_JOIN`.
const JOIN: &str = "parts";
const PLAIN_JOIN: &str = "plain";

impl FeaturePairRun {
    /// Runs a worker for the queue on which the two features are tested. Never returns.
    pub(super) async fn serve(&self) {
        let program = &self.program;
        let group = program.client.group(self.queue, QUEUE_GROUP);
        loop {
            // To test timeouts, sometimes pause past the ack timeout. The late extension is accepted only if no other
            // worker has taken the job.
            let longest_ms = if self.has(Feature::Timeout) {
                3 * ACK_TIMEOUT_MS
            } else {
                60
            };
            sleep(program.dice.duration_between(1, longest_ms)).await;
            let pulled = group
                .pull(
                    1,
                    Duration::from_millis(if self.has(Feature::Timeout) { 100 } else { 2_000 }),
                )
                .await;
            for job in program.tolerate_flow_error(pulled).unwrap_or_default() {
                let run = Run::new(program, self.queue, &job);
                let ended = if [MAIN_JOB_ID, CHILD_JOB_ID].contains(&job.id.as_str()) {
                    Box::pin(self.handle(&run, &job.id)).await
                } else {
                    run.maybe_stall_or_fail().await
                };
                Box::pin(run.answer_job(ended)).await;
            }
        }
    }

    async fn handle(&self, run: &Run<'_>, id: &str) -> Result<(), Exit> {
        let mut handled = 0;
        loop {
            while handled < self.begun.load(Relaxed) {
                if self.target_job_id(self.pair[handled]) == id {
                    self.perform_feature(run, self.pair[handled]).await?;
                }
                handled += 1;
            }
            if self.is_over.load(Relaxed) {
                break;
            }
            if self.pair[..handled].contains(&Feature::Timeout) && self.program.dice.permille(300) {
                sleep(
                    self.program
                        .dice
                        .duration_between(ACK_TIMEOUT_MS, 2 * ACK_TIMEOUT_MS),
                )
                .await;
            }
            self.extend(run).await?;
        }
        if self.has(Feature::Step) {
            run.run_action("last", Action::Value(Vec::new())).await?;
        }
        run.maybe_stall_or_fail().await
    }

    async fn perform_feature(&self, run: &Run<'_>, feature: Feature) -> Result<(), Exit> {
        let action = match feature {
            Feature::Step => ("first", Action::Value(vec![self.job("next").to(self.queue)])),
            Feature::Signal => {
                let timeout = self
                    .has(Feature::Timeout)
                    .then(|| self.program.dice.duration_between(1, 700));
                (SIGNAL, Action::Wait(timeout))
            }
            Feature::Join => return Box::pin(self.join(run)).await,
            Feature::HeldKeys if self.rejects.load(Relaxed) => return Err(Exit::Reject),
            _ => return Ok(()),
        };
        run.run_action(action.0, action.1).await
    }

    /// Starts child jobs and waits for them. The children get the options of the two features under test, or no such
    /// options if the cluster refuses them.
    async fn join(&self, run: &Run<'_>) -> Result<(), Exit> {
        let (program, ids) = (&self.program, [CHILD_JOB_ID, "sibling"]);
        if run.read_steps(Some(PLAIN_JOIN)).await?.is_empty() {
            let piece = Piece {
                from: 0,
                has_more: false,
                is_detached: false,
            };
            let step = Step::join(JOIN, piece, ids.map(|id| self.job(id).to(self.queue)));
            let may_refuse = self.is_ordered()
                || self.limits_versions()
                || self.has(Feature::Unique)
                || self.has(Feature::Replace);
            match Box::pin(run.group.step(run.receipt, &step)).await {
                Err(WorkError::Refused(WorkRefusal::StepRefused, _)) if may_refuse => {
                    program.world().count(Count::ChildRefused);
                }
                Ok(Stepped::Stored | Stepped::Known) => return run.read_children(JOIN.to_owned()).await,
                other => {
                    program.tolerate_flow_error(other);
                    return Err(Exit::Leave);
                }
            }
        }
        let join = Action::Join {
            children: ids.map(|id| NewJob::new(id).id(id).to(self.queue)).into(),
            is_detached: false,
        };
        run.run_action(PLAIN_JOIN, join).await
    }

    /// Extends the job's deadline once. If the job was cancelled, keeps sending extensions for a while, to simulate a
    /// handler that is stuck in a long call.
    async fn extend(&self, run: &Run<'_>) -> Result<(), Exit> {
        for _ in 0..EXTENSIONS_AFTER_CANCEL {
            let extended = run.group.extend(run.receipt).await;
            sleep(EXTENSION_PAUSE).await;
            if extended != Err(WorkError::Cancelled) {
                self.program.tolerate_flow_error(extended).ok_or(Exit::Leave)?;
                return run.maybe_stall_or_fail().await;
            }
        }
        Err(Exit::Fail)
    }
}
