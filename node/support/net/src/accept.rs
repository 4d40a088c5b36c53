//! Accepts TCP connections, and limits how many are open at once. A connection is closed within a minute if the machine
//! at its other end vanishes.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use tokio::{
    net::TcpStream,
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use wiber_names::keepalive;

pub use crate::refusal::{MAX_REFUSALS, RefusalAnswer, Refuser};
use crate::{
    listening::Listener,
    probes,
    vanished::{self, ConnectionWatch},
};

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
    /// Returns how many of the slots must stay free now.
    reserved: Box<dyn Fn() -> usize + Send + Sync>,
    refuser: Refuser,
    refusal_logged: LogInterval,
    error_logged: LogInterval,
    watch: Option<Arc<ConnectionWatch>>,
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
pub struct Slot {
    _permit: OwnedSemaphorePermit,
    watched: Option<vanished::WatchGuard>,
}

impl Slot {
    /// Waits until the peer's machine is found to have vanished. The caller must then close the connection. Never
    /// returns unless the acceptor uses [`Acceptor::allowing_pauses`].
    pub async fn vanished(&self) {
        match &self.watched {
            Some(entry) => entry.vanished.cancelled().await,
            None => std::future::pending().await,
        }
    }
}

impl Acceptor {
    /// Creates an acceptor that allows `limit` open connections and stops when `stop` is cancelled. A client loses its
    /// connection if it leaves pending data unread for [`keepalive::SILENCE`].
    pub fn new(
        listener: impl Into<Listener>,
        limit: usize,
        at_limit: RefusalAnswer,
        stop: CancellationToken,
    ) -> Self {
        Self {
            listener: listener.into(),
            limit,
            slots: Arc::new(Semaphore::new(limit)),
            reserved: Box::new(|| 0),
            refuser: Refuser::new(at_limit),
            refusal_logged: LogInterval::default(),
            error_logged: LogInterval::default(),
            watch: None,
            stop,
        }
    }

    /// Lets clients pause reading for an unlimited time. The kernel's timeout for unacknowledged data then no longer
    /// detects a vanished client. So the caller must wait for [`Slot::vanished`], and close the connection when it
    /// returns.
    #[must_use]
    pub fn allowing_pauses(mut self, watch: Arc<ConnectionWatch>) -> Self {
        if cfg!(target_os = "linux") {
            tokio::spawn(self.stop.clone().run_until_cancelled_owned(watch.clone().run()));
        }
        self.watch = Some(watch);
        self
    }

    /// Lowers the limit by what `reserved` returns at each connection. One connection is always allowed.
    #[must_use]
    pub fn reserving(mut self, reserved: impl Fn() -> usize + Send + Sync + 'static) -> Self {
        self.reserved = Box::new(reserved);
        self
    }

    fn current_limit(&self) -> usize {
        self.limit.saturating_sub((self.reserved)()).max(1)
    }

    /// Sets the options of a new connection.
    fn set_socket_options(
        &self,
        stream: &TcpStream,
        peer: SocketAddr,
    ) -> io::Result<Option<vanished::WatchGuard>> {
        stream.set_nodelay(true)?;
        let Some(watch) = &self.watch else {
            return keepalive::end_when_silent(stream).map(|()| None);
        };
        keepalive::probe_when_idle(stream)?;
        probes::shorten_probe_pause(stream);
        Ok(Some(watch.add(peer, stream.local_addr()?)))
    }

    /// Waits for the next connection. Returns `None` once `stop` is cancelled.
    pub async fn next(&mut self) -> Option<Accepted> {
        let stop = self.stop.clone();
        stop.run_until_cancelled(self.accept()).await
    }

