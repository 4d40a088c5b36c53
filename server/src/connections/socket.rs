//! A client's TCP socket. It reports blocked and resumed writes to its [`Connection`], which shows whether the client
//! is reading.

use std::{
    io::{self, IoSlice},
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll},
    time::Duration,
};

use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    sync::OwnedSemaphorePermit,
};

use super::{Connection, Connections};

/// The kernel accepts no further output while this many bytes are unsent. Without this limit, the kernel would buffer
/// megabytes for each client that does not read. It would also report progress only after sending a third of that
/// buffer (see `tcp_notsent_lowat` in the kernel's `ip-sysctl.rst`).
#[cfg(target_os = "linux")]
const UNSENT_BYTES: u32 = 32 << 10;

/// The connection counts as open until its socket is dropped.
pub(crate) struct CountedSocket {
    pub(crate) stream: TcpStream,
    pub(crate) connection: Arc<Connection>,
    id: u64,
    is_blocked: bool,
    _slot: OwnedSemaphorePermit,
}

impl CountedSocket {
    pub(crate) fn new(
        stream: TcpStream,
        peer: SocketAddr,
        all: &Arc<Connections>,
        slot: OwnedSemaphorePermit,
    ) -> Self {
        // Ignore an error, because the option is not essential. Without it, the kernel reports progress in larger
        // steps, so a slow client has to read somewhat faster to stay connected.
        #[cfg(target_os = "linux")]
        let _ = SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES);
        let (connection, id) = (
            Connection::new(all, Some(peer)),
            all.last_id.fetch_add(1, Relaxed),
        );
        all.open.lock().insert(id, connection.clone());
        Self {
            stream,
            connection,
            id,
            is_blocked: false,
            _slot: slot,
        }
    }

    fn set_blocked(&mut self, is_blocked: bool) {
        if std::mem::replace(&mut self.is_blocked, is_blocked) == is_blocked {
            return;
        }
        self.connection.set_blocked(is_blocked);
        if is_blocked {
            self.connection.all.blocked.fetch_add(1, Relaxed);
        } else {
            self.connection.all.blocked.fetch_sub(1, Relaxed);
        }
    }
}

impl Drop for CountedSocket {
    fn drop(&mut self) {
        if self.is_blocked {
            // A linger time of zero closes the socket with a TCP reset, which frees the kernel's buffer at once. Ignore
            // an error, because the socket is closed anyway.
            let _ = SockRef::from(&self.stream).set_linger(Some(Duration::ZERO));
        }
        wiber_net::probes::restore_probe_pause(&self.stream);
        self.set_blocked(false);
        self.connection.all.open.lock().remove(&self.id);
        self.connection.close();
    }
}

impl AsyncRead for CountedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl AsyncWrite for CountedSocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let stream = Pin::new(&mut self.stream);
        let written = match parts {
            // Write a single buffer with `send`. It is cheaper than `writev`, which goes through the kernel's file
            // layer.
            [part] => stream.poll_write(context, part),
            _ => stream.poll_write_vectored(context, parts),
        };
        self.set_blocked(written.is_pending());
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
