//! Connects to a node and asks it for its cluster, before any other command.

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};
use wiber_protocol::{
    config::NodeSpec,
    line::{NodesLine, Reply},
};

use crate::{ClientOptions, Connecting, Incoming, Outgoing, connection_error::ConnectionError, outside};

/// The connection is given up if the answer has more bytes than this.
const MAX_LINE_BYTES: usize = 1 << 20;

/// Why no command can be sent to a node.
#[derive(Debug)]
pub(crate) enum NotOpened {
    /// The node does not serve clients now. It would answer each command with this line.
    Unavailable(String),
    Failed(ConnectionError),
}

/// Returns the connection and the node's answer to `NODES`, which is `None` for a node of the first release.
pub(super) async fn greet(
    connecting: Connecting<'_>,
    node: &NodeSpec,
    options: &ClientOptions,
) -> Result<(Incoming, Outgoing, Option<NodesLine>), NotOpened> {
    let connected = outside::connect(connecting, node, options.connect_timeout).await;
    let (mut incoming, mut outgoing) = connected.map_err(NotOpened::Failed)?;
    let limit = options.attempt_timeout.saturating_mul(2);
    let line = timeout(limit, ask(&mut incoming, &mut outgoing))
        .await
        .unwrap_or(Err(ConnectionError::NoAnswer(limit)))
        .map_err(NotOpened::Failed)?;
    match NodesLine::parse(&line) {
        Some(nodes) => Ok((incoming, outgoing, Some(nodes))),
        None if line == "ERR unknown" => Ok((incoming, outgoing, None)),
        None if matches!(Reply::parse(&line), Some(Reply::Unavailable { .. })) => {
            Err(NotOpened::Unavailable(line))
        }
        None => Err(NotOpened::Failed(ConnectionError::of_answer(&line))),
    }
}

/// Sends `NODES` and returns the answer. A node sends nothing after it, so no later bytes are lost.
async fn ask(incoming: &mut Incoming, outgoing: &mut Outgoing) -> Result<String, ConnectionError> {
    outgoing
        .write_all(b"NODES\n")
        .await
        .map_err(ConnectionError::Send)?;
    outgoing.flush().await.map_err(ConnectionError::Send)?;
    let mut received = Vec::with_capacity(512);
    while received.len() <= MAX_LINE_BYTES {
        let searched = received.len();
        if incoming
            .read_buf(&mut received)
            .await
            .map_err(ConnectionError::Receive)?
            == 0
        {
            return Err(ConnectionError::Closed);
        }
        if let Some(end) = received[searched..].iter().position(|byte| *byte == b'\n') {
            let line = String::from_utf8_lossy(&received[..searched + end]);
            return Ok(line.trim_end().to_owned());
        }
    }
    Err(ConnectionError::LineTooLong(MAX_LINE_BYTES))
}
