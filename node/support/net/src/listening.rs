//! The sockets of one port. If the port listens on a host name, it has one socket for each local address that the name
//! resolves to. If the name later resolves to more addresses, sockets are opened for those too.

use std::{future::poll_fn, io, net::SocketAddr, task::Poll, time::Duration};

use socket2::{Domain, Socket, Type};
use tokio::{
    net::{TcpListener, TcpStream},
    time::{Instant, timeout_at},
};

/// Maximum number of new connections that wait in the kernel until the node accepts them.
const BACKLOG: i32 = 1_024;
/// Maximum number of sockets. To stay within it, close a socket for an address that the host name no longer has. If
/// there is none, close the new socket.
const MAX_SOCKETS: usize = 8;
/// How often [`Sockets::open_new_addresses`] should be called.
pub const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The sockets of one port, each with its address. The newest is the last.
pub struct Sockets<S>(pub Vec<(SocketAddr, S)>);

impl<S> Sockets<S> {
    /// Opens a socket for each new address of `host`.
    pub fn open_new_addresses(&mut self, host: &str, port: u16, open: impl Fn(SocketAddr) -> io::Result<S>) {
        let mut wanted = wiber_names::known(host);
        for address in &mut wanted {
            address.set_port(port);
        }
        for address in &wanted {
            if self.0.iter().any(|(bound, _)| bound == address) {
                continue;
            }
            match open(*address) {
                Ok(socket) => self.0.push((*address, socket)),
                // Only log the failure, because the address may belong to another machine.
                Err(error) => tracing::trace!(target: "net", "cannot listen on {address}: {error}"),
            }
            if self.0.len() > MAX_SOCKETS {
                let lost = self.0.iter().position(|(bound, _)| !wanted.contains(bound));
                self.0.remove(lost.unwrap_or(MAX_SOCKETS));
            }
        }
    }
}

/// Returns whether `host` is a DNS name rather than an IP address. Only the addresses of a name can change.
pub fn is_host_name(host: &str) -> bool {
    wiber_names::bare(host).parse::<std::net::IpAddr>().is_err()
}

/// A TCP port.
pub struct Listener {
    sockets: Sockets<TcpListener>,
    /// The host name to resolve periodically for new addresses, and the time of the next check. `None` for an IP
    /// address.
    name: Option<(String, Instant)>,
}

impl From<TcpListener> for Listener {
    fn from(socket: TcpListener) -> Self {
        let address = socket.local_addr().unwrap_or(([0; 4], 0).into());
        Self {
            sockets: Sockets(vec![(address, socket)]),
            name: None,
        }
    }
}

impl Listener {
    /// Creates the listener for `host`. `first` is a socket that already listens on one of the host's addresses.
    pub fn from_socket(first: std::net::TcpListener, host: &str) -> io::Result<Self> {
        Ok(Self {
            name: is_host_name(host).then(|| (host.to_owned(), Instant::now())),
            ..TcpListener::from_std(first)?.into()
        })
    }

    pub(crate) fn port(&self) -> u16 {
        self.sockets.0[0].0.port()
    }

    pub(crate) async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        let port = self.port();
        let Some((host, due)) = &mut self.name else {
            return self.sockets.0[0].1.accept().await;
        };
        loop {
            if *due <= Instant::now() {
                *due = Instant::now() + ADDRESS_CHECK_INTERVAL;
                self.sockets
                    .open_new_addresses(host, port, |address| TcpListener::from_std(listen_on(address)?));
            }
            let any = poll_fn(|context| {
                self.sockets
                    .0
                    .iter()
                    .map(|(_, socket)| socket.poll_accept(context))
                    .find(Poll::is_ready)
                    .unwrap_or(Poll::Pending)
            });
            if let Ok(accepted) = timeout_at(*due, any).await {
                return accepted;
            }
        }
    }
}

fn socket_for(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    if address.is_ipv6() {
        // Make `::` accept IPv4 connections too, whatever the system's default is.
        socket.set_only_v6(false)?;
    }
    socket.set_nonblocking(true)?;
    Ok(socket)
}

pub fn bind_udp(address: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let socket = socket_for(address, Type::DGRAM)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

pub(crate) fn listen_on(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let socket = socket_for(address, Type::STREAM)?;
    // Lets a restarted node open its ports at once. Otherwise the old connections of a killed node, which stay in the
    // state TIME_WAIT for a while, would block the ports.
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}
