//! The client's connection to one node, for a single subscription or a single group member.

mod intake;

use std::{pin::Pin, time::Duration};

use bytes::{BufMut as _, Bytes};
use tokio::{
    io::AsyncReadExt as _,
    sync::watch,
    time::{Instant, sleep_until},
};
use wiber_protocol::{
    command::Command,
    denial,
    line::{Line, LineSplitter, MAX_ANSWER_LINE_BYTES, OriginLine},
    revocation::ConnectionName,
};

pub(crate) use self::intake::InputMeter;
use crate::{
    Inner,
    connection_error::ConnectionError,
    dialer::{ClusterId, ConnectionPurpose, OpenError, OpenedConnection},
    nodes::Node,
    outside::Incoming,
    sender::Sender,
};

const READ_CHUNK_BYTES: usize = 64 << 10;
/// On a shared connection, a reader's keepalive interval is multiplied by this factor. The reader needs to send a
/// `PING` only rarely, because the shared connection itself detects a dead node.
pub(crate) const SHARED_KEEPALIVE_FACTOR: u32 = 15;

/// A connection that receives lines, sends commands, and detects a dead node.
pub(crate) struct Wire {
    /// The id of the node's cluster, if the node has reported one.
    pub(crate) cluster: Option<ClusterId>,
    /// See [`OpenedConnection::name`].
    pub(crate) name: Option<ConnectionName>,
    /// Completes when the client changes to another cluster. The connection must not be used after that.
    left: Pin<Box<dyn Future<Output = ()> + Send + Sync>>,
    incoming: Incoming,
    sender: Sender,
    splitter: LineSplitter,
    /// See [`crate::Outside::connect_reader`].
    pub(crate) is_shared: bool,
    /// Limits the memory for received data. `None` if the client has no memory meter.
    pub(crate) intake: Option<InputMeter>,
    /// The worker identity that was last sent for pulls on this connection. The node keeps that identity until it gets
    /// another one.
    pub(crate) puller: Option<std::sync::Arc<wiber_protocol::job::WorkerInfo>>,
    keepalive: Duration,
    /// When the client started waiting for data, or for the answer to its `PING`. Reset to `None` when data arrives.
    silent_since: Option<Instant>,
    /// Whether a `PING` was sent and not yet answered.
    asked: bool,
    /// Whether the client still uses the node.
    is_used: watch::Receiver<bool>,
}

impl Wire {
    pub(crate) async fn connect(
        client: &Inner,
        node: &Node,
        used: ConnectionPurpose,
    ) -> Result<Self, ConnectionError> {
        let mut is_shared = false;
        let connecting = Box::pin(async {
            let (incoming, outgoing);
            (incoming, outgoing, is_shared) = client.outside.connect_reader(&node.spec).await?;
            Ok((incoming, outgoing))
        });
        // Box the handshake's future. Otherwise it would enlarge the future of every waiting reader.
        let opened = Box::pin(client.dialer.open_with(connecting, &node.spec, used)).await;
        let OpenedConnection {
            incoming,
            outgoing,
            cluster,
            name,
        } = opened.map_err(|failure| match failure {
            OpenError::Unavailable(line) => ConnectionError::from_answer(&line),
            OpenError::Failed(error) => error,
        })?;
        Ok(Self {
            left: Box::pin(client.dialer.await_cluster_change(cluster.clone())),
            cluster,
            name,
            incoming,
            sender: Sender::new(outgoing),
            splitter: LineSplitter::new(MAX_ANSWER_LINE_BYTES),
            is_shared,
            intake: None,
            puller: None,
            keepalive: client.options.keepalive * if is_shared { SHARED_KEEPALIVE_FACTOR } else { 1 },
            silent_since: None,
            asked: false,
            is_used: node.is_used.subscribe(),
        })
    }

    /// Asks when `topic` was created (`ORIGIN`). Call it before sending any other command.
    ///
    /// Returns `None` if the node is too old for this request, or if the user may not access the topic. Without access,
    /// the next command will be refused too.
    pub(crate) async fn origin(&mut self, topic: &str) -> Result<Option<OriginLine>, ConnectionError> {
        if self.cluster.is_none() {
            return Ok(None);
        }
        self.queue(&Command::Origin { topic })?;
        let line = self.next().await?;
        let line = String::from_utf8_lossy(&line);
        match OriginLine::parse(&line) {
            None if line != "ERR unknown" && !denial::is_of_command(&line) => {
                Err(ConnectionError::from_answer(&line))
            }
            origin => Ok(origin),
        }
    }

