//! Accepts TCP connections, up to a maximum number of open connections.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use tokio::{
    net::TcpStream,
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

pub use crate::refusal::{AtLimit, MAX_REFUSALS};
use crate::{listening::Listener, refusal::Refuser};

/// The pause after `accept` has failed, before the next attempt. The usual reason for a failure is that no file
/// descriptor is free.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Each kind of problem is logged at most once in this time.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Accepts the connections of one port, up to a maximum number of open connections.
pub struct Acceptor {
    listener: Listener,
    limit: usize,
    slots: Arc<Semaphore>,
    refuser: Refuser,
    refusal_logged: LogInterval,
    error_logged: LogInterval,
    stop: CancellationToken,
}

/// A connection that an [`Acceptor`] has accepted.
pub struct Accepted {
    pub stream: TcpStream,
    pub peer: SocketAddr,
    /// Counts toward the limit of open connections until it is dropped.
    pub slot: Slot,
}

/// The permission for one open connection. Dropping it allows another connection.
pub struct Slot(#[expect(dead_code, reason = "dropping it frees the slot")] OwnedSemaphorePermit);

impl Acceptor {
    /// Creates an acceptor that allows `limit` open connections and stops when `stop` is cancelled.
    pub fn new(
        listener: impl Into<Listener>,
        limit: usize,
        at_limit: AtLimit,
        stop: CancellationToken,
    ) -> Self {
        Self {
            listener: listener.into(),
            limit,
            slots: Arc::new(Semaphore::new(limit)),
            refuser: Refuser::new(at_limit),
            refusal_logged: LogInterval::default(),
            error_logged: LogInterval::default(),
            stop,
        }
    }

    /// Waits for the next connection. Returns `None` once `stop` is cancelled.
    pub async fn next(&mut self) -> Option<Accepted> {
        let stop = self.stop.clone();
        stop.run_until_cancelled(self.accept()).await
    }

    async fn accept(&mut self) -> Accepted {
        loop {
            match self.listener.accept().await {
                Ok((stream, peer)) => match self.slots.clone().try_acquire_owned() {
                    Ok(slot) => {
                        // Ignore an error: without this option, small responses are only late.
                        let _ = stream.set_nodelay(true);
                        let slot = Slot(slot);
                        return Accepted { stream, peer, slot };
                    }
                    Err(_) => self.refuse(stream),
                },
                Err(error) => {
                    if self.error_logged.has_passed(Instant::now()) {
                        let port = self.listener.port();
                        tracing::warn!(target: "net", "cannot accept connections on port {port}, trying again: {error}");
                    }
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    fn refuse(&mut self, stream: TcpStream) {
        let limit = self.limit;
        if self.refusal_logged.has_passed(Instant::now()) {
            let port = self.listener.port();
            tracing::warn!(target: "net", "refusing new connections on port {port}: {limit} are open, which is the maximum");
        }
        self.refuser.refuse(stream, limit);
    }
}

/// The time since a log line, so that the line is not repeated for every connection.
#[derive(Default)]
pub struct LogInterval(Option<Instant>);

impl LogInterval {
    /// Returns whether the line may be logged at the time `now`. If so, the next interval starts.
    pub fn has_passed(&mut self, now: Instant) -> bool {
        let has_passed = self.0.is_none_or(|last| now - last >= LOG_INTERVAL);
        if has_passed {
            self.0 = Some(now);
        }
        has_passed
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    /// Creates an acceptor for one connection, and opens this connection.
    async fn full(at_limit: AtLimit) -> (Acceptor, SocketAddr, (TcpStream, Accepted)) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut acceptor = Acceptor::new(listener, 1, at_limit, CancellationToken::new());
        let client = TcpStream::connect(address).await.unwrap();
        let accepted = acceptor.next().await.unwrap();
        (acceptor, address, (client, accepted))
    }

    /// Opens a connection, sends `request`, and returns everything that the client receives.
    async fn ask(address: SocketAddr, request: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    /// Runs `clients` while `acceptor` refuses all connections.
    async fn refused<T>(acceptor: &mut Acceptor, clients: impl Future<Output = T>) -> T {
        tokio::select! {
            _ = acceptor.next() => panic!("a second connection was accepted"),
            result = clients => result,
        }
    }

    #[tokio::test]
    async fn a_connection_beyond_the_limit_gets_an_answer_in_its_protocol() {
        for (at_limit, request, expected) in [
            (AtLimit::Close, "", ""),
            (
                AtLimit::Line,
                "",
                "ERR unavailable too many connections: 1 are open\n",
            ),
            (
                AtLimit::Line,
                "PING\n",
                "ERR unavailable too many connections: 1 are open\n",
            ),
            (
                AtLimit::Http,
                "GET / HTTP/1.1\r\n\r\n",
                "HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/json\r\nconnection: close\r\n\
                 content-length: 84\r\n\r\n\
                 {\"code\":\"unavailable\",\"detail\":\"Too many connections: 1 are open. Try again later.\"}",
            ),
        ] {
            let (mut acceptor, address, _open) = full(at_limit).await;
            assert_eq!(refused(&mut acceptor, ask(address, request)).await, expected);
        }
    }

    #[tokio::test]
    async fn clients_that_stay_after_their_refusal_do_not_keep_others_from_an_answer() {
        let (mut acceptor, address, _open) = full(AtLimit::Line).await;
        let clients = async {
            let mut staying = Vec::new();
            for _ in 0..2 * MAX_REFUSALS {
                let mut client = TcpStream::connect(address).await.unwrap();
                let mut word = [0; 4];
                client.read_exact(&mut word).await.unwrap();
                assert_eq!(&word, b"ERR ");
                staying.push(client);
            }
        };
        refused(&mut acceptor, clients).await;
    }

    #[tokio::test]
    async fn a_closed_connection_makes_room_for_another_one() {
        let (mut acceptor, address, open) = full(AtLimit::Line).await;
        drop(open);
        let _client = TcpStream::connect(address).await.unwrap();
        assert!(acceptor.next().await.is_some());
        acceptor.stop.cancel();
        assert!(acceptor.next().await.is_none());
    }

    #[test]
    fn a_problem_is_logged_once_in_an_interval() {
        let start = Instant::now();
        let mut logged = LogInterval::default();
        assert!(logged.has_passed(start));
        assert!(!logged.has_passed(start + LOG_INTERVAL / 2));
        assert!(logged.has_passed(start + LOG_INTERVAL));
    }
}
