//! Finds out whether the password must be sent unencrypted to a node on another machine. That is the case if the node
//! has users but no TLS. Each probe of the node uses its own connection.

use std::{io, sync::Once};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};

use crate::failure::{denied_error, needs_tls_error};

/// Maximum number of bytes that are read from an answer.
const MAX_ANSWER_BYTES: u64 = 256;
/// An empty TLS record.
const TLS_START: &[u8] = &[22, 3, 1, 0, 0];
/// The fatal alert `handshake_failure` (RFC 8446, section 6). A node without TLS sends it in reply to a TLS record.
pub const NO_TLS_ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 40];

/// Asks the node at the other end of `socket` whether to send the password without TLS. Returns a new connection to
/// that node, and a flag:
///
/// - `true`: send the password, because the node has users and no TLS.
/// - `false`: do not send it, because the node offers TLS and requires no login.
///
/// Fails in all other cases.
pub(crate) async fn ask_node(socket: TcpStream, user: &str) -> io::Result<(TcpStream, bool)> {
    static WARNED: [Once; 2] = [const { Once::new() }; 2];
    // Reconnect by address, because the host name may resolve to another machine the next time.
    let peer = socket.peer_addr()?;
    let ask = async |question: &[u8]| send_and_read_answer(TcpStream::connect(peer).await?, question).await;
    let first = send_and_read_answer(socket, b"NODES\n").await?;
    let takes_password = if first.starts_with(b"ERR unauthorized: this node requires a user") {
        true
    } else if first.starts_with(b"ERR unauthorized") {
        return Err(needs_tls_error());
    } else {
        // The node accepts this machine without a login. Check anyway whether the node has users. If it does, the
        // client should log in, so that only its user's rights apply.
        match ask(format!("AUTH {user}\n").as_bytes()).await? {
            line if line.starts_with(b"ERR unauthorized: wrong user") => {
                ask(TLS_START).await? == NO_TLS_ALERT
            }
            line if line.starts_with(b"OK authenticated") => false,
            line if line.starts_with(b"ERR unknown") => {
                return Err(denied_error("unauthorized: this node has no users".to_owned()));
            }
            _ => return Err(not_a_node_error()),
        }
    };
    WARNED[usize::from(takes_password)].call_once(|| {
        if takes_password {
            tracing::warn!("the cluster has no TLS, so the password is sent unencrypted; turn TLS on, and use `Connector::tls`");
        } else {
            tracing::warn!("the node offers TLS, so this client works without a login; use `Connector::tls` to send the password");
        }
    });
    let socket = TcpStream::connect(peer).await?;
    socket.set_nodelay(true)?;
    Ok((socket, takes_password))
}

/// Returns the error for an unexpected answer. The error does not quote the answer, because the answer could echo the
/// login.
pub(crate) fn not_a_node_error() -> io::Error {
    io::Error::other("the answer is not that of a node; is this the client port?")
}

async fn send_and_read_answer(mut socket: TcpStream, question: &[u8]) -> io::Result<Vec<u8>> {
    socket.write_all(question).await?;
    let (mut reader, mut line) = (BufReader::new(socket.take(MAX_ANSWER_BYTES)), Vec::new());
    if reader.read_until(b'\n', &mut line).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if line.starts_with(b"ERR unavailable too many") {
        return Err(io::Error::other(String::from_utf8_lossy(&line).trim_end()));
    }
    Ok(line)
}
