//! A connection to a NATS server, with as much of the protocol as an import needs.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use serde::Deserialize;
use tokio::{
    io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, WriteHalf},
    sync::{Mutex, mpsc},
    task::JoinSet,
    time::timeout,
};
use url::Url;

use super::login::Login;
use crate::outside::{self, Socket};

/// The server must answer within this time.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);
/// If a server sends no greeting within this time, assume that it expects a TLS handshake first.
const GREETING_TIMEOUT: Duration = Duration::from_millis(1_500);
const MAX_LINE_BYTES: u64 = 1 << 20;
/// `nats-server` disconnects a client if more than this many bytes wait to be sent to it.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// Maximum number of received messages in the queue. While the queue is full, the socket is not read. The queue needs
/// no byte limit, because each request limits how many bytes the server sends.
const MAX_QUEUED_MESSAGES: usize = 16_384;

/// A transient failure: a retry on a new connection may succeed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Transient(pub String);

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Info {
    pub version: String,
    pub max_payload: u64,
    tls_required: bool,
    tls_available: bool,
    nonce: String,
}

pub(super) struct ReceivedMessage {
    pub subject: String,
    pub reply: String,
    pub headers: Bytes,
    pub body: Bytes,
}

type Writer = Arc<Mutex<WriteHalf<Box<dyn Socket>>>>;

/// A connection to a NATS server, subscribed to all subjects below `inbox`.
pub(super) struct Connection {
    pub info: Info,
    inbox: String,
    replies: u64,
    writer: Writer,
    received: mpsc::Receiver<anyhow::Result<ReceivedMessage>>,
    _reader: JoinSet<()>,
}

impl ReceivedMessage {
    /// Returns the code of a status such as `404 No Messages`.
    pub(super) fn status(&self) -> Option<&str> {
        str::from_utf8(self.headers.strip_prefix(b"NATS/1.0 ")?.get(..3)?).ok()
    }
}

async fn read_line(input: impl AsyncBufRead + Unpin) -> anyhow::Result<String> {
    let mut line = Vec::new();
    input.take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await?;
    ensure!(line.ends_with(b"\n"), "the server has closed the connection");
    String::from_utf8(line)
        .context("the server has sent a subject that is no UTF-8, which Wiber cannot store")
}

async fn read_greeting(socket: &mut dyn Socket) -> anyhow::Result<Info> {
    // Buffering loses no data here, because the server sends nothing after its greeting until the client answers.
    let line = read_line(BufReader::new(socket)).await?;
    let info = line
        .strip_prefix("INFO ")
        .and_then(|json| serde_json::from_str(json).ok());
    info.context("this is no NATS server")
}

async fn write(writer: &Writer, bytes: &[u8]) -> anyhow::Result<()> {
    let written = async {
        let mut writer = writer.lock().await;
        writer.write_all(bytes).await?;
        writer.flush().await
    };
    let written = timeout(TIMEOUT, written).await.map_err(Into::into).flatten();
    written.map_err(|error| Transient(format!("cannot send to the source: {error}")).into())
}

impl Connection {
    /// Connects to the first server that accepts the login.
    pub(super) async fn open(login: &Login) -> anyhow::Result<Self> {
        let mut reasons = Vec::new();
        for server in &login.servers {
            let opened = timeout(TIMEOUT, Self::open_at(server, login)).await;
            match opened.unwrap_or_else(|_| Err(anyhow!("no answer"))) {
                Ok(connection) => return Ok(connection),
                Err(error) => reasons.push(format!("{}: {error:#}", server.host_str().unwrap_or_default())),
            }
        }
        bail!("cannot use the NATS server {}", reasons.join("; "))
    }

    async fn open_at(server: &Url, login: &Login) -> anyhow::Result<Self> {
        let host = server.host_str().unwrap_or_default();
        let mut plain = outside::connect(host, server.port().unwrap_or(4222)).await?;
        let (mut socket, info): (Box<dyn Socket>, _) =
            match timeout(GREETING_TIMEOUT, read_greeting(&mut plain)).await {
                Ok(Ok(info)) if !info.tls_required && !login.demands_tls(server) => (Box::new(plain), info),
                Ok(info) => {
                    let info = info?;
                    ensure!(
                        info.tls_required || info.tls_available,
                        "the server offers no TLS"
                    );
                    (outside::tls_handshake(plain, host, &login.tls()?).await?, info)
                }
                Err(_) => {
                    // Open a new connection for the TLS handshake, because the server's handshake timeout may have
                    // passed while this client waited for a greeting.
                    let plain = outside::connect(host, server.port().unwrap_or(4222)).await?;
                    let mut socket = outside::tls_handshake(plain, host, &login.tls()?)
                        .await
                        .context("no greeting")?;
                    let info = read_greeting(&mut *socket).await?;
                    (socket, info)
                }
            };
        let inbox = format!("{}.{:016x}", login.inbox, rand::random::<u64>());
        let options = login.connect_options(server, &info.nonce);
        socket
            .write_all(format!("CONNECT {options}\r\nSUB {inbox}.* 1\r\nPING\r\n").as_bytes())
            .await?;
        socket.flush().await?;
        let (input, writer) = tokio::io::split(socket);
        let (mut input, writer) = (
            BufReader::with_capacity(256 << 10, input),
            Arc::new(Mutex::new(writer)),
        );
        loop {
            match read_line(&mut input).await?.trim() {
                "PONG" => break,
                line if let Some(reason) = line.strip_prefix("-ERR ") => {
                    bail!("{reason}; see --help for logins")
                }
                _ => {}
            }
        }
        let ((sender, received), mut reader, answering) =
            (mpsc::channel(MAX_QUEUED_MESSAGES), JoinSet::new(), writer.clone());
        reader.spawn(async move {
            loop {
                let next = receive(&mut input, &answering).await;
                let has_failed = next.is_err();
                if sender.send(next).await.is_err() || has_failed {
                    return;
                }
            }
        });
        Ok(Self {
            info,
            inbox,
            replies: 0,
            writer,
            received,
            _reader: reader,
        })
    }

