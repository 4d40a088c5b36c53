//! Connects to hosts by name, even if DNS lookups are slow or some of a host's addresses do not answer.
//!
//! A lookup keeps running after its caller has timed out, so that the next connection attempt can use the result. At
//! most one lookup runs for each name.

pub mod keepalive;

use std::{
    collections::BTreeMap,
    io,
    net::{SocketAddr, ToSocketAddrs as _},
    time::{Duration, Instant},
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::{net::TcpStream, sync::watch, time::timeout};

/// How long a caller waits for a DNS lookup before it falls back to the cached addresses from an earlier lookup.
const STALE_FALLBACK_TIMEOUT: Duration = Duration::from_millis(100);
/// A lookup that takes longer is logged.
const SLOW_LOOKUP_THRESHOLD: Duration = Duration::from_secs(1);
/// How long a connection attempt runs before the next address is tried in parallel (RFC 8305).
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(150);
/// Maximum number of cached names. At this limit, the names without a running lookup are forgotten.
const MAX_NAMES: usize = 256;

/// [`known`] starts a new lookup if the cached result is older than this.
const CACHE_LIFETIME: Duration = Duration::from_secs(2);
/// The longest time that [`Lookups`] waits. It is just over 10 seconds, because a typical resolver tries two name
/// servers for 5 seconds each.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(11);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

type Resolver = fn(&str) -> io::Result<Vec<SocketAddr>>;

static NAME_CACHE: Mutex<BTreeMap<String, watch::Sender<CachedName>>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct CachedName {
    is_pending: bool,
    /// The result of the last successful lookup.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup failed.
    error: Option<String>,
    was_slow: bool,
    finished: Option<Instant>,
}

impl CachedName {
    /// Stores the result of a lookup. Logs a warning if the lookup failed or was slow, unless the previous lookup had
    /// the same problem.
    fn store_lookup_result(&mut self, host: &str, found: io::Result<Vec<SocketAddr>>, time: Duration) {
        let error = found.map(|found| self.addresses = found).err();
        let error = error.map(|error| format!("DNS has no address for {host}: {error}"));
        match &error {
            Some(error) if self.error.is_none() => tracing::warn!(target: "node", "{error}"),
            None if time > SLOW_LOOKUP_THRESHOLD && !self.was_slow => {
                tracing::warn!(target: "node", "the DNS lookup of {host} took {time:.1?}; check the name servers");
            }
            _ => {}
        }
        (self.is_pending, self.error, self.was_slow) = (false, error, time > SLOW_LOOKUP_THRESHOLD);
        self.finished = Some(Instant::now());
    }
}

/// Returns whether the first DNS lookup of `host` is still running, so that connections to it must wait.
pub fn is_awaited(host: &str) -> bool {
    let is_awaited = |name: &CachedName| name.is_pending && name.addresses.is_empty();
    NAME_CACHE
        .lock()
        .get(host)
        .is_some_and(|name| is_awaited(&name.borrow()))
}

/// Returns the last known addresses of `host`, with the port 0. Never waits: outdated addresses are refreshed in the
/// background.
pub fn known(host: &str) -> Vec<SocketAddr> {
    if let Ok(ip) = host.parse() {
        return vec![SocketAddr::new(ip, 0)];
    }
    let last = |name: &CachedName| (name.addresses.clone(), name.finished);
    let (addresses, finished) = NAME_CACHE
        .lock()
        .get(host)
        .map_or_default(|name| last(&name.borrow()));
    if finished.is_none_or(|at| at.elapsed() > CACHE_LIFETIME)
        && let Err(error) = start_lookup(host, resolve_with_system)
    {
        tracing::debug!(target: "node", "cannot look up {host}: {error}");
    }
    addresses
}

/// Waits for the first DNS lookups of some hosts. A program does this before it sends requests, so that a slow lookup
/// does not use up a request's short timeout.
#[derive(Debug)]
pub struct Lookups<'a> {
    pending: Vec<&'a str>,
    since: Instant,
    longest: Duration,
}

impl<'a> Lookups<'a> {
    pub fn of(hosts: impl IntoIterator<Item = &'a str>) -> Self {
        Self {
            pending: hosts.into_iter().collect(),
            since: Instant::now(),
            longest: FIRST_LOOKUP_TIMEOUT,
        }
    }

    /// Returns whether to stop waiting. Once one host has an address, the other hosts get at most `grace` more time.
    fn should_stop_waiting(&mut self, grace: Duration) -> bool {
        self.pending.retain(|host| {
            let is_known = !known(host).is_empty();
            if is_known {
                self.longest = self.longest.min(self.since.elapsed() + grace);
            }
            !is_known && is_awaited(host)
        });
        self.pending.is_empty() || self.since.elapsed() >= self.longest
    }

