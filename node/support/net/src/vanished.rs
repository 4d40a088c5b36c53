//! Detects connections whose peer machine has vanished. It is for ports that let clients pause reading for an unlimited
//! time.
//!
//! These ports cannot use `TCP_USER_TIMEOUT`, because it would also disconnect a live client that has stopped reading,
//! such as `wiber sub | less`. A live client's machine still answers every window probe, and a vanished machine does
//! not. So this module counts the unanswered packets. Linux lists the count for each socket in `/proc/net/tcp`
//! (`get_tcp4_sock` in `net/ipv4/tcp_ipv4.c`). Other systems close the connection of a vanished machine after their own
//! timeouts.
//!
//! Idle connections need only [`wiber_names::keepalive`]. [`crate::probes`] limits the pause between two window probes.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead as _, BufReader},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// The interval between two reads of the kernel's socket table.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A connection is closed when its packets stay unanswered for this long, provided that their number has grown in that
/// time.
const UNANSWERED_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a connection stays suspected after [`ConnectionWatch::suspect`]. A suspected connection is closed as soon
/// as [`SUSPECT_PACKETS`] packets in a row are unanswered. The kernel takes at least 1.4 s to send that many packets.
const SUSPICION_DURATION: Duration = Duration::from_secs(5);
const SUSPECT_PACKETS: u32 = 3;
/// The interval between two reads of the socket table while a connection is suspected.
const SUSPECT_PERIOD: Duration = Duration::from_millis(250);
/// After reading the socket table, pause for at least this multiple of the read's duration. This limits the CPU cost on
/// a busy machine, where the table is long.
const PAUSE_TO_READ_RATIO: u32 = 20;
/// The socket table is read at least this often, even if the kernel's counters have not changed. The
/// counters alone would miss a packet that could not be sent at all.
const MAX_READ_INTERVAL: Duration = Duration::from_secs(30);

/// `(peer address, local address)` of a socket.
type SocketAddresses = (SocketAddr, SocketAddr);

/// Watches the open connections of one port for machines that have vanished.
#[derive(Default)]
pub struct ConnectionWatch {
    open: Mutex<BTreeMap<SocketAddresses, WatchedSocket>>,
    suspected: Notify,
}

#[derive(Default)]
struct WatchedSocket {
    /// When a check first found unanswered packets, and how many it found.
    unanswered: Option<(Instant, u32)>,
    /// The number of unanswered packets at the last check.
    last_count: u32,
    suspect_until: Option<Instant>,
    is_shared: bool,
    vanished: CancellationToken,
}

/// Keeps a connection in a [`ConnectionWatch`] until this guard is dropped.
pub(crate) struct WatchGuard {
    watch: Arc<ConnectionWatch>,
    ends: SocketAddresses,
    pub(crate) vanished: CancellationToken,
}

impl Drop for WatchGuard {
    fn drop(&mut self) {
        self.watch.open.lock().remove(&self.ends);
    }
}

impl WatchedSocket {
    /// Records that the last `count` packets are unanswered, and returns whether the peer's machine has vanished.
    fn has_vanished(&mut self, count: u32, now: Instant) -> bool {
        // Forget the earlier observation if the count has dropped, because an answer must have arrived in between.
        let earlier = self.unanswered.filter(|_| self.last_count <= count);
        let (since, first_count) = earlier.unwrap_or((now, count));
        (self.unanswered, self.last_count) = ((count > 0).then_some((since, first_count)), count);
        (count > first_count && now - since >= UNANSWERED_TIMEOUT)
            || (count >= SUSPECT_PACKETS && self.suspect_until > Some(now))
    }
}

impl ConnectionWatch {
    pub(crate) fn add(self: &Arc<Self>, peer: SocketAddr, local: SocketAddr) -> WatchGuard {
        let (ends, watched) = (
            (canonical_address(peer), canonical_address(local)),
            WatchedSocket::default(),
        );
        let vanished = watched.vanished.clone();
        self.open.lock().insert(ends, watched);
        WatchGuard {
            watch: self.clone(),
            ends,
            vanished,
        }
    }

