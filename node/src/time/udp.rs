//! Time probes over UDP.
//!
//! On a busy machine, a received datagram can wait in the kernel before the process reads it. This waiting time is the
//! datagram's *age*. The node computes the age from the arrival time that the kernel reports.
//!
//! When in doubt, the node uses an age of 0. Underestimating the age only makes the clock measurement less precise,
//! whereas overestimating it makes the measurement wrong.

use std::{
    future::poll_fn,
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::Poll,
    time::Instant,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::net::UdpSocket;
use wiber_broker::{
    clock::{Clock, SystemClock},
    platform::probe_socket::{ProbeSocket, ReceivedDatagram},
};
use wiber_net::{
    listening::{ADDRESS_CHECK_INTERVAL, Sockets, bind_udp},
    names,
};
use wiber_protocol::{config::TIME_PORT_OFFSET, membership::Member, probe::PROBE_BYTES};

use crate::security::SIGNATURE_BYTES;

/// If a host name resolves to several addresses, a probe is sent to at most this many of them. The first answer is
/// used.
const MAX_ADDRESSES: usize = 8;

/// The UDP sockets for the time probes of one node.
pub(crate) struct UdpProbes {
    sockets: Mutex<Sockets<Arc<UdpSocket>>>,
    /// The host and the port on which the node listens.
    host: String,
    port: u16,
    followed: Mutex<Option<Instant>>,
    clock: SystemClock,
    arrivals: Mutex<arrival::ArrivalTracker>,
}

fn into_probe_socket(socket: std::net::UdpSocket) -> io::Result<Arc<UdpSocket>> {
    let socket = UdpSocket::from_std(socket)?;
    arrival::enable_arrival_timestamps(&socket);
    Ok(Arc::new(socket))
}

impl UdpProbes {
    /// Creates the set of sockets, starting with `first`, which is bound to an address of `host`. Must be called inside
    /// the Tokio runtime.
    pub(crate) fn new(first: std::net::UdpSocket, host: &str) -> io::Result<Self> {
        let address = first.local_addr()?;
        Ok(Self {
            sockets: Mutex::new(Sockets(vec![(address, into_probe_socket(first)?)])),
            host: host.to_owned(),
            port: address.port(),
            followed: Mutex::default(),
            clock: SystemClock::new(),
            arrivals: Mutex::default(),
        })
    }

    /// Returns the sockets to receive on. First opens a socket for each new address of the host, but looks for new
    /// addresses at most once per `ADDRESS_CHECK_INTERVAL`. A new socket is first read in the next round of probes.
    fn current_sockets(&self) -> Vec<(SocketAddr, Arc<UdpSocket>)> {
        let (mut sockets, mut followed) = (self.sockets.lock(), self.followed.lock());
        if followed.is_none_or(|at| at.elapsed() >= ADDRESS_CHECK_INTERVAL) {
            *followed = Some(Instant::now());
            sockets.open_new_addresses(&self.host, self.port, |address| {
                into_probe_socket(bind_udp(address)?)
            });
        }
        sockets.0.clone()
    }

    /// Sends the datagram from the newest socket that can reach `to`. If no socket can, the datagram is dropped, just
    /// as the network might drop it.
    fn send(&self, datagram: &Bytes, to: SocketAddr) {
        for (own, socket) in self.sockets.lock().0.iter().rev() {
            match destination(*own, to).map(|to| socket.try_send_to(datagram, to)) {
                Some(Ok(_)) => return,
                Some(Err(error)) => {
                    tracing::trace!(target: "clock", "could not send a datagram to {to}: {error}");
                }
                None => {}
            }
        }
    }

    /// Opens an extra socket on any free port if no existing socket can reach any of a peer's `addresses`. This happens
    /// when the peer uses only the other IP family (IPv4 or IPv6).
    fn add_socket_for_family(&self, addresses: &[SocketAddr]) -> io::Result<()> {
        let sockets = &mut self.sockets.lock().0;
        let is_reached = |to: &SocketAddr| sockets.iter().any(|(own, _)| destination(*own, *to).is_some());
        if let Some(to) = addresses.first().filter(|_| !addresses.iter().any(is_reached)) {
            let any = if to.is_ipv4() {
                ([0_u8; 4], 0).into()
            } else {
                ([0_u8; 16], 0).into()
            };
            sockets.insert(0, (any, into_probe_socket(bind_udp(any)?)?));
        }
        Ok(())
    }
}

/// Returns `to` in the form that a socket bound to `own` needs, or `None` if the socket's IP family cannot reach `to`.
fn destination(own: SocketAddr, to: SocketAddr) -> Option<SocketAddr> {
    match (own.ip(), to.ip()) {
        (IpAddr::V6(own), IpAddr::V4(ip)) if own.is_unspecified() => {
            Some((ip.to_ipv6_mapped(), to.port()).into())
        }
        _ => (own.is_ipv4() == to.is_ipv4()).then_some(to),
    }
}

impl ProbeSocket for UdpProbes {
    fn ask(&self, member: &Member, datagram: Bytes) {
        // Send no probe if the member's host is empty, which means that its address is unknown.
        let Some(port) = member
            .port
            .checked_add(TIME_PORT_OFFSET)
            .filter(|_| !member.host.is_empty())
        else {
            return;
        };
        let addresses = names::known(&member.host);
        if let Err(error) = self.add_socket_for_family(&addresses) {
            tracing::debug!(target: "clock", "cannot open a socket that reaches {}: {error}", member.host);
        }
        for mut to in addresses.into_iter().take(MAX_ADDRESSES) {
            to.set_port(port);
            self.send(&datagram, to);
        }
    }

    fn answer(&self, to: SocketAddr, datagram: Bytes) {
        self.send(&datagram, to);
    }

    fn receive(&self) -> Pin<Box<dyn Future<Output = ReceivedDatagram> + Send + '_>> {
        Box::pin(async move {
            // The buffer is one byte longer than a signed probe. The kernel cuts a longer datagram to the buffer's
            // size. With the extra byte, the cut datagram still has an invalid length and is refused.
            let mut buffer = [0; PROBE_BYTES + SIGNATURE_BYTES + 1];
            loop {
                let sockets = self.current_sockets();
                let any = poll_fn(|context| {
                    sockets
                        .iter()
                        .find(|(_, socket)| socket.poll_recv_ready(context).is_ready())
                        .map_or(Poll::Pending, Poll::Ready)
                });
                match arrival::receive(&any.await.1, &mut buffer) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}

                    Ok((len, from, arrived_wall_ns)) => {
                        let age_ns = self.arrivals.lock().age_ns(arrived_wall_ns, &self.clock.now());
                        return ReceivedDatagram {
                            bytes: Bytes::copy_from_slice(&buffer[..len]),
                            from,
                            age_ns,
                        };
                    }
                    // Keep receiving, because the error can be harmless: it can just report that an earlier datagram
                    // was sent to a closed port.
                    Err(error) => tracing::trace!(target: "clock", "could not receive a datagram: {error}"),
                }
            }
        })
    }
}

