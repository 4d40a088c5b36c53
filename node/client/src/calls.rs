//! Makes [the calls of people who talk](wiber_protocol::chat::calls), for the gateway and for direct messages. They go to the
//! leader if the client reaches it, and otherwise to any node. Every call is safe to repeat.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{Instant, sleep_until, timeout_at};
use wiber_protocol::{
    chat::{
        calls::{Action, Amendment, Cause, Changes, Declined, Failure, NewMessage, Request, Response},
        people::NewsPosition,
    },
    line::LineError,
    record::LARGEST_BODY_BYTES,
};

use crate::{
    Client, Inner, PublishError, Published, Refusal,
    attempts::Outcome,
    call_link::{Attempt, CallLink},
    dialer::ClusterId,
    nodes::Node,
    reasons::{Reason, Reasons},
    refusal::explain_answer,
};

/// A user's message is not sent with less time than this left. Its timeout would revoke a connection that all users
/// share, although the node may be healthy.
const MIN_SEND_TIME: Duration = Duration::from_secs(1);
/// An import takes many commits, so its attempt may last this many times as long. A repeat would count its work as skipped.
const IMPORT_PATIENCE: u32 = 3;
/// How long the news come from another node, after they have fallen behind.
const DETOUR_TIME: Duration = Duration::from_secs(30);

/// Why [`Client::call`] has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    #[error(transparent)]
    Declined(Declined),
    /// Any other refusal. The call has changed nothing, and another node would refuse it, too.
    #[error(transparent)]
    Rejected(Failure),
    #[error("the nodes are too old for this call: upgrade them")]
    OldNodes,
    /// No node has served the call, and it has changed nothing.
    #[error("{0}")]
    Unavailable(String),
    /// The call may have taken effect.
    #[error("{0}")]
    Unknown(String),
}

impl CallError {
    /// Returns a refusal of which only the text is known.
    pub fn rejected(line: String) -> Self {
        Self::Rejected(Failure {
            cause: Cause::Refused,
            line,
        })
    }

    /// Returns why the nodes have refused the call.
    pub fn cause(&self) -> Option<Cause> {
        match self {
            Self::Declined(cause) => Some(Cause::Declined(*cause)),
            Self::Rejected(failure) => Some(failure.cause),
            _ => None,
        }
    }
}

impl From<Failure> for CallError {
    fn from(failure: Failure) -> Self {
        match failure.cause {
            Cause::Declined(cause) => Self::Declined(cause),
            _ => Self::Rejected(failure),
        }
    }
}

/// A reader's position in the news, and the cluster in which it holds.
#[derive(Debug, Default)]
pub struct NewsCursor {
    place: Option<(NewsPosition, Option<ClusterId>)>,
    is_lost: bool,
    /// A node that is asked instead of the leader, and until when.
    detour: Option<(usize, Instant)>,
}

impl NewsCursor {
    /// Returns the cluster, and the log index up to which the reader has the news.
    pub fn place(&self) -> Option<(Option<&str>, u64)> {
        let (at, cluster) = self.place.as_ref()?;
        Some((cluster.as_deref(), at.log_index))
    }

    /// Gives the position up. The next page reports a loss, and all removals follow.
    pub fn lose(&mut self) {
        (self.place, self.is_lost) = (None, true);
    }
}

impl Client {
    /// Makes a request, and adds its cost to `cost`. `pick` takes the expected kind of response.
    pub async fn call<T>(
        &self,
        request: Request,
        until: Instant,
        cost: &mut u64,
        pick: impl FnOnce(Response) -> Option<T>,
    ) -> Result<T, CallError> {
        let (response, _) = self.inner.call(request, None, until, cost).await?;
        pick(response).ok_or_else(wrong_reply)
    }

    /// Stores a person's message, and adds the call's cost to `cost`.
    pub async fn send_as_person(
        &self,
        message: NewMessage,
        until: Instant,
        cost: &mut u64,
    ) -> Result<Result<Published, PublishError>, CallError> {
        let id = message.id.clone();
        let failure = match self
            .call(Request::Send(message), until, cost, Response::stored)
            .await
        {
            Ok(stored) => {
                return Ok(Ok(Published {
                    line: stored.line(&id),
                    id,
                    offset: stored.offset,
                    logical_time: stored.logical_time,
                    duplicate: stored.duplicate,
                }));
            }
            Err(CallError::Rejected(failure)) if failure.cause != Cause::Unauthorized => failure,
            Err(error) => return Err(error),
        };
        Ok(Err(match failure.cause {
            Cause::IdConflict => PublishError::IdConflict { id },
            Cause::IdExpired => PublishError::IdExpired { id },
            Cause::TooLarge { max_bytes } => PublishError::TooLarge { max_bytes },
            Cause::TooManyTopics { max } => PublishError::TooManyTopics { max },
            _ => PublishError::Rejected(explain_answer(&failure.line)),
        }))
    }

