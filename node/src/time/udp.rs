//! Time probes over UDP.
//!
//! On a busy machine, a received datagram may wait before the process reads it. This waiting time is the datagram's
//! *age*. The node computes it from the arrival time that the kernel reports.
//!
//! An uncertain age counts as 0, which only makes the clock measurement less precise. An age that is too large would
//! make the measurement wrong.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::net::UdpSocket;
use wiber_broker::{
    clock::{Clock, SystemClock},
    platform::probe_socket::{ProbeSocket, Received},
};
use wiber_protocol::{membership::Member, probe::PROBE_BYTES};

use crate::security::SIGNATURE_BYTES;

/// The time after which the address of a host is looked up again.
const LOOKUP_NS: i64 = 30 * wiber_time::SECOND;
/// Maximum number of hosts whose addresses are remembered. At this limit, all of them are forgotten.
const MAX_NAMES: usize = 64;

/// The UDP socket for the time probes of one node.
pub(crate) struct UdpProbes {
    socket: UdpSocket,
    clock: SystemClock,
    names: Arc<Mutex<HashMap<String, Lookup>>>,
    arrivals: Mutex<arrival::Arrivals>,
}

#[derive(Clone, Copy)]
struct Lookup {
    address: Option<IpAddr>,
    asked_ns: i64,
}

impl UdpProbes {
    /// Creates the probe socket. Must be called inside the Tokio runtime.
    pub(crate) fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        let socket = UdpSocket::from_std(socket)?;
        arrival::prepare(&socket);
        Ok(Self {
            socket,
            clock: SystemClock::new(),
            names: Arc::default(),
            arrivals: Mutex::default(),
        })
    }

    /// Returns the address of a member's time port. A host name is looked up in the background, so the first call
    /// returns `None`. An empty host stands for an unknown address.
    fn address(&self, member: &Member) -> Option<SocketAddr> {
        if member.host.is_empty() {
            return None;
        }
        let port = member
            .port
            .checked_add(wiber_protocol::config::TIME_PORT_OFFSET)?;
        if let Ok(address) = member.host.parse::<IpAddr>() {
            return Some(SocketAddr::new(address, port));
        }
        let now_ns = self.clock.monotonic_ns();
        let mut names = self.names.lock();
        let known = names.get(&member.host).copied();
        if known.is_none_or(|known| now_ns - known.asked_ns > LOOKUP_NS) {
            if names.len() >= MAX_NAMES {
                names.clear();
            }
            let address = known.and_then(|known| known.address);
            names.insert(
                member.host.clone(),
                Lookup {
                    address,
                    asked_ns: now_ns,
                },
            );
            let (names, host, own) = (self.names.clone(), member.host.clone(), self.socket.local_addr());
            tokio::spawn(async move {
                let is_v4 = own.is_ok_and(|own| own.is_ipv4());
                let Ok(found) = tokio::net::lookup_host((host.as_str(), 0)).await else {
                    return;
                };
                let address = found.map(|found| found.ip()).find(|ip| ip.is_ipv4() == is_v4);
                names.lock().insert(
                    host,
                    Lookup {
                        address,
                        asked_ns: now_ns,
                    },
                );
            });
        }
        Some(SocketAddr::new(known?.address?, port))
    }

    fn send(&self, datagram: &Bytes, to: SocketAddr) {
        // The datagram is lost if the socket's buffer is full or the host is unreachable. Time probes tolerate that,
        // because the network may also lose them.
        if let Err(error) = self.socket.try_send_to(datagram, to) {
            tracing::trace!(target: "clock", "could not send a datagram to {to}: {error}");
        }
    }
}

impl ProbeSocket for UdpProbes {
    fn ask(&self, member: &Member, datagram: Bytes) {
        if let Some(to) = self.address(member) {
            self.send(&datagram, to);
        }
    }

    fn answer(&self, to: SocketAddr, datagram: Bytes) {
        self.send(&datagram, to);
    }