    /// Queues a command. [`Self::next`] and [`Self::send`] send the queued commands.
    pub(crate) fn queue(&mut self, command: &Command<'_>) -> Result<(), ConnectionError> {
        self.queue_with(|line| command.write(line))
    }

    /// Like [`Self::queue`], but `write` writes the line into the buffer.
    pub(crate) fn queue_with(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), crate::LineError>,
    ) -> Result<(), ConnectionError> {
        let mut line = Vec::new();
        write(&mut line)?;
        self.sender.queue(&line);
        Ok(())
    }

    /// Like [`Self::queue`], for a line that already has its line ending.
    pub(crate) fn queue_line(&mut self, line: &[u8]) {
        self.sender.queue(line);
    }

    /// Sends the queued commands, and then waits forever. Returns only if sending fails, with the reason. Cancel safe.
    pub(crate) async fn send(&mut self) -> ConnectionError {
        while !self.sender.is_flushed() {
            if let Err(reason) = self.sender.send_some().await {
                return reason;
            }
        }
        std::future::pending().await
    }

    /// Sends the queued commands.
    pub(crate) async fn flush(&mut self) -> Result<(), ConnectionError> {
        while !self.sender.is_flushed() {
            let sent = tokio::time::timeout(self.keepalive * 2, self.sender.send_some()).await;
            sent.map_err(|_| ConnectionError::Timeout)??;
        }
        Ok(())
    }

    /// Returns whether a line or an answer has partly arrived. The rest might be unread because the client's memory
    /// limit has no room for it yet.
    pub(crate) fn is_receiving(&mut self) -> bool {
        let intake = self.intake.as_ref();
        intake.is_some_and(|intake| intake.unfinished_bytes(self.splitter.buffer()) > 0)
    }

    /// Waits until the client's memory limit allows reading another line. Cancel safe.
    async fn await_meter(&mut self) -> Result<(), ConnectionError> {
        let meter = (self.intake.as_ref()).and_then(|intake| intake.pacing_meter(self.splitter.buffer()));
        let Some(pause) = meter.as_ref().and_then(|meter| meter.pause()) else {
            return Ok(());
        };
        tokio::select! {
            biased;
            () = pause => Ok(()),
            reason = self.send() => Err(reason),
        }
    }

    /// Waits for the next line. Cancel safe.
    ///
    /// After `keepalive` without data, sends a `PING`. After a second `keepalive` without data, returns an error.
    pub(crate) async fn next(&mut self) -> Result<Bytes, ConnectionError> {
        let keepalive = self.keepalive;
        loop {
            self.await_meter().await?;
            let line = self.splitter.next_line();
            if let (Some(Line::Text(line)), Some(intake)) = (&line, &mut self.intake) {
                intake.on_line_taken(line.len(), self.splitter.buffer());
            }
            match line {
                Some(Line::Text(line)) if self.asked && &line[..] == b"PONG" => {
                    self.asked = false;
                    continue;
                }
                Some(Line::Text(line)) => return Ok(line),
                Some(Line::TooLong | Line::Body(_)) => {
                    return Err(ConnectionError::LineTooLong(MAX_ANSWER_LINE_BYTES));
                }
                None => {}
            }
            let received = self.splitter.buffer();
            let max_bytes = match &mut self.intake {
                Some(intake) => intake.next_read_bytes(received).await,
                None => usize::MAX,
            };
            received.reserve(max_bytes.min(READ_CHUNK_BYTES));
            let mut received = received.limit(max_bytes);
            let silent_since = *self.silent_since.get_or_insert_with(Instant::now);
            tokio::select! {
                // Read data that has already arrived before checking the timeout: it shows that the connection is
                // alive.
                biased;
                () = &mut self.left => return Err(ConnectionError::ClusterReplaced),
                read = self.incoming.read_buf(&mut received) => match read {
                    Ok(0) => return Err(ConnectionError::Closed),
                    Ok(_) => self.silent_since = None,
                    Err(e) => return Err(ConnectionError::Receive(e)),
                },
                sent = self.sender.send_some(), if !self.sender.is_flushed() => sent?,
                () = await_node_unused(&mut self.is_used) => return Err(ConnectionError::NodeUnused),
                () = sleep_until(silent_since + keepalive) => {
                    if self.asked {
                        return Err(ConnectionError::NoData(keepalive * 2));
                    }
                    self.asked = true;
                    self.silent_since = Some(Instant::now());
                    self.queue(&Command::Ping)?;
                }
            }
        }
    }
}

/// Waits until the client no longer uses the node.
async fn await_node_unused(is_used: &mut watch::Receiver<bool>) {
    // An error means that the client itself was dropped.
    drop(is_used.wait_for(|is_used| !is_used).await);
}
