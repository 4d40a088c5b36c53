//! Refuses connections beyond a port's maximum: answers in the port's protocol, then closes the connection.

use std::{
    io::{self, Write as _},
    sync::Arc,
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::Semaphore,
    time::timeout,
};
use wiber_protocol::line::Reply;

/// Maximum number of refused connections that one port keeps open while their clients read the refusal. Beyond this
/// limit, a connection is answered and closed at once, so a client that is still sending can miss the answer.
pub const MAX_REFUSALS: usize = 8;
/// How long a refused connection waits for the client's request. It then waits as long again for the client to read the
/// answer.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The answer to a connection beyond the maximum. Then the connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalAnswer {
    /// No answer.
    Close,
    /// The line `ERR unavailable …` of the line protocol.
    Line,
    /// The HTTP status 503 with a JSON document.
    Http,
}

/// Refuses the connections of one port.
pub struct Refuser {
    at_limit: RefusalAnswer,
    slots: Arc<Semaphore>,
}

impl Refuser {
    pub fn new(at_limit: RefusalAnswer) -> Self {
        Self {
            at_limit,
            slots: Arc::new(Semaphore::new(MAX_REFUSALS)),
        }
    }

    /// Refuses a connection because `limit` others are open. Does not wait for the client.
    pub fn refuse(&self, stream: TcpStream, limit: usize) {
        let Some(answer) = self.at_limit.answer(limit) else {
            return;
        };
        if let Ok(slot) = self.slots.clone().try_acquire_owned() {
            let awaits_request = self.at_limit == RefusalAnswer::Http;
            tokio::spawn(async move {
                // An error is ignored, because the client may already be gone.
                drop(send_and_close(stream, &answer, awaits_request).await);
                drop(slot);
            });
        } else {
            // Write the answer without waiting. It fits, because the send buffer of a new connection is empty.
            drop(stream.into_std().and_then(|mut stream| stream.write_all(&answer)));
        }
    }
}

impl RefusalAnswer {
    /// Returns the bytes to send to a client when `limit` connections are open.
    fn answer(self, limit: usize) -> Option<Vec<u8>> {
        let mut answer = Vec::new();
        match self {
            Self::Close => return None,
            Self::Line => {
                let reason = format!("too many connections: {limit} are open");
                Reply::Unavailable { reason: &reason }.write(&mut answer);
            }
            Self::Http => {
                let detail = format!("Too many connections: {limit} are open. Try again later.");
                let body = serde_json::json!({ "code": "unavailable", "detail": detail }).to_string();
                let head =
                    "HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/json\r\nconnection: close";
                answer = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).into_bytes();
            }
        }
        Some(answer)
    }
}

/// Sends `answer` and closes the connection. If `awaits_request` is true, first waits for the client to send something,
/// because an HTTP client does not expect an answer before its request.
async fn send_and_close(mut stream: TcpStream, answer: &[u8], awaits_request: bool) -> io::Result<()> {
    if awaits_request {
        drop(timeout(REFUSAL_TIMEOUT, stream.readable()).await);
    }
    let closing = async {
        stream.write_all(answer).await?;
        stream.shutdown().await?;
        // Read and discard the client's data before closing. Otherwise the system would reset the connection, and the
        // client could lose the answer.
        let mut unread = [0; 4096];
        while stream.read(&mut unread).await? > 0 {}
        Ok(())
    };
    timeout(REFUSAL_TIMEOUT, closing).await?
}
