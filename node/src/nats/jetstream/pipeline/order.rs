//! Keeps a connection's messages, acknowledgements and pulls from overtaking its earlier API requests. An operation
//! waits only for earlier requests about the same stream or key. So reads and writes of different streams and keys can
//! still share a round trip.

use std::collections::VecDeque;

use tokio::sync::oneshot::{self, error::TryRecvError};
use wiber_broker::streams::Batch;

/// The messages that a request reads or changes.
pub(super) struct Scope {
    /// The stream's name. `None` means all streams.
    stream: Option<String>,
    /// The subject within the stream. `None` means the whole stream.
    subject: Option<String>,
    is_change: bool,
}

impl Scope {
    /// Returns the scope of the API request `$JS.API.<name>`. Returns `None` for a pull. Later messages must not wait
    /// for a pull, because the pull itself could be waiting for those messages.
    pub(super) fn from_api_subject(name: &str) -> Option<Self> {
        let parts: Vec<&str> = name.splitn(5, '.').collect();
        let (stream, verb) = match parts[..] {
            ["CONSUMER", "MSG", ..] => return None,
            ["STREAM", "MSG", verb, stream, ..]
            | ["CONSUMER", "DURABLE", verb, stream, ..]
            | [_, verb, stream, ..] => (Some(stream), verb),
            _ => (None, "INFO"),
        };
        let subject = name
            .strip_prefix("DIRECT.GET.")
            .and_then(|rest| rest.split_once('.'));
        let subject = subject
            .map(|(_, subject)| subject)
            .filter(|subject| !subject.contains(['*', '>']));
        Some(Self {
            stream: stream.map(str::to_owned),
            subject: subject.map(str::to_owned),
            is_change: !matches!(verb, "INFO" | "GET" | "NAMES" | "LIST"),
        })
    }
}

/// The requests that were unanswered at the last check, oldest first. The size of the pipeline's queue limits their
/// number.
#[derive(Default)]
pub(super) struct UnansweredRequests(VecDeque<(Scope, oneshot::Receiver<()>)>);

impl UnansweredRequests {
    /// Adds a request to the list. The caller must drop the returned sender when the request is answered.
    pub(super) fn register_request(&mut self, scope: Scope) -> oneshot::Sender<()> {
        self.forget_answered();
        let (done, answered) = oneshot::channel();
        self.0.push_back((scope, answered));
        done
    }

    /// Waits for the answers to the requests that `batch` must not overtake.
    pub(super) async fn await_requests_before(&mut self, batch: &Batch) {
        self.forget_answered();
        let last = self.0.iter().rposition(|(scope, _)| {
            (scope.stream.as_ref()).is_none_or(|stream| batch.may_change(stream, scope.subject.as_deref()))
        });
        let last = last.and_then(|last| self.0.drain(..=last).next_back());
        if let Some((_, answered)) = last {
            // Ignore the result: the sender never sends, and signals the answer by being dropped.
            drop(answered.await);
        }
    }

    /// Returns whether an unanswered request changes a stream or a consumer. If so, a new pull must wait its turn
    /// behind that request.
    pub(super) fn has_change(&mut self) -> bool {
        self.forget_answered();
        self.0.iter().any(|(scope, _)| scope.is_change)
    }

    fn forget_answered(&mut self) {
        while (self.0.front_mut())
            .is_some_and(|(_, answered)| answered.try_recv() != Err(TryRecvError::Empty))
        {
            self.0.pop_front();
        }
    }
}
