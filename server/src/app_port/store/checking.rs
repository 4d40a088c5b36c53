//! Has the backend check a user's record before it is stored.

use tokio::time::Instant;
use wiber_protocol::chat::calls::{self, Declined, Repeated, Request, Response, Stored};

use super::{CALL_TIMEOUT, Store};
use crate::app_figures::Cause;
use crate::app_port::{
    check::{Question, Turn, USUAL_REASON, Verdict},
    refusal::Refusal,
    user::User,
};

pub(super) enum Checked {
    /// The record may be stored until this time.
    Accepted(Instant),
    /// The backend has not accepted it this time, but an earlier attempt has stored it.
    Repeated(Stored),
}

impl Store {
    /// Also waits for the socket's earlier records. `request` returns the request that would store the record.
    pub(super) async fn check(
        &self,
        user: &User,
        question: &Question<'_>,
        turn: &Turn,
        request: impl FnOnce() -> Request,
    ) -> Result<Checked, Refusal> {
        let began = Instant::now();
        let Some(check) = &self.policy.check else {
            return Ok(Checked::Accepted(began + CALL_TIMEOUT));
        };
        let verdict = Box::pin(check.ask(question)).await;
        let time_left = CALL_TIMEOUT.saturating_sub(began.elapsed());
        turn.wait().await;
        let until = Instant::now() + time_left;
        let refusal = match verdict {
            Verdict::Accepted => return Ok(Checked::Accepted(until)),
            Verdict::Refused(reason) => Refusal::by_check(Cause::Check, reason),
            Verdict::RefusedWithPage => {
                if self.page_logged.lock().has_passed(Instant::now()) {
                    tracing::warn!(
                        "the URL of --app-check has answered 403 without JSON, which refuses the message. If the check has \
                         not decided so, exempt its route from the framework's protection of forms, and from firewalls"
                    );
                }
                Refusal::by_check(Cause::CheckPage, USUAL_REASON.to_owned())
            }
            Verdict::Failed(cause) => self.log_and_refuse(
                &format_args!("the URL of --app-check: {cause}"),
                Refusal::CHECK_FAILED,
            ),
        };
        if question.id.is_none() {
            return Err(refusal);
        }
        let _place = self.place_for_call(false).await?;
        let mut cost = 0;
        let request = Request::Recognise(Repeated(Box::new(request())));
        let first = Box::pin(self.client.call(request, until, &mut cost, Response::stored)).await;
        user.account.spend_cost(cost, Instant::now());
        match first {
            Ok(stored) => Ok(Checked::Repeated(stored)),
            Err(error)
                if matches!(
                    error.cause(),
                    Some(calls::Cause::Declined(Declined::Denied) | calls::Cause::IdConflict)
                ) =>
            {
                Err(refusal)
            }
            // A final refusal would be wrong if the record is stored.
            Err(error) => Err(self.call_refusal(&error)),
        }
    }
}
