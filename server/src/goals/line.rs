//! A connection to the line port of one node. The client library would hide what the scenes show: it chooses the node,
//! repeats requests, and sorts records by itself.

use anyhow::Context as _;
use futures_util::StreamExt as _;
use tokio::{io::AsyncWriteExt as _, time::Instant};
use tokio_util::codec::{FramedRead, LinesCodec};
use wiber_client::{Incoming, NodeSpec, Outgoing, Outside};

/// Maximum length of a line. A longer line fails the scene. The scene's own messages have only a few bytes.
const MAX_LINE_BYTES: usize = 16 << 10;

pub(super) struct LineConnection {
    node: String,
    incoming: FramedRead<Incoming, LinesCodec>,
    outgoing: Outgoing,
}

/// A command and its answer.
pub(super) struct Exchange {
    pub command: String,
    /// The number of records before the last line.
    pub records: u64,
    /// The last line of the answer.
    pub answer: String,
    pub took_ms: f64,
}

/// The answer to `PUBLISH`.
pub(super) struct Receipt<'a> {
    /// `published` or `duplicate`.
    pub outcome: &'a str,
    pub offset: &'a str,
}

impl Exchange {
    pub(super) fn is_ok(&self) -> bool {
        self.answer.starts_with("OK ")
    }

    /// Parses the answer to `PUBLISH`.
    pub(super) fn receipt(&self) -> anyhow::Result<Receipt<'_>> {
        match self.answer.split(' ').collect::<Vec<_>>()[..] {
            ["OK", outcome, _, offset, ..] => Ok(Receipt { outcome, offset }),
            _ => anyhow::bail!("the answer to `{}` was `{}`", self.command, self.answer),
        }
    }

    pub(super) fn require_ok(self) -> anyhow::Result<Self> {
        anyhow::ensure!(
            self.is_ok(),
            "the answer to `{}` was `{}`",
            self.command,
            self.answer
        );
        Ok(self)
    }
}

pub(super) fn ms_since(start: Instant) -> f64 {
    start.elapsed().as_secs_f64() * 1e3
}

impl LineConnection {
    pub(super) async fn open(node: &NodeSpec) -> anyhow::Result<Self> {
        let opened = Outside::connect(&wiber_net::login::connector(), node).await;
        let (incoming, outgoing) = opened.with_context(|| format!("cannot connect to {}", node.id))?;
        Ok(Self {
            node: node.id.clone(),
            incoming: FramedRead::new(incoming, LinesCodec::new_with_max_length(MAX_LINE_BYTES)),
            outgoing,
        })
    }

    pub(super) async fn ask(&mut self, command: &str) -> anyhow::Result<Exchange> {
        let began = Instant::now();
        let sent = self.outgoing.write_all(format!("{command}\n").as_bytes()).await;
        sent.and(self.outgoing.flush().await)
            .with_context(|| format!("cannot send to {}", self.node))?;
        let (mut records, mut answer) = (0, self.next().await?);
        while answer.starts_with("RECORD ") {
            (records, answer) = (records + 1, self.next().await?);
        }
        Ok(Exchange {
            command: command.to_owned(),
            records,
            answer,
            took_ms: ms_since(began),
        })
    }

    pub(super) async fn next(&mut self) -> anyhow::Result<String> {
        let line = self.incoming.next().await;
        let line = line.with_context(|| format!("{} closed the connection", self.node))?;
        line.with_context(|| format!("cannot read from {}", self.node))
    }
}