    /// Marks `peer` as suspected, so that its connection is closed within seconds if its machine does not answer. Use
    /// this when a dead peer must be detected quickly, for example because deliveries to it use up the attempts of
    /// jobs.
    pub fn suspect(&self, peer: SocketAddr) {
        self.edit_peer_socket(peer, |watched| {
            if !watched.is_shared {
                watched.suspect_until = Some(Instant::now() + SUSPICION_DURATION);
                self.suspected.notify_one();
            }
        });
    }

    /// Marks the connection of `peer` as shared by many clients, so that `suspect` ignores it.
    ///
    /// Otherwise one client or another would keep the connection under suspicion almost all the time, and a short
    /// network fault would disconnect them all.
    pub fn mark_shared(&self, peer: SocketAddr) {
        self.edit_peer_socket(peer, |watched| watched.is_shared = true);
    }

    fn edit_peer_socket(&self, peer: SocketAddr, edit: impl Fn(&mut WatchedSocket)) {
        let (peer, mut open) = (canonical_address(peer), self.open.lock());
        let from_peer = open.range_mut((peer, SocketAddr::from(([0; 4], 0)))..);
        for (_, watched) in from_peer.take_while(|(ends, _)| ends.0 == peer) {
            edit(watched);
        }
    }

    /// Checks the connections at regular intervals. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let (mut has_suspects, mut has_warned) = (false, false);
        // Set while no packet is known to be unanswered, as `(the kernel's count of timeouts, time)`. The loop then skips
        // the socket table until that count changes, or `MAX_READ_INTERVAL` has passed. Reading even a short table takes
        // milliseconds, because the kernel walks all its hash buckets.
        let mut calm = timeout_count().await.map(|count| (count, Instant::now()));
        loop {
            if std::mem::take(&mut has_suspects)
                || timeout(CHECK_INTERVAL, self.suspected.notified()).await.is_ok()
            {
                calm = None;
            }
            if self.open.lock().is_empty() {
                continue;
            }
            let timeouts = timeout_count().await;
            if calm.is_some_and(|(known, at)| timeouts == Some(known) && at.elapsed() < MAX_READ_INTERVAL) {
                continue;
            }
            let began = Instant::now();
            let read = tokio::task::spawn_blocking(unanswered_packets).await;
            match read.map_err(io::Error::other).flatten() {
                Ok(counts) => has_suspects = self.close_vanished(&counts, Instant::now()),
                Err(error) if !std::mem::replace(&mut has_warned, true) => {
                    tracing::warn!(target: "net", "cannot read /proc/self/net/tcp, so the connection of a failed machine may stay open for 15 minutes: {error}");
                }
                Err(_) => {}
            }
            let is_calm = self.open.lock().values().all(|open| open.unanswered.is_none());
            calm = timeouts.filter(|_| is_calm).map(|count| (count, began));
            sleep((began.elapsed() * PAUSE_TO_READ_RATIO).clamp(SUSPECT_PERIOD, CHECK_INTERVAL)).await;
        }
    }

    /// Ends the connections of vanished machines. Returns whether any connection is suspected.
    fn close_vanished(&self, counts: &BTreeMap<SocketAddresses, u32>, now: Instant) -> bool {
        let mut has_suspects = false;
        for (ends, watched) in self.open.lock().iter_mut() {
            if watched.has_vanished(counts.get(ends).copied().unwrap_or(0), now) {
                tracing::debug!(target: "net", "closing the connection of {}: its machine does not answer", ends.0);
                watched.vanished.cancel();
            }
            has_suspects |= watched.suspect_until > Some(now);
        }
        has_suspects
    }
}