    /// Sends requests. Returns their reply subjects.
    pub(super) async fn send(&mut self, subject: &str, bodies: &[String]) -> anyhow::Result<Vec<String>> {
        let (mut out, mut replies) = (Vec::new(), Vec::new());
        for body in bodies {
            self.replies += 1;
            let reply = replies.push_mut(format!("{}.{}", self.inbox, self.replies));
            out.extend(format!("PUB {subject} {reply} {}\r\n{body}\r\n", body.len()).into_bytes());
        }
        write(&self.writer, &out).await.map(|()| replies)
    }

    pub(super) async fn acknowledge(&self, subject: &str) -> anyhow::Result<()> {
        write(&self.writer, format!("PUB {subject} 0\r\n\r\n").as_bytes()).await
    }

    /// Subscribes to one more subject, and returns it.
    pub(super) async fn subscribe(&mut self) -> anyhow::Result<String> {
        self.replies += 1;
        let subject = format!("{}.more.{}", self.inbox, self.replies);
        write(&self.writer, format!("SUB {subject} 2\r\n").as_bytes())
            .await
            .map(|()| subject)
    }

    pub(super) async fn unsubscribe(&self) -> anyhow::Result<()> {
        write(&self.writer, b"UNSUB 2\r\n").await
    }

    /// Returns the next message, or `None` after `wait`.
    pub(super) async fn next_message(&mut self, wait: Duration) -> anyhow::Result<Option<ReceivedMessage>> {
        let Ok(received) = timeout(wait, self.received.recv()).await else {
            return Ok(None);
        };
        let lost = || Err(Transient("the connection to the source is lost".to_owned()).into());
        received.unwrap_or_else(lost).map(Some)
    }
}

/// Reads from `input` until a message arrives, and returns that message.
async fn receive(
    input: &mut (impl AsyncBufRead + Unpin),
    writer: &Writer,
) -> anyhow::Result<ReceivedMessage> {
    let lost = |error: &dyn std::fmt::Display| {
        anyhow!(Transient(format!(
            "the connection to the source is lost: {error}"
        )))
    };
    loop {
        let line = match read_line(&mut *input).await {
            Err(error) if !error.is::<std::string::FromUtf8Error>() => return Err(lost(&error)),
            line => line?,
        };
        let words: Vec<_> = line.split_ascii_whitespace().collect();
        let (subject, reply, header_bytes, bytes) = match words[..] {
            ["MSG", subject, _, bytes] => (subject, "", "0", bytes),
            ["MSG", subject, _, reply, bytes] => (subject, reply, "0", bytes),
            ["HMSG", subject, _, header_bytes, bytes] => (subject, "", header_bytes, bytes),
            ["HMSG", subject, _, reply, header_bytes, bytes] => (subject, reply, header_bytes, bytes),
            ["PING"] => {
                write(writer, b"PONG\r\n").await?;
                continue;
            }
            // Return a permission error as a message with an empty subject, instead of failing. The server keeps the
            // connection open, and some of the requests that `Source` makes are optional.
            ["-ERR", ..] if line.contains("Permissions Violation") => {
                return Ok(ReceivedMessage {
                    subject: String::new(),
                    reply: String::new(),
                    headers: Bytes::new(),
                    body: line["-ERR".len()..].trim().to_owned().into(),
                });
            }
            ["-ERR", ..] => return Err(lost(&line.trim())),
            _ => continue,
        };
        let (header_bytes, bytes): (usize, usize) = (header_bytes.parse()?, bytes.parse()?);
        ensure!(
            header_bytes <= bytes && bytes <= MAX_MESSAGE_BYTES,
            "the source sends a message of {bytes} bytes"
        );
        let mut content = vec![0; bytes + 2];
        input
            .read_exact(&mut content)
            .await
            .map_err(|error| lost(&error))?;
        let content = Bytes::from(content);
        return Ok(ReceivedMessage {
            subject: subject.to_owned(),
            reply: reply.to_owned(),
            headers: content.slice(..header_bytes),
            body: content.slice(header_bytes..bytes),
        });
    }
}
