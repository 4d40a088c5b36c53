//! Why a connection to a node could not be opened, or has ended. This type is internal: the public errors contain only
//! its text.

use std::{io, time::Duration};

use wiber_protocol::line::{LineError, RecordLineError};

#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    #[error("cannot connect to {0}: {1}")]
    Connect(String, io::Error),
    /// A password or a certificate was refused, so the node has executed no command.
    #[error("{0}")]
    Denied(String),
    /// The node has answered with this error.
    #[error("{0}")]
    Refused(String),
    /// The node has sent something that contradicts the request or the client's position.
    #[error("{0}")]
    Unexpected(String),
    #[error("sending failed: {0}")]
    Send(io::Error),
    #[error("receiving failed: {0}")]
    Receive(io::Error),
    #[error("the node closed the connection")]
    Closed,
    #[error("no answer in {0:?}")]
    NoAnswer(Duration),
    #[error("no answer in time")]
    Timeout,
    #[error("no data for {0:?}")]
    NoData(Duration),
    #[error("a line of more than {0} bytes")]
    LineTooLong(usize),
    #[error("a line that is not UTF-8")]
    NotUtf8(#[from] std::str::Utf8Error),
    #[error(transparent)]
    Command(#[from] LineError),
    #[error(transparent)]
    Record(#[from] RecordLineError),
    #[error("the client has changed to a new cluster")]
    ClusterReplaced,
    #[error("the client no longer uses this node")]
    NodeUnused,
    #[error("the client was dropped")]
    ClientDropped,
}