/// Converts an IPv4-mapped address such as `::ffff:1.2.3.4` to plain IPv4, so that addresses from IPv4 and IPv6 sockets
/// compare equal.
fn canonical_address(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Returns how often this machine has retransmitted a packet after a timeout or sent a window probe. Returns `None` if the
/// kernel does not report this.
async fn timeout_count() -> Option<u64> {
    let read = tokio::task::spawn_blocking(|| std::fs::read_to_string("/proc/self/net/netstat"));
    sum_of_timeouts(&read.await.ok()?.ok()?)
}

fn sum_of_timeouts(counters: &str) -> Option<u64> {
    let mut lines = counters.lines().filter(|line| line.starts_with("TcpExt:"));
    let named = lines.next()?.split(' ').zip(lines.next()?.split(' '));
    let count = |wanted| {
        named
            .clone()
            .find(|(name, _)| *name == wanted)?
            .1
            .parse::<u64>()
            .ok()
    };
    Some(count("TCPTimeouts")? + count("TCPWinProbe")?)
}

/// Returns the number of unanswered packets of each socket that has any. Blocks.
fn unanswered_packets() -> io::Result<BTreeMap<SocketAddresses, u32>> {
    let mut counts = BTreeMap::new();
    for (path, is_optional) in [("/proc/self/net/tcp", false), ("/proc/self/net/tcp6", true)] {
        let table = match File::open(path) {
            Err(error) if is_optional && error.kind() == io::ErrorKind::NotFound => continue,
            table => table?,
        };
        for line in BufReader::new(table).lines() {
            counts.extend(parse_socket_line(&line?));
        }
    }
    Ok(counts)
}

/// Parses one line of the socket table into `(addresses, unanswered packets)`. Returns `None` for the header line, and
/// for a socket without unanswered packets.
fn parse_socket_line(line: &str) -> Option<(SocketAddresses, u32)> {
    let mut fields = line.split_ascii_whitespace();
    let (local, peer, timer) = (fields.nth(1)?, fields.next()?, fields.nth(2)?);
    let (retransmissions, probes) = (fields.next()?, fields.nth(1)?);
    let count = match timer.split_once(':')?.0 {
        "01" => u32::from_str_radix(retransmissions, 16).ok()?,
        "04" => probes.parse().ok()?,
        _ => 0,
    };
    (count > 0).then(|| Some(((parse_kernel_address(peer)?, parse_kernel_address(local)?), count)))?
}

/// Parses an address from the socket table. The kernel prints an address as 32-bit words in the machine's byte order.
fn parse_kernel_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for at in (0..words.len()).step_by(8) {
        bytes.extend(
            u32::from_str_radix(words.get(at..at + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(four) => IpAddr::from(four),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(SocketAddr::new(
        ip.to_canonical(),
        u16::from_str_radix(port, 16).ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn retransmissions_and_window_probes_count_for_both_kinds_of_sockets() {
        let ends = (
            "10.9.0.2:40000".parse().unwrap(),
            "10.9.0.1:9101".parse().unwrap(),
        );
        for prefix in ["", "0000000000000000FFFF0000"] {
            let count = |timer: &str| {
                parse_socket_line(&format!(
                    "  3: {prefix}0100090A:238D {prefix}0200090A:9C40 01 00000120:00000000 {timer} 187 2 0 160 4 1 1 7"
                ))
            };
            assert_eq!(count("01:0000004F 0000000B     0        0"), Some((ends, 11)));
            assert_eq!(count("04:0000004F 00000000     0       12"), Some((ends, 12)));
            assert_eq!(count("04:00002000 00000000     0        0"), None);
            assert_eq!(count("02:0000004F 00000000     0        2"), None);
        }
    }

    #[test]
    fn the_counters_are_used_only_if_the_kernel_has_both() {
        assert_eq!(
            sum_of_timeouts("TcpExt: TW TCPTimeouts TCPWinProbe\nTcpExt: 1 20 300\n"),
            Some(320)
        );
        assert_eq!(sum_of_timeouts("TcpExt: TCPTimeouts\nTcpExt: 20\n"), None);
    }

    /// Feeds these counts of unanswered packets to successive checks, and returns the number of the first check that
    /// ends the connection.
    fn first_ending_check(counts: &[u32]) -> Option<u32> {
        let (mut watched, start) = (WatchedSocket::default(), Instant::now());
        let mut looks = (0..).zip(counts);
        let found = looks.find(|(look, count)| watched.has_vanished(**count, start + CHECK_INTERVAL * *look));
        found.map(|(look, _)| look)
    }

    #[test]
    fn only_a_lasting_silence_ends_a_connection() {
        assert_eq!(first_ending_check(&[0, 3, 5, 6, 6, 6, 7]), Some(5));
        assert_eq!(
            first_ending_check(&[4, 5, 6, 0, 4, 5, 6, 2, 5, 6]),
            None,
            "a bad link"
        );
        assert_eq!(
            first_ending_check(&[1; 24]),
            None,
            "one lost probe of a closed window"
        );
    }
}