#[cfg(target_os = "linux")]
mod arrival {
    use std::{
        io::{self, IoSliceMut},
        net::{IpAddr, SocketAddr},
        os::fd::AsRawFd,
    };

    use nix::sys::socket::{
        ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt::ReceiveTimestampns,
    };
    use tokio::{io::Interest, net::UdpSocket};
    use wiber_time::{MS, Now};

    /// If a datagram seems to be older than this, its age counts as 0.
    const MAX_AGE_NS: i64 = 20 * MS;
    /// If the wall clock and the monotonic clock drift apart by more than this between two datagrams, somebody has set
    /// the wall clock.
    const CLOCK_JUMP_THRESHOLD_NS: i64 = MS;

    /// Computes the age of each datagram. The kernel reports the arrival time by the wall clock, so this type also
    /// detects when the wall clock was set.
    #[derive(Default)]
    pub(super) struct ArrivalTracker {
        /// The wall clock minus the monotonic clock, when the last datagram was received.
        ahead_ns: i64,
        /// When this node last noticed that the wall clock was set, in monotonic time.
        set_ns: i64,
    }

    impl ArrivalTracker {
        /// Returns a lower bound for the age of a datagram at the time `now`.
        pub(super) fn age_ns(&mut self, arrived_wall_ns: Option<i64>, now: &Now) -> i64 {
            let moved_ns = now.wall_ahead_ns() - std::mem::replace(&mut self.ahead_ns, now.wall_ahead_ns());
            let moved_ns = moved_ns.saturating_abs();
            if moved_ns > CLOCK_JUMP_THRESHOLD_NS {
                self.set_ns = now.mono_ns;
            }
            let Some(arrived_ns) = arrived_wall_ns else {
                return 0;
            };
            let age_ns = now.wall_ns.saturating_sub(arrived_ns);
            let is_plausible = (0..=MAX_AGE_NS).contains(&age_ns) && now.mono_ns - age_ns > self.set_ns;
            if !is_plausible {
                return 0;
            }
            // Subtract all possible clock errors, because the age must never be too large. Subtracting 1 % allows for a
            // clock drift that was injected as a fault.
            (age_ns - age_ns / 100 - moved_ns - now.reading_ns).max(0)
        }
    }