    async fn accept(&mut self) -> Accepted {
        loop {
            match self.listener.accept().await {
                Ok((stream, _)) if self.limit - self.slots.available_permits() >= self.current_limit() => {
                    self.refuse(stream);
                }
                Ok((stream, peer)) => match self.slots.clone().try_acquire_owned() {
                    Ok(permit) => {
                        let watched = self.set_socket_options(&stream, peer).unwrap_or_else(|error| {
                            // Only log the error, because some systems refuse socket options once the peer has closed
                            // the connection.
                            tracing::debug!(target: "net", "cannot set the options of the connection of {peer}: {error}");
                            None
                        });
                        let slot = Slot {
                            _permit: permit,
                            watched,
                        };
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
        let limit = self.current_limit();
        if self.refusal_logged.has_passed(Instant::now()) {
            let port = self.listener.port();
            tracing::warn!(target: "net", "refusing new connections on port {port}: {limit} are open, which is the maximum");
        }
        self.refuser.refuse(stream, limit);
    }
}

/// Limits how often a log line is written, so that the line is not repeated for every connection.
#[derive(Default)]
pub struct LogInterval(Option<Instant>);

impl LogInterval {
    /// Returns true if the line should be logged at the time `now`, and then starts a new interval. Returns false if
    /// the line was logged less than `LOG_INTERVAL` ago.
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

    /// Creates an acceptor with a limit of one connection, and opens one connection so that the acceptor is full.
    async fn full_acceptor(at_limit: RefusalAnswer) -> (Acceptor, SocketAddr, (TcpStream, Accepted)) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut acceptor = Acceptor::new(listener, 1, at_limit, CancellationToken::new());
        let client = TcpStream::connect(address).await.unwrap();
        let accepted = acceptor.next().await.unwrap();
        (acceptor, address, (client, accepted))
    }

    /// Opens a connection, sends `request`, and returns everything that the client receives.
    async fn send_and_read_all(address: SocketAddr, request: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    /// Runs `clients` while `acceptor` refuses all connections.
    async fn run_while_refusing<T>(acceptor: &mut Acceptor, clients: impl Future<Output = T>) -> T {
        tokio::select! {
            _ = acceptor.next() => panic!("a second connection was accepted"),
            result = clients => result,
        }
    }

    #[tokio::test]
    async fn a_connection_beyond_the_limit_gets_an_answer_in_its_protocol() {
        for (at_limit, request, expected) in [
            (RefusalAnswer::Close, "", ""),
            (
                RefusalAnswer::Line,
                "",
                "ERR unavailable too many connections: 1 are open\n",
            ),
            (
                RefusalAnswer::Line,
                "PING\n",
                "ERR unavailable too many connections: 1 are open\n",
            ),
            (
                RefusalAnswer::Http,
                "GET / HTTP/1.1\r\n\r\n",
                "HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/json\r\nconnection: close\r\n\
                 content-length: 84\r\n\r\n\
                 {\"code\":\"unavailable\",\"detail\":\"Too many connections: 1 are open. Try again later.\"}",
            ),
        ] {
            let (mut acceptor, address, _open) = full_acceptor(at_limit).await;
            assert_eq!(
                run_while_refusing(&mut acceptor, send_and_read_all(address, request)).await,
                expected
            );
        }
    }

    #[tokio::test]
    async fn clients_that_stay_after_their_refusal_do_not_keep_others_from_an_answer() {
        let (mut acceptor, address, _open) = full_acceptor(RefusalAnswer::Line).await;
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
        run_while_refusing(&mut acceptor, clients).await;
    }

    #[tokio::test]
    async fn a_closed_connection_makes_room_for_another_one() {
        let (mut acceptor, address, open) = full_acceptor(RefusalAnswer::Line).await;
        drop(open);
        let _client = TcpStream::connect(address).await.unwrap();
        assert!(acceptor.next().await.is_some());
        acceptor.stop.cancel();
        assert!(acceptor.next().await.is_none());
    }

    #[tokio::test]
    #[cfg(target_os = "linux")]
    async fn both_ends_give_up_on_silence_and_a_pausing_client_has_no_timeout() {
        let limits = |stream: &TcpStream| {
            let socket = socket2::SockRef::from(stream);
            assert!(socket.keepalive().unwrap());
            let probing = socket.tcp_keepalive_interval().unwrap() * socket.tcp_keepalive_retries().unwrap();
            assert_eq!(socket.tcp_keepalive_time().unwrap() + probing, keepalive::SILENCE);
            socket.tcp_user_timeout().unwrap()
        };
        let (acceptor, address, (_, accepted)) = full_acceptor(RefusalAnswer::Close).await;
        assert_eq!(limits(&accepted.stream), Some(keepalive::SILENCE));
        drop(accepted);
        let mut acceptor = acceptor.allowing_pauses(Arc::default());
        let client = wiber_names::connect("127.0.0.1", address.port()).await.unwrap();
        assert_eq!(limits(&client), Some(keepalive::SILENCE));
        assert_eq!(limits(&acceptor.next().await.unwrap().stream), None);
    }

    #[tokio::test]
    #[cfg(target_os = "linux")]
    async fn a_pausing_client_is_probed_often_until_its_socket_is_closed() {
        if !std::path::Path::new("/proc/sys/net/ipv4/tcp_rto_max_ms").exists() {
            return;
        }
        let (acceptor, address, _) = full_acceptor(RefusalAnswer::Close).await;
        let mut acceptor = acceptor.allowing_pauses(Arc::default());
        let _client = TcpStream::connect(address).await.unwrap();
        let stream = acceptor.next().await.unwrap().stream;
        let same = socket2::SockRef::from(&stream).try_clone().unwrap();
        let pause_ms = || nix::sys::socket::getsockopt(&same, probes::option::LongestPause).unwrap();
        assert_eq!(pause_ms(), 15_000);
        drop(probes::split(wiber_tls::Stream::Plain(stream)));
        assert_eq!(pause_ms(), 120_000);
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