    fn receive(&self) -> Pin<Box<dyn Future<Output = Received> + Send + '_>> {
        Box::pin(async move {
            // The buffer is one byte longer than a signed probe. So a datagram that is too long is recognised and
            // refused instead of being cut.
            let mut buffer = [0; PROBE_BYTES + SIGNATURE_BYTES + 1];
            loop {
                match arrival::receive(&self.socket, &mut buffer).await {
                    Ok((len, from, arrived_wall_ns)) => {
                        let age_ns = self.arrivals.lock().age_ns(arrived_wall_ns, &self.clock.now());
                        return Received {
                            bytes: Bytes::copy_from_slice(&buffer[..len]),
                            from,
                            age_ns,
                        };
                    }
                    // The error may only mean that an earlier datagram was sent to a closed port. So the node continues
                    // to receive.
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
    const OLDEST_NS: i64 = 20 * MS;
    /// If the wall clock and the monotonic clock drift apart by more than this between two datagrams, somebody has set
    /// the wall clock.
    const SET_NS: i64 = MS;

    /// Computes the age of each datagram. The kernel reports the arrival time by the wall clock, so this type also
    /// detects when the wall clock was set.
    #[derive(Default)]
    pub(super) struct Arrivals {
        /// The wall clock minus the monotonic clock, when the last datagram was received.
        ahead_ns: i64,
        /// When this node last noticed that the wall clock was set, in monotonic time.
        set_ns: i64,
    }

    impl Arrivals {
        /// Returns the age of a datagram at the time `now`. The age may be too small, but it is never too large.
        pub(super) fn age_ns(&mut self, arrived_wall_ns: Option<i64>, now: &Now) -> i64 {
            let moved_ns = now.wall_ahead_ns() - std::mem::replace(&mut self.ahead_ns, now.wall_ahead_ns());
            let moved_ns = moved_ns.saturating_abs();
            if moved_ns > SET_NS {
                self.set_ns = now.mono_ns;
            }
            let Some(arrived_ns) = arrived_wall_ns else {
                return 0;
            };
            let age_ns = now.wall_ns.saturating_sub(arrived_ns);
            let is_plausible = (0..=OLDEST_NS).contains(&age_ns) && now.mono_ns - age_ns > self.set_ns;
            if !is_plausible {
                return 0;
            }
            // Subtract all possible clock errors, because the age must never be too large. The 1 % is for injected
            // drift.
            (age_ns - age_ns / 100 - moved_ns - now.reading_ns).max(0)
        }
    }

    pub(super) fn prepare(socket: &UdpSocket) {
        if let Err(error) = setsockopt(socket, ReceiveTimestampns, &true) {
            tracing::debug!(target: "clock", "the kernel does not report when datagrams arrive: {error}");
        }
    }

    /// Receives a datagram. Returns its length, its sender, and its arrival time by the machine's wall clock.
    pub(super) async fn receive(
        socket: &UdpSocket,
        buffer: &mut [u8],
    ) -> io::Result<(usize, SocketAddr, Option<i64>)> {
        socket
            .async_io(Interest::READABLE, || {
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
            .await
    }

    fn address(storage: &SockaddrStorage) -> Option<SocketAddr> {
        if let Some(v4) = storage.as_sockaddr_in() {
            return Some(SocketAddr::new(IpAddr::V4(v4.ip()), v4.port()));
        }
        let v6 = storage.as_sockaddr_in6()?;
        Some(SocketAddr::new(IpAddr::V6(v6.ip()), v6.port()))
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
            let mut arrivals = Arrivals::default();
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

        /// Regression: if the wall clock was set ahead while two datagrams were waiting, the age of the second one was
        /// too large.
        #[test]
        fn datagrams_that_waited_while_the_wall_clock_was_set_have_no_age() {
            let mut arrivals = Arrivals::default();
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
    pub(super) struct Arrivals;

    impl Arrivals {
        pub(super) fn age_ns(&mut self, _arrived_wall_ns: Option<i64>, _now: &wiber_time::Now) -> i64 {
            0
        }
    }

    pub(super) fn prepare(_socket: &UdpSocket) {}

    pub(super) async fn receive(
        socket: &UdpSocket,
        buffer: &mut [u8],
    ) -> io::Result<(usize, SocketAddr, Option<i64>)> {
        let (len, from) = socket.recv_from(buffer).await?;
        Ok((len, from, None))
    }
}
