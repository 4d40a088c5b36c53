//! A raw TCP connection to the line port of a node.

use std::{
    io::{self, BufRead as _, BufReader, Write as _},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream},
    time::Duration,
};

use super::TIMEOUT;

/// Connecting needs a timeout, because the old address of a moved machine neither accepts nor refuses connections.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Conn {
    stream: TcpStream,
    lines: BufReader<TcpStream>,
}

impl Conn {
    pub(crate) fn open(port: u16) -> io::Result<Self> {
        Self::connect((Ipv4Addr::LOCALHOST, port).into())
    }

    pub(crate) fn connect(to: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&to, CONNECT_TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Self {
            lines: BufReader::new(stream.try_clone()?),
            stream,
        })
    }

    #[track_caller]
    pub(crate) fn connect_to_port(port: u16) -> Self {
        Self::open(port).expect("a node that listens")
    }

    /// Splits the connection into a receiver and a sender, for two threads.
    pub(crate) fn split(self) -> (Self, Self) {
        let stream = self.stream.try_clone().expect("an open connection");
        let lines = BufReader::new(self.stream.try_clone().expect("an open connection"));
        (self, Self { stream, lines })
    }

    pub(crate) fn try_send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)
    }

    #[track_caller]
    pub(crate) fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.try_send(bytes.as_ref()).expect("a node that listens");
    }

    /// Reads one line, without its `\n`. Returns an error if the connection ends before a complete line.
    pub(crate) fn try_line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        self.lines.read_until(b'\n', &mut line)?;
        if line.pop() != Some(b'\n') {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(String::from_utf8(line).expect("an answer in UTF-8"))
    }

    #[track_caller]
    pub(crate) fn line(&mut self) -> String {
        self.try_line().expect("an answer")
    }

    /// Sends a command and returns the next line.
    #[track_caller]
    pub(crate) fn ask(&mut self, command: &str) -> String {
        self.send(format!("{command}\n"));
        self.line()
    }

    pub(crate) fn try_ask(&mut self, command: &str) -> io::Result<String> {
        self.try_send(format!("{command}\n").as_bytes())?;
        self.try_line()
    }

    #[track_caller]
    pub(crate) fn expect(&mut self, line: &str) {
        assert_eq!(self.line(), line);
    }

    /// Sends a command and checks that the next line is `answer`.
    #[track_caller]
    pub(crate) fn check_answer(&mut self, command: &str, answer: &str) {
        assert_eq!(self.ask(command), answer, "to `{command}`");
    }

    /// Checks that the node sends nothing for `duration`.
    #[track_caller]
    pub(crate) fn expect_silence(&mut self, duration: Duration) {
        self.stream.set_read_timeout(Some(duration)).expect("a timeout");
        let heard = self.lines.fill_buf().map(<[u8]>::to_vec);
        self.stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        match heard {
            Err(e) if matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {}
            Ok(heard) => panic!("expected silence, received {:?}", heard.lines().next()),
            Err(e) => panic!("expected silence, got the error {e}"),
        }
    }

    /// Checks that the node closes the connection without sending another line. A reset counts as closing.
    #[track_caller]
    pub(crate) fn expect_end(&mut self) {
        match self.try_line() {
            Err(e)
                if matches!(
                    e.kind(),
                    io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
                ) => {}
            other => panic!("expected the end of the connection, got {other:?}"),
        }
    }

    /// Closes the sending side of the connection. Lines can still be received.
    pub(crate) fn end_sending(&self) {
        self.stream.shutdown(Shutdown::Write).expect("an open connection");
    }

    /// Sends `HISTORY` and returns the lines of its records.
    #[track_caller]
    pub(crate) fn history(&mut self, topic: &str, count: u64) -> Vec<String> {
        self.send(format!("HISTORY {topic} {count}\n"));
        self.read_lines_until("OK history_end")
    }

    /// Returns whether a strong read of the topic succeeds, which needs a majority.
    #[track_caller]
    pub(crate) fn can_read_strongly(&mut self, topic: &str) -> bool {
        self.strong_read(topic).is_ok()
    }

    /// Reads the newest record of the topic. Returns the error line if the strong read fails.
    #[track_caller]
    pub(crate) fn strong_read(&mut self, topic: &str) -> Result<(), String> {
        self.send(format!("READ {topic} --last 1 --strong\n"));
        let end = self.skip_while(|line| line.starts_with("RECORD "));
        if end.starts_with("OK read_end ") {
            Ok(())
        } else {
            Err(end)
        }
    }

    /// Skips lines for which `skip` returns true, and returns the next line.
    #[track_caller]
    pub(crate) fn skip_while(&mut self, skip: impl Fn(&str) -> bool) -> String {
        loop {
            let line = self.line();
            if !skip(&line) {
                return line;
            }
        }
    }

    /// Reads lines up to the line `last`, and returns the lines before it.
    #[track_caller]
    pub(crate) fn read_lines_until(&mut self, last: &str) -> Vec<String> {
        std::iter::from_fn(|| Some(self.line()).filter(|line| line != last)).collect()
    }
}