    /// Waits up to a second for the changes after `cursor`, and moves the cursor. The first call only sets it. The
    /// changes have their rows if `wants_rows` says so when they arrive.
    pub async fn next_changes(
        &self,
        cursor: &mut NewsCursor,
        wants_rows: impl Fn() -> bool,
    ) -> Result<Changes, CallError> {
        cursor.detour.take_if(|(_, until)| *until <= Instant::now());
        let first = cursor.detour.map(|(node, _)| node);
        let ask = async |after, with_rows| {
            let until = Instant::now() + self.inner.options.read_timeout;
            let (response, cluster) = self
                .inner
                .call(Request::News { after, with_rows }, first, until, &mut 0)
                .await?;
            let changes = response.news().ok_or_else(wrong_reply)?;
            Ok::<_, CallError>((changes, cluster))
        };
        let (after, with_rows) = (cursor.place.as_ref().map(|(at, _)| *at), wants_rows());
        // Do not stay on a detour that fails.
        let (mut changes, mut cluster) = ask(after, with_rows)
            .await
            .inspect_err(|_| cursor.detour = None)?;
        let is_empty =
            changes.news.is_empty() && changes.events.is_empty() && changes.labels.events.is_empty();
        if !with_rows && !is_empty && wants_rows() {
            (changes, cluster) = ask(after, true).await?;
        }
        if cursor.place.as_ref().is_some_and(|(_, known)| *known != cluster) {
            cursor.lose();
            (changes, cluster) = ask(None, false).await?;
        }
        if std::mem::take(&mut cursor.is_lost) {
            (changes.lost, changes.next.removals) = (true, 0);
        }
        cursor.place = Some((changes.next, cluster));
        Ok(changes)
    }

    /// Lets `cursor` get its news from another node for a while.
    pub fn move_news(&self, cursor: &mut NewsCursor) {
        let from = cursor
            .detour
            .map_or(self.inner.called.load(Relaxed), |(node, _)| node);
        cursor.detour = Some((self.inner.next_node_after(from), Instant::now() + DETOUR_TIME));
    }
}

fn wrong_reply() -> CallError {
    CallError::Unknown("the node has answered with another kind of reply".to_owned())
}

/// Refuses what no node would accept.
fn check(request: &Request) -> Result<(), Failure> {
    let body_bytes = match request {
        Request::Send(message) => message.body.len(),
        Request::Amend(Amendment {
            action: Action::Edit(data),
            ..
        }) => data.as_bytes().len(),
        _ => 0,
    };
    if body_bytes > LARGEST_BODY_BYTES {
        return Err(Failure {
            cause: Cause::TooLarge {
                max_bytes: LARGEST_BODY_BYTES as u64,
            },
            line: LineError::TooLarge {
                max_bytes: LARGEST_BODY_BYTES,
            }
            .to_string(),
        });
    }
    request.check().map_err(|error| Failure {
        cause: Cause::Refused,
        line: error.to_string(),
    })
}

/// Decides what a node's refusal means. `is_open` says that an earlier attempt may have taken effect.
fn judge<T>(request: &Request, failure: Failure, is_open: bool) -> Outcome<Result<T, CallError>> {
    let not_done = |reason| Outcome::NotDone { reason, hint: None };
    match failure.cause {
        Cause::Unavailable | Cause::Revoked => not_done(Reason::from_error_line(&failure.line)),
        Cause::Unsupported => not_done(Reason::Said(Refusal::Unsupported.to_string())),
        Cause::Unconfirmed => Outcome::Unknown {
            reason: Reason::from_error_line(&failure.line),
        },
        // A gateway answers `NeedsTopic` by calling again. After any other cause, the earlier attempt stays open.
        Cause::Declined(Declined::NeedsTopic) | Cause::IdConflict => Outcome::Done(Err(failure.into())),
        Cause::Declined(cause) if is_open => Outcome::Done(Err(CallError::Unknown(cause.to_string()))),
        _ if is_open && request.stored_id().is_some() => Outcome::Done(Err(CallError::Unknown(failure.line))),
        _ => Outcome::Done(Err(failure.into())),
    }
}

impl Inner {
    /// Returns the node that answers this client's calls, if it makes any.
    pub(crate) fn called_node(&self) -> Option<usize> {
        let at = self.nodes.first_used_from(self.called.load(Relaxed));
        self.nodes.get(at).calls.get()?.probe().then_some(at)
    }

