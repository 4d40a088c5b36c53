//! Makes the kernel send window probes often while a peer's receive window is closed. [`crate::vanished`] counts the
//! unanswered probes, so frequent probes let it detect a vanished machine in time.
//!
//! Linux doubles the pause between two probes, up to the limit `TCP_RTO_MAX_MS`. The default is two minutes, and this
//! module lowers it. The option exists since Linux 6.15.
//!
//! The default must be restored before the socket is closed. After the close, Linux drops the unsent output as soon as
//! the pause reaches the limit, even if the client answers the probes (`tcp_probe_timer` in `net/ipv4/tcp_timer.c`).

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use wiber_tls::Stream;

const SHORT_PAUSE_MS: usize = 15_000;
const DEFAULT_PAUSE_MS: usize = 120_000;

#[cfg(target_os = "linux")]
pub(crate) mod option {
    use nix::{getsockopt_impl, libc, setsockopt_impl, sockopt_impl};

    /// From `include/uapi/linux/tcp.h`.
    const TCP_RTO_MAX_MS: libc::c_int = 44;

    sockopt_impl!(LongestPause, Both, libc::IPPROTO_TCP, TCP_RTO_MAX_MS, usize);
}

#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
fn set_longest_pause(stream: &TcpStream, ms: usize) {
    // An error means that the kernel lacks the option. A vanished machine is then detected later.
    #[cfg(target_os = "linux")]
    let _ = nix::sys::socket::setsockopt(stream, option::LongestPause, &ms);
}

pub(crate) fn shorten_probe_pause(stream: &TcpStream) {
    set_longest_pause(stream, SHORT_PAUSE_MS);
}

/// Restores the default pause between window probes, so that a client that has paused reading gets the usual time to
/// read the rest of its output. Call this before closing the socket.
pub fn restore_probe_pause(stream: &TcpStream) {
    set_longest_pause(stream, DEFAULT_PAUSE_MS);
}

/// A connection, or its sending half, that calls [`restore_probe_pause`] when it is dropped.
pub struct ProbeRestoreGuard<S>(S, fn(&S) -> &TcpStream);

impl ProbeRestoreGuard<Stream> {
    pub fn new(stream: Stream) -> Self {
        Self(stream, |stream| match stream {
            Stream::Plain(tcp) => tcp,
            Stream::Tls(tls) => tls.get_ref().0,
        })
    }
}

/// Like [`Stream::into_split`], but wraps the socket in a [`ProbeRestoreGuard`], so that the default probe pause is
/// restored before the socket closes.
pub fn split(stream: Stream) -> wiber_tls::Halves {
    if let Stream::Plain(tcp) = stream {
        let (read, write) = tcp.into_split();
        return (Box::new(read), Box::new(ProbeRestoreGuard(write, AsRef::as_ref)));
    }
    let (read, write) = tokio::io::split(ProbeRestoreGuard::new(stream));
    (Box::new(read), Box::new(write))
}

impl<S> Drop for ProbeRestoreGuard<S> {
    fn drop(&mut self) {
        restore_probe_pause(self.1(&self.0));
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ProbeRestoreGuard<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ProbeRestoreGuard<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
