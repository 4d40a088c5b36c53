//! A client's connection to the NATS port. After a timeout or an error, the connection must be dropped.

use std::{fmt::Write as _, time::Duration};

use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    time::timeout,
};

use crate::{
    clients::TIMEOUT,
    cluster::Cluster,
    network::ClientStream,
    world::oracle::{Delivered, StreamMessage},
};

pub(crate) struct Conn {
    pub node: String,
    stream: BufReader<ClientStream>,
    /// The common prefix of the subjects of this connection's inboxes.
    prefix: String,
    last_sid: u64,
}

/// A message from the node.
#[derive(Debug)]
pub(super) struct Received {
    pub sid: u64,
    subject: String,
    pub reply: String,
    headers: String,
    pub body: String,
}

impl Received {
    /// Returns the number of a status such as `404 No Messages`.
    pub(super) fn status(&self) -> Option<u16> {
        self.headers.strip_prefix("NATS/1.0 ")?.get(..3)?.parse().ok()
    }

    pub(super) fn numeric_header(&self, header: &str) -> Option<u64> {
        let mut lines = self.headers.lines();
        lines.find_map(|line| line.strip_prefix(header)?.strip_prefix(": ")?.parse().ok())
    }

    /// Parses the body as JSON. Returns `null` for a status message, which has no body.
    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }

    /// Parses the message as a delivery from a consumer. Returns `None` for any other message.
    pub(super) fn to_delivery(&self, stream: &'static str) -> Option<Delivered> {
        let mut numbers = self.reply.strip_prefix("$JS.ACK.")?.split('.').skip(2);
        let mut next = || numbers.next()?.parse().ok();
        Some(Delivered {
            attempt: next()?,
            sequence: next()?,
            number: next()?,
            message: StreamMessage {
                stream,
                subject: self.subject.clone(),
                body: self.body.clone(),
            },
        })
    }
}

impl Conn {
    /// Returns `None` if the node does not run, or refuses the client. `name` must be unique among all connections.
    pub(crate) async fn open(cluster: &Cluster, host: usize, name: &str) -> Option<Self> {
        let mut conn = Self {
            node: cluster.hosts[host].name.clone(),
            stream: BufReader::new(cluster.network.connect_nats(host)?),
            prefix: format!("_INBOX.{name}."),
            last_sid: 0,
        };
        let greeting = timeout(TIMEOUT, conn.read_line()).await.ok()??;
        greeting.starts_with("INFO ").then_some(())?;
        conn.write("CONNECT {\"verbose\":false,\"headers\":true,\"no_responders\":true}\r\n")
            .await?;
        Some(conn)
    }

    async fn write(&mut self, text: &str) -> Option<()> {
        self.stream.write_all(text.as_bytes()).await.ok()
    }

    async fn read_line(&mut self) -> Option<String> {
        let mut line = String::new();
        self.stream.read_line(&mut line).await.ok()?;
        line.strip_suffix("\r\n").map(str::to_owned)
    }

    /// Returns the subject of the inbox with this id.
    pub(super) fn inbox(&self, sid: u64) -> String {
        format!("{}{sid}", self.prefix)
    }

    pub(super) async fn subscribe(&mut self, sid: u64) -> Option<()> {
        self.write(&format!("SUB {} {sid}\r\n", self.inbox(sid))).await
    }

    pub(super) async fn unsubscribe(&mut self, sid: u64) -> Option<()> {
        self.write(&format!("UNSUB {sid}\r\n")).await
    }

    /// Sends a message with a new reply inbox, and returns the inbox's id. The ids start at 1. `header` can be empty.
    pub(super) async fn send(&mut self, subject: &str, header: &str, body: &str) -> Option<u64> {
        self.last_sid += 1;
        let (sid, inbox) = (self.last_sid, self.inbox(self.last_sid));
        let mut text = format!("SUB {inbox} {sid}\r\n");
        let written = if header.is_empty() {
            write!(text, "PUB {subject} {inbox} {}\r\n{body}\r\n", body.len())
        } else {
            let block = format!("NATS/1.0\r\n{header}\r\n\r\n");
            let (header_bytes, bytes) = (block.len(), block.len() + body.len());
            write!(
                text,
                "HPUB {subject} {inbox} {header_bytes} {bytes}\r\n{block}{body}\r\n"
            )
        };
        written.expect("a string takes any text");
        self.write(&text).await.map(|()| sid)
    }

    /// Sends a message and waits for its answer.
    pub(super) async fn request(&mut self, subject: &str, header: &str, body: &str) -> Option<Received> {
        let sid = self.send(subject, header, body).await?;
        let answer = self.next(TIMEOUT).await.filter(|answer| answer.sid == sid)?;
        self.unsubscribe(sid).await.map(|()| answer)
    }

    /// Sends a request to `$JS.API.<name>`, and returns the answer. Returns `None` if no answer arrives or the answer
    /// is an error.
    pub(super) async fn api(&mut self, name: &str, body: &Value) -> Option<Value> {
        let answer = self
            .request(&format!("$JS.API.{name}"), "", &body.to_string())
            .await?;
        Some(answer.json()).filter(|answer| answer.is_object() && answer["error"].is_null())
    }

    /// Returns the next message. `None` if the connection has ended or no message arrived within `patience`.
    pub(super) async fn next(&mut self, patience: Duration) -> Option<Received> {
        timeout(patience, self.read_message()).await.ok()?
    }

    async fn read_message(&mut self) -> Option<Received> {
        let mut line = self.read_line().await?;
        while line == "PING" {
            self.write("PONG\r\n").await?;
            line = self.read_line().await?;
        }
        let (subject, sid, reply, header_bytes, bytes) = match line.split(' ').collect::<Vec<_>>()[..] {
            ["MSG", subject, sid, bytes] => (subject, sid, "", "0", bytes),
            ["MSG", subject, sid, reply, bytes] => (subject, sid, reply, "0", bytes),
            ["HMSG", subject, sid, header_bytes, bytes] => (subject, sid, "", header_bytes, bytes),
            ["HMSG", subject, sid, reply, header_bytes, bytes] => (subject, sid, reply, header_bytes, bytes),
            _ => panic!("{} sent the NATS client the line {line:?}", self.node),
        };
        let number = |text: &str| text.parse::<usize>().expect("a node sends valid numbers");
        let mut payload = vec![0; number(bytes) + 2];
        self.stream.read_exact(&mut payload).await.ok()?;
        let (headers, body) = payload[..number(bytes)].split_at(number(header_bytes));
        Some(Received {
            sid: number(sid) as u64,
            subject: subject.to_owned(),
            reply: reply.to_owned(),
            headers: String::from_utf8_lossy(headers).into_owned(),
            body: String::from_utf8_lossy(body).into_owned(),
        })
    }
}