    /// Tries one node after the other until `until`, beginning with `first` or the leader.
    async fn call(
        &self,
        call: Request,
        first: Option<usize>,
        until: Instant,
        cost: &mut u64,
    ) -> Result<(Response, Option<ClusterId>), CallError> {
        check(&call).map_err(CallError::Rejected)?;
        let (call, mut backoff, mut reasons) = (Arc::new(call), self.backoff(), Reasons::default());
        let (mut node, mut attempts) = (
            self.nodes
                .first_used_from(first.unwrap_or(self.called.load(Relaxed))),
            0,
        );
        let (mut is_open, mut has_old, mut has_new) = (false, false, false);
        let needed = if call.allowance().is_some() {
            MIN_SEND_TIME
        } else {
            Duration::ZERO
        };
        while Instant::now() + needed < until {
            let outcome = match self.call_node(node, &call, until, cost).await {
                Outcome::Done((Response::Failed(failure), _)) => {
                    has_old |= failure.cause == Cause::Unsupported;
                    has_new |= failure.cause != Cause::Unsupported;
                    judge(&call, failure, is_open)
                }
                Outcome::Done(answered) => return Ok(answered),
                Outcome::NotDone { reason, hint } => Outcome::NotDone { reason, hint },
                Outcome::Unknown { reason } => Outcome::Unknown { reason },
            };
            match outcome {
                Outcome::Done(result) => return result,
                Outcome::Unknown { reason } if call.is_change() => {
                    is_open = true;
                    reasons.record_unknown_outcome(node, reason);
                }
                Outcome::NotDone { reason, .. } | Outcome::Unknown { reason } => {
                    reasons.record_no_effect(node, reason);
                }
            }
            if let Some(denial) = reasons.denial(self.nodes.count()) {
                return Err(CallError::Rejected(Failure {
                    cause: Cause::Unauthorized,
                    line: denial,
                }));
            }
            let failed = node;
            (node, attempts) = (self.next_node_after(failed), attempts + 1);
            if self.nodes.first_used_from(self.called.load(Relaxed)) == failed {
                self.called.store(node, Relaxed);
            }
            if attempts % self.nodes.count() == 0 {
                if has_old && !is_open && !has_new {
                    return Err(CallError::OldNodes);
                }
                sleep_until(until.min(Instant::now() + backoff.next())).await;
            }
        }
        let reasons = self.format_reasons(&reasons);
        Err(if is_open {
            CallError::Unknown(reasons)
        } else {
            CallError::Unavailable(reasons)
        })
    }

    async fn call_node(
        &self,
        at: usize,
        call: &Arc<Request>,
        until: Instant,
        cost: &mut u64,
    ) -> Outcome<(Response, Option<ClusterId>)> {
        if call.is_change()
            && let Err(reason) = self.revoke_lost(at, until).await
        {
            return Outcome::NotDone { reason, hint: None };
        }
        let is_import = matches!(**call, Request::Import(_) | Request::ImportLines(_));
        let patience = self.options.attempt_timeout * if is_import { IMPORT_PATIENCE } else { 1 };
        let node = self.nodes.get(at);
        let attempt_end = Instant::now() + patience;
        let (link, attempt) = (self.call_link(&node), Attempt::new(call.clone()));
        match timeout_at(until.min(attempt_end), link.ask(attempt.clone())).await {
            Ok(Ok((answer, cluster))) => {
                *cost += answer.cost;
                let leader = (answer.leader)
                    .and_then(|(host, port)| self.nodes.position_of(&host, port.try_into().ok()?));
                if let Some(leader) = leader.filter(|at| self.call_link(&self.nodes.get(*at)).probe()) {
                    self.called.store(leader, Relaxed);
                    // Subscriptions get their records soonest from the leader, too.
                    self.set_preferred_node(leader);
                }
                Outcome::Done((answer.response, cluster))
            }
            Ok(Err(failure)) => failure.into(),
            Err(_) if attempt.take() => Outcome::NotDone {
                reason: Reason::no_answer_in_time(),
                hint: None,
            },
            Err(_) => {
                // One caller's short deadline must not break the connection for the others. But a user's next message must
                // not overtake this one.
                if attempt_end < until || call.allowance().is_some() {
                    self.dialer
                        .lost
                        .mark_lost(link.note_timeout().filter(|_| call.is_change()));
                }
                Outcome::Unknown {
                    reason: Reason::no_answer_in_time(),
                }
            }
        }
    }

    fn call_link<'a>(&self, node: &'a Node) -> &'a CallLink {
        node.calls
            .get_or_init(|| CallLink::start(&node.spec, &self.dialer, &self.runtime))
    }
}
