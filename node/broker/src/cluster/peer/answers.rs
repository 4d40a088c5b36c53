//! Queues this node's answers to the requests of another node.

use tokio::sync::mpsc;
use wiber_protocol::{
    event::RpcKind,
    rpc::{Header, Response},
};

/// An answer that waits to be sent.
pub(super) struct Answer {
    pub request: Header,
    pub kind: RpcKind,
    pub response: Response,
}

/// The queue for the answers of one connection. Clones share the queue.
#[derive(Clone)]
pub(super) struct AnswerQueue(pub mpsc::Sender<Answer>);

impl AnswerQueue {
    /// Queues the answer to one request, and waits while the queue is full. Returns `None` when the connection is
    /// over.
    pub(super) async fn send(&self, request: Header, kind: RpcKind, response: Response) -> Option<()> {
        let answer = Answer {
            request,
            kind,
            response,
        };
        self.0.send(answer).await.ok()
    }
}
