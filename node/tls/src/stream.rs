//! A TCP connection with or without TLS.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::TlsStream;

/// The receiving and the sending half of a connection.
pub type Halves = (
    Box<dyn AsyncRead + Send + Sync + Unpin>,
    Box<dyn AsyncWrite + Send + Sync + Unpin>,
);

/// A TCP connection with or without TLS. Written bytes are only certain to be sent after a flush.
#[derive(Debug)]
pub enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// The certificates that the other side of a connection has shown.
#[derive(Debug)]
pub struct Chain(pub(crate) Vec<rustls::pki_types::CertificateDer<'static>>);

impl Stream {
    pub fn certificates(&self) -> Option<Chain> {
        let Self::Tls(tls) = self else { return None };
        Some(Chain(tls.get_ref().1.peer_certificates()?.to_vec()))
    }

    pub fn is_tls(&self) -> bool {
        matches!(self, Self::Tls(_))
    }

    /// Returns whether the other side has shown a certificate that the cluster's CA signed.
    pub fn is_with_node(&self) -> bool {
        matches!(self, Self::Tls(tls) if tls.get_ref().1.peer_certificates().is_some())
    }

    /// Returns the receiving and the sending half. Without TLS, these are the socket's own halves, which need no lock.
    pub fn into_split(self) -> Halves {
        if let Self::Plain(tcp) = self {
            let (read, write) = tcp.into_split();
            return (Box::new(read), Box::new(write));
        }
        let (read, write) = tokio::io::split(self);
        (Box::new(read), Box::new(write))
    }

    fn writer(&mut self) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        match self {
            Self::Plain(tcp) => Pin::new(tcp),
            Self::Tls(tls) => Pin::new(tls),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(tcp) => Pin::new(tcp).poll_read(cx, buf),
            Self::Tls(tls) => Pin::new(tls).poll_read(cx, buf).map(|read| match read {
                // Treat a close without a TLS shutdown as a normal end, because many programs skip the shutdown.
                // Truncated data is still detected, because lines, frames and HTTP bodies mark their own ends.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
                read => read,
            }),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().writer().poll_write(cx, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_shutdown(cx)
    }
}
