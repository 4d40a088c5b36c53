//! A blocking connection to a node's line port.

use std::{
    io::{self, BufRead as _, BufReader, ErrorKind, Write as _},
    net::TcpStream,
    time::Duration,
};

use anyhow::{Context as _, bail};
use wiber_protocol::config::NodeSpec;

/// Timeout for an answer. No answer takes this long, not even a page of a topic with ten million records.
const IO_TIMEOUT: Duration = Duration::from_mins(1);

pub(super) struct Conn {
    lines: BufReader<TcpStream>,
}

impl Conn {
    pub(super) fn open(node: &NodeSpec) -> anyhow::Result<Self> {
        let connect = || {
            let stream = TcpStream::connect((node.host.as_str(), node.port))?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(IO_TIMEOUT))?;
            stream.set_write_timeout(Some(IO_TIMEOUT))?;
            Ok::<_, io::Error>(stream)
        };
        let stream = connect().with_context(|| format!("cannot connect to {}", node.id))?;
        Ok(Self {
            lines: BufReader::with_capacity(256 << 10, stream),
        })
    }

    pub(super) fn send(&mut self, command: &str) -> anyhow::Result<()> {
        self.lines
            .get_mut()
            .write_all(command.as_bytes())
            .context("cannot send")
    }

    /// Reads a line into `line`, without its `\n`.
    pub(super) fn line(&mut self, line: &mut Vec<u8>) -> anyhow::Result<()> {
        line.clear();
        self.lines
            .read_until(b'\n', line)
            .map_err(|error| match error.kind() {
                ErrorKind::WouldBlock => io::Error::from(ErrorKind::TimedOut),
                _ => error,
            })?;
        if line.pop() != Some(b'\n') {
            bail!("the node closed the connection");
        }
        Ok(())
    }

    /// Sends a command, and passes each line of the answer to `each`, except the final `OK` line. Returns that line.
    pub(super) fn ask(
        &mut self,
        command: &str,
        mut each: impl FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<String> {
        self.send(command)?;
        let mut line = Vec::new();
        loop {
            self.line(&mut line)?;
            if line.starts_with(b"OK ") {
                return Ok(String::from_utf8_lossy(&line).into_owned());
            }
            if line.starts_with(b"ERR ") {
                bail!(
                    "`{}` in answer to `{}`",
                    String::from_utf8_lossy(&line),
                    command.lines().next().unwrap_or_default()
                );
            }
            each(&line)?;
        }
    }

    /// Returns whether received bytes wait to be read.
    pub(super) fn has_input(&self) -> bool {
        !self.lines.buffer().is_empty()
    }

    pub(super) fn into_stream(self) -> TcpStream {
        self.lines.into_inner()
    }
}
