//! Connects to a node and asks for its cluster id and its log format, before any other command. A connection that will send writes also
//! gets a name. The client can later use that name to revoke the connection, so that no late write from it takes
//! effect.

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};
use wiber_protocol::{
    config::NodeSpec,
    line::{ConnectionCommand, JobReply, NodesLine, Reply, WorkReply},
    revocation::ConnectionName,
    upkeep::OLDEST_SERVED_FORMAT,
};

use crate::{ClientOptions, Connecting, Incoming, Outgoing, connection_error::ConnectionError, outside};

/// The maximum length of an answer. If an answer is longer, the client closes the connection.
const MAX_LINE_BYTES: usize = 1 << 20;

/// Why no command can be sent to a node.
#[derive(Debug)]
pub(crate) enum OpenError {
    /// The node does not serve clients now. The string is the error line that it would return for every command.
    Unavailable(String),
    Failed(ConnectionError),
}

/// A connection whose node has answered.
pub(super) struct GreetedConnection {
    pub(super) incoming: Incoming,
    pub(super) outgoing: Outgoing,
    /// The node's answer to `NODES`. `None` for a node of the first release, which lacks that command.
    pub(super) nodes: Option<NodesLine>,
    /// The connection's name, if the node has accepted it.
    pub(super) name: Option<ConnectionName>,
}

pub(super) async fn greet(
    connecting: Connecting<'_>,
    node: &NodeSpec,
    options: &ClientOptions,
    name: Option<ConnectionName>,
) -> Result<GreetedConnection, OpenError> {
    let connected = outside::connect(connecting, node, options.connect_timeout).await;
    let (incoming, outgoing) = connected.map_err(OpenError::Failed)?;
    let limit = options.attempt_timeout.saturating_mul(2);
    let greeted = timeout(limit, exchange_greeting(incoming, outgoing, name)).await;
    greeted.unwrap_or(Err(OpenError::Failed(ConnectionError::NoAnswer(limit))))
}

/// Sends `NODES`, `FORMAT` and the connection's name, and reads the answers. The read buffer is discarded afterwards. That loses
/// no bytes, because the node sends nothing more until the next command.
async fn exchange_greeting(
    mut incoming: Incoming,
    mut outgoing: Outgoing,
    name: Option<ConnectionName>,
) -> Result<GreetedConnection, OpenError> {
    let mut commands = b"NODES\nFORMAT\n".to_vec();
    if let Some(name) = name {
        ConnectionCommand::Name(name).write(&mut commands);
    }
    let unsent = |error| OpenError::Failed(ConnectionError::Send(error));
    outgoing.write_all(&commands).await.map_err(unsent)?;
    outgoing.flush().await.map_err(unsent)?;
    let mut received = Vec::with_capacity(512);
    let line = next_line(&mut incoming, &mut received)
        .await
        .map_err(OpenError::Failed)?;
    let nodes = match NodesLine::parse(&line) {
        Some(nodes) => Some(nodes),
        None if line == "ERR unknown" => None,
        None if matches!(Reply::parse(&line), Some(Reply::Unavailable { .. })) => {
            return Err(OpenError::Unavailable(line));
        }
        None => return Err(OpenError::Failed(ConnectionError::from_answer(&line))),
    };
    let line = next_line(&mut incoming, &mut received)
        .await
        .map_err(OpenError::Failed)?;
    check_format(line)?;
    if name.is_some() {
        let line = next_line(&mut incoming, &mut received)
            .await
            .map_err(OpenError::Failed)?;
        if WorkReply::parse(&line) != Some(WorkReply::Named(true)) {
            return Err(OpenError::Failed(ConnectionError::from_answer(&line)));
        }
    }
    Ok(GreetedConnection {
        incoming,
        outgoing,
        nodes,
        name,
    })
}

/// Judges the answer to `FORMAT`. An older node lacks commands, and would read their bodies as further commands.
fn check_format(line: String) -> Result<(), OpenError> {
    let format = match JobReply::parse(&line) {
        Some(JobReply::Format(OLDEST_SERVED_FORMAT..)) => return Ok(()),
        Some(JobReply::Format(format)) => format.to_string(),
        _ if line == "ERR unknown" => "4 or older".to_owned(),
        _ => return Err(OpenError::Unavailable(line)),
    };
    Err(OpenError::Failed(ConnectionError::Refused(format!(
        "the cluster has log format {format}, but this program needs format {OLDEST_SERVED_FORMAT}: upgrade the nodes"
    ))))
}

/// Reads until `received` contains a complete line. Then removes that line and returns it.
async fn next_line(incoming: &mut Incoming, received: &mut Vec<u8>) -> Result<String, ConnectionError> {
    let mut searched = 0;
    while searched <= MAX_LINE_BYTES {
        if let Some(end) = received[searched..].iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = received.drain(..=searched + end).collect();
            return Ok(String::from_utf8_lossy(&line).trim_end().to_owned());
        }
        searched = received.len();
        if incoming
            .read_buf(received)
            .await
            .map_err(ConnectionError::Receive)?
            == 0
        {
            return Err(ConnectionError::Closed);
        }
    }
    Err(ConnectionError::LineTooLong(MAX_LINE_BYTES))
}