    pub(super) fn enable_arrival_timestamps(socket: &UdpSocket) {
        if let Err(error) = setsockopt(socket, ReceiveTimestampns, &true) {
            tracing::debug!(target: "clock", "the kernel does not report when datagrams arrive: {error}");
        }
    }

    /// Receives a datagram. Returns its length, its sender, and its arrival time by the machine's wall clock.
    pub(super) fn receive(
        socket: &UdpSocket,
        buffer: &mut [u8],
    ) -> io::Result<(usize, SocketAddr, Option<i64>)> {
        socket.try_io(Interest::READABLE, || {
            let mut space = nix::cmsg_space!(nix::sys::time::TimeSpec);
            let mut parts = [IoSliceMut::new(buffer)];
            let message = recvmsg::<SockaddrStorage>(
                socket.as_raw_fd(),
                &mut parts,
                Some(&mut space),
                MsgFlags::MSG_DONTWAIT,
            )?;
            let mut arrived_ns = None;
            for control in message.cmsgs()? {
                if let ControlMessageOwned::ScmTimestampns(at) = control {
                    arrived_ns = Some(at.tv_sec() * 1_000_000_000 + at.tv_nsec());
                }
            }
            let from = message.address.as_ref().and_then(address);
            let from = from.ok_or_else(|| io::Error::other("a datagram without a sender"))?;
            Ok((message.bytes, from, arrived_ns))
        })
    }

    fn address(storage: &SockaddrStorage) -> Option<SocketAddr> {
        if let Some(v4) = storage.as_sockaddr_in() {
            return Some(SocketAddr::new(IpAddr::V4(v4.ip()), v4.port()));
        }
        let v6 = storage.as_sockaddr_in6()?;
        Some(SocketAddr::V6((*v6).into()))
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        fn now(mono_ns: i64, wall_ahead_ns: i64) -> Now {
            Now {
                mono_ns,
                wall_ns: mono_ns + wall_ahead_ns,
                ..Now::default()
            }
        }

        #[test]
        fn an_age_is_at_most_what_the_kernel_reports() {
            let mut arrivals = ArrivalTracker::default();
            let at = |mono_ms: i64| now(mono_ms * MS, 500 * MS);
            let arrived = |mono_ms: i64| Some((mono_ms + 500) * MS);
            assert_eq!(
                arrivals.age_ns(arrived(0), &at(1)),
                0,
                "the wall clock may have been set before the first datagram"
            );
            assert_eq!(arrivals.age_ns(arrived(90), &at(100)), 10 * MS - 10 * MS / 100);
            assert_eq!(arrivals.age_ns(None, &at(101)), 0);
            assert_eq!(arrivals.age_ns(arrived(50), &at(102)), 0, "implausibly old");
            assert_eq!(
                arrivals.age_ns(arrived(104), &at(103)),
                0,
                "arrived in the future"
            );
        }

        /// Two datagrams are waiting when the wall clock jumps forward. The tracker notices the jump when it reads the
        /// first datagram. It must remember the jump, so that the second datagram's age is not inflated either.
        #[test]
        fn datagrams_that_waited_while_the_wall_clock_was_set_have_no_age() {
            let mut arrivals = ArrivalTracker::default();
            arrivals.age_ns(Some(500 * MS), &now(100 * MS, 500 * MS));
            for mono_ms in [200, 201] {
                let set_ahead = now(mono_ms * MS, 505 * MS);
                assert_eq!(arrivals.age_ns(Some(695 * MS), &set_ahead), 0);
            }
            let later = now(300 * MS, 505 * MS);
            assert!(arrivals.age_ns(Some(803 * MS), &later) > MS);
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod arrival {
    use std::{io, net::SocketAddr};

    use tokio::net::UdpSocket;

    #[derive(Default)]
    pub(super) struct ArrivalTracker;

    impl ArrivalTracker {
        pub(super) fn age_ns(&mut self, _arrived_wall_ns: Option<i64>, _now: &wiber_time::Now) -> i64 {
            0
        }
    }

    pub(super) fn enable_arrival_timestamps(_socket: &UdpSocket) {}

    pub(super) fn receive(
        socket: &UdpSocket,
        buffer: &mut [u8],
    ) -> io::Result<(usize, SocketAddr, Option<i64>)> {
        let (len, from) = socket.try_recv_from(buffer)?;
        Ok((len, from, None))
    }
}
