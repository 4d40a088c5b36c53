//! Lets a user report a message to the queue of `--app-reports`.

use std::sync::atomic::Ordering::Relaxed;

use tokio::time::{Instant, timeout_at};
use wiber_client::{QueueChanges, calls::CallError};
use wiber_protocol::chat::calls::{Cause, Declined, Report, Reported, Request, Response};

use super::{CALL_TIMEOUT, Store};
use crate::app_port::{refusal::Refusal, user::User};

/// What a report costs beyond its data, which only the node knows.
const REPORT_BYTES: u64 = 1 << 10;

impl Store {
    pub(super) async fn report(&self, user: &User, mut report: Report) -> Result<Reported, Refusal> {
        let queue = self.policy.reports.as_ref();
        let queue = queue.ok_or_else(|| Refusal::not_available("the gateway has no --app-reports"))?;
        report.queue.clone_from(queue);
        let request = Request::Report(report);
        request.check()?;
        if user.account.spend_cost(0, Instant::now()).is_some() {
            return Err(Refusal::too_fast(
                crate::app_figures::Cause::Reads,
                "a user's reads are used up",
            ));
        }
        let until = Instant::now() + CALL_TIMEOUT;
        let _place = self.place_for_call(true).await?;
        self.reserve(user, REPORT_BYTES, false)?;
        let mut cost = 0;
        let mut ask = async || {
            Box::pin(
                self.client
                    .call(request.clone(), until, &mut cost, Response::reported),
            )
            .await
        };
        let mut result = ask().await;
        if result.as_ref().err().and_then(CallError::cause) == Some(Cause::Declined(Declined::NoQueue)) {
            let declaring = Box::pin(self.client.declare_queue(queue, QueueChanges::default()));
            let declared = timeout_at(until, declaring)
                .await
                .map_err(|_| Refusal::UNAVAILABLE)?;
            declared.map_err(|error| {
                self.log_and_refuse(
                    &format_args!("cannot declare the queue {queue} of --app-reports: {error}"),
                    Refusal::UNAVAILABLE,
                )
            })?;
            result = ask().await;
        }
        user.account.spend_cost(cost, Instant::now());
        // A duplicate, or a job for a full queue, is found out only after the log has stored it.
        let written = match &result {
            Ok(reported) => Some(reported.bytes),
            Err(error) if matches!(error.cause(), Some(Cause::Declined(_))) => None,
            // The node has charged one unit for each KiB that it has read.
            Err(_) => Some(cost.saturating_mul(1 << 10).min(Report::MAX_JOB_BYTES as u64)),
        };
        if let Some(bytes) = written {
            self.figures.usage.lock().overdraw(user.name(), bytes);
            self.figures.stored_bytes.fetch_add(REPORT_BYTES + bytes, Relaxed);
        } else {
            self.figures.usage.lock().refund(user.name(), REPORT_BYTES);
        }
        result.map_err(|error| match error.cause() {
            // The queue is full, which passes.
            Some(Cause::Refused) => self.log_and_refuse(&error, Refusal::CLUSTER_LIMIT),
            _ => self.call_refusal(&error),
        })
    }
}
