//! A non-blocking connection to a node, with or without TLS, for a thread without an async runtime.

use std::{
    io::{self, ErrorKind, Read, Write},
    net::TcpStream,
    time::Duration,
};

use tokio_rustls::{TlsStream, rustls::Connection};
use wiber_net::{login, tls::Stream};
use wiber_protocol::config::NodeSpec;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Socket {
    pub(super) tcp: TcpStream,
    tls: Option<Connection>,
}

impl Socket {
    /// Connects and logs in. Blocks the thread.
    pub(super) fn open(node: &NodeSpec) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            let connector = login::connector();
            let opening = connector.open_and_log_in(&node.host, node.port);
            let (tcp, tls) = match tokio::time::timeout(CONNECT_TIMEOUT, opening).await?? {
                Stream::Plain(tcp) => (tcp, None),
                Stream::Tls(tls) => {
                    let TlsStream::Client(tls) = *tls else {
                        unreachable!("a connector is the client of its connections");
                    };
                    let (tcp, session) = tls.into_inner();
                    (tcp, Some(session.into()))
                }
            };
            Ok(Self {
                tcp: tcp.into_std()?,
                tls,
            })
        })
    }

    /// Wraps an open TCP connection that uses no TLS, and makes it non-blocking.
    pub(super) fn plain(tcp: TcpStream) -> io::Result<Self> {
        tcp.set_nonblocking(true)?;
        Ok(Self { tcp, tls: None })
    }

    /// Returns whether encrypted bytes wait for a flush.
    pub(super) fn has_unsent(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.wants_write())
    }
}

impl Read for Socket {
    /// Reads received bytes into `buffer`, which must have space for two TLS records of 16 KiB. With a smaller buffer,
    /// decrypted bytes could stay behind in the TLS layer, where `poll` does not see them.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else {
            return self.tcp.read(buffer);
        };
        if tls.wants_read() {
            tls.read_tls(&mut self.tcp)?;
            tls.process_new_packets().map_err(io::Error::other)?;
        }
        match tls.reader().read(buffer) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(0),
            read => read,
        }
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.flush()?;
        match &mut self.tls {
            Some(tls) => tls.writer().write(bytes),
            None => self.tcp.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        while let Some(tls) = self.tls.as_mut().filter(|tls| tls.wants_write()) {
            tls.write_tls(&mut self.tcp)?;
        }
        Ok(())
    }
}