    /// Waits for the lookups. Stops waiting for a lookup that takes much longer than the fastest successful one.
    pub async fn wait(mut self) {
        while !self.should_stop_waiting(SLOW_LOOKUP_THRESHOLD) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Like [`Self::wait`], but blocks the thread.
    pub fn block(mut self) {
        while !self.should_stop_waiting(SLOW_LOOKUP_THRESHOLD) {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    pub fn block_for_all(mut self) {
        while !self.should_stop_waiting(FIRST_LOOKUP_TIMEOUT) {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Returns `host` in the form that certificates use: without a trailing dot, and without an IPv6 zone such as `%eth0`.
pub fn bare(host: &str) -> &str {
    host.split_once('%')
        .map_or(host, |(address, _)| address)
        .trim_end_matches('.')
}

fn resolve_with_system(host: &str) -> io::Result<Vec<SocketAddr>> {
    Ok((host, 0).to_socket_addrs()?.collect())
}

fn start_lookup(host: &str, resolve: Resolver) -> io::Result<watch::Receiver<CachedName>> {
    let mut names = NAME_CACHE.lock();
    if names.len() >= MAX_NAMES {
        names.retain(|_, name| name.borrow().is_pending);
    }
    let name = names.entry(host.to_owned()).or_default();
    if name.send_if_modified(|name| !std::mem::replace(&mut name.is_pending, true)) {
        let (host, sender) = (host.to_owned(), name.clone());
        // Use a plain thread instead of `spawn_blocking`. A Tokio runtime waits for its blocking tasks when it shuts
        // down, so a slow lookup would delay the exit.
        let started = std::thread::Builder::new()
            .name("lookup".to_owned())
            .spawn(move || {
                let since = Instant::now();
                let found = resolve(&host);
                sender.send_modify(|name| name.store_lookup_result(&host, found, since.elapsed()));
            });
        started.inspect_err(|_| name.send_modify(|name| name.is_pending = false))?;
    }
    Ok(name.subscribe())
}

async fn resolve_addresses(host: &str, resolve: Resolver) -> io::Result<Vec<SocketAddr>> {
    let mut name = start_lookup(host, resolve)?;
    let earlier = name.borrow().addresses.clone();
    let current = async {
        let name = name
            .wait_for(|name| !name.is_pending)
            .await
            .map_err(io::Error::other)?;
        match &name.error {
            Some(error) => Err(io::Error::other(error.clone())),
            None => Ok(name.addresses.clone()),
        }
    };
    if earlier.is_empty() {
        return current.await;
    }
    // If the lookup is slow, use the addresses of an earlier one, because the nodes must find each other while the name
    // servers are down.
    Ok(timeout(STALE_FALLBACK_TIMEOUT, current)
        .await
        .ok()
        .and_then(Result::ok)
        .unwrap_or(earlier))
}

/// Connects to the first address of `host` that answers. Connecting has no timeout. If the other machine later
/// vanishes, the connection ends instead of hanging.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let stream = connect_to_any(host, port).await?;
    keepalive::end_when_silent(&stream)?;
    Ok(stream)
}

async fn connect_to_any(host: &str, port: u16) -> io::Result<TcpStream> {
    if let Ok(ip) = host.parse() {
        return TcpStream::connect(SocketAddr::new(ip, port)).await;
    }
    let found = resolve_addresses(host, resolve_with_system).await?;
    first_success(found.into_iter().map(|mut address| {
        address.set_port(port);
        TcpStream::connect(address)
    }))
    .await
}

/// Returns the result of the first attempt that succeeds. The attempts can overlap: the next one starts when an earlier
/// one has failed, or has run for `NEXT_ADDRESS_DELAY`.
async fn first_success<T>(
    mut attempts: impl Iterator<Item: Future<Output = io::Result<T>>>,
) -> io::Result<T> {
    let mut running = FuturesUnordered::new();
    let mut last = io::Error::from(io::ErrorKind::AddrNotAvailable);
    loop {
        running.extend(attempts.next());
        match timeout(NEXT_ADDRESS_DELAY, running.next()).await {
            Ok(Some(Ok(connected))) => return Ok(connected),
            Ok(Some(Err(error))) => last = error,
            Ok(None) => return Err(last),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Barrier,
        atomic::{AtomicU8, Ordering::Relaxed},
    };

    use super::*;

    #[tokio::test]
    async fn a_lookup_that_its_caller_gave_up_serves_the_next_caller() {
        static ANSWER_BARRIER: Barrier = Barrier::new(2);
        static LOOKUP_COUNT: AtomicU8 = AtomicU8::new(1);
        let resolve: Resolver = |_| {
            ANSWER_BARRIER.wait();
            Ok(vec![([127, 0, 0, LOOKUP_COUNT.fetch_add(1, Relaxed)], 0).into()])
        };
        assert!(
            timeout(2 * STALE_FALLBACK_TIMEOUT, resolve_addresses("slow", resolve))
                .await
                .is_err()
        );
        assert!(is_awaited("slow"));
        for expected in ["127.0.0.1:0", "127.0.0.2:0"] {
            let mut name = start_lookup("slow", resolve).unwrap();
            ANSWER_BARRIER.wait();
            drop(name.wait_for(|name| !name.is_pending).await.unwrap());
            assert_eq!(
                resolve_addresses("slow", resolve).await.unwrap(),
                [expected.parse().unwrap()]
            );
        }
    }

    #[tokio::test]
    async fn silent_and_refusing_addresses_do_not_hide_a_working_one() {
        let attempt = |at| async move {
            match at {
                0 => std::future::pending().await,
                1 => Err(io::ErrorKind::ConnectionRefused.into()),
                _ => Ok(at),
            }
        };
        assert_eq!(first_success((0..4).map(attempt)).await.unwrap(), 2);
        let error = first_success((1..2).map(attempt)).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }
}
