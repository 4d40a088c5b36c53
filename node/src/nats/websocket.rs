//! NATS over WebSocket (RFC 6455).
//!
//! The frames together carry one stream of bytes. A frame can be huge, because a browser puts everything that it has
//! queued into one. So a frame is never buffered whole: its payload is passed on as it arrives.

use std::{
    io::{self, Cursor},
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::{Buf as _, BytesMut};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    sync::watch,
    time::timeout,
};
use tungstenite::{
    handshake::{
        machine::TryParse as _,
        server::{Request, create_response, write_response},
    },
    protocol::frame::{
        FrameHeader,
        coding::{CloseCode, Control, Data, OpCode},
    },
};
use wiber_net::{pending::LOGIN_TIMEOUT, tls::Stream};

use super::{Port, Transport, client};
use crate::{
    security::{Caller, Gate, PortRequirements},
    socket::{Input, Output},
};

/// Maximum size of the HTTP request. A larger one is refused.
const MAX_REQUEST_BYTES: usize = 16 << 10;
const BUFFER_BYTES: usize = 16 << 10;
/// Maximum payload of a control frame (RFC 6455, section 5.5).
const MAX_CONTROL_BYTES: u64 = 125;

impl Port {
    pub(super) async fn serve_websocket(&self, socket: TcpStream, gate: &Arc<Gate>) -> io::Result<()> {
        let address = socket.peer_addr()?;
        let serve = |stream: Stream, caller| {
            self.serve_frames(
                stream.into_split(),
                caller,
                address,
                gate.requirements(address.ip()),
            )
        };
        gate.admit(socket, serve).await.unwrap_or(Ok(()))
    }

    async fn serve_frames(
        &self,
        (mut input, mut output): (Input, Output),
        caller: Caller,
        address: SocketAddr,
        requirements: PortRequirements,
    ) -> io::Result<()> {
        let mut received = BytesMut::new();
        let request = timeout(LOGIN_TIMEOUT, read_request(&mut input, &mut received)).await??;
        let answer = handshake_response(request.as_ref(), &self.info.origins, &self.info.host_names);
        let (Ok(text) | Err(text)) = &answer;
        output.write_all(text).await?;
        if answer.is_err() {
            return output.shutdown().await;
        }
        let ((mut to_session, session_in), (mut session_out, from_session)) =
            (tokio::io::duplex(BUFFER_BYTES), tokio::io::duplex(BUFFER_BYTES));
        let (pings, pinged) = watch::channel(Vec::new());
        let is_violated = &AtomicBool::new(false);
        let receiving = async move {
            // Read until the input ends or fails. Either case ends the session.
            let ended = decode_frames(input, received, &mut to_session, &pings).await;
            is_violated.store(
                ended.is_err_and(|error| error.kind() == io::ErrorKind::InvalidData),
                Relaxed,
            );
            drop(to_session);
            std::future::pending::<()>().await;
        };
        let mut sending = std::pin::pin!(futures_util::future::maybe_done(send_in_frames(
            from_session,
            output,
            pinged,
            is_violated
        )));
        let session = async {
            if let Some(greeted) = self
                .greet(&mut session_out, address, &requirements, Transport::WebSocket)
                .await?
            {
                client::serve((Box::new(session_in), Box::new(session_out)), caller, &greeted).await;
            }
            io::Result::Ok(())
        };
        tokio::select! {
            biased;
            ended = session => ended?,
            ((), ()) = futures_util::future::join(receiving, &mut sending) => {}
        }
        Ok(timeout(client::CLOSE_TIMEOUT, sending).await?)
    }
}

/// Returns `None` for anything but a GET request.
async fn read_request(input: &mut Input, received: &mut BytesMut) -> io::Result<Option<Request>> {
    while received.len() < MAX_REQUEST_BYTES {
        fill(input, received).await?;
        match Request::try_parse(received) {
            Ok(Some((len, request))) => {
                received.advance(len);
                return Ok(Some(request));
            }
            Ok(None) => {}
            Err(_) => break,
        }
    }
    Ok(None)
}

/// Returns the HTTP answer that accepts or refuses a request.
fn handshake_response(
    request: Option<&Request>,
    origins: &[String],
    host_names: &[String],
) -> Result<Vec<u8>, Vec<u8>> {
    let refusal = |status: &str, text: &str| {
        let len = text.len() + 1;
        format!("HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {len}\r\nConnection: close\r\n\r\n{text}\n").into_bytes()
    };
    let invalid = || {
        refusal(
            "400 Bad Request",
            "this port serves NATS over WebSocket; connect with a ws:// or wss:// URL",
        )
    };
    let request = request.ok_or_else(invalid)?;
    let response = create_response(request).map_err(|_| invalid())?;
    let header = |name| {
        request
            .headers()
            .get(name)
            .map(|value| String::from_utf8_lossy(value.as_bytes()))
    };
    if let Some(origin) = header("origin")
        .filter(|origin| !is_origin_allowed(origin, &header("host").unwrap_or_default(), origins, host_names))
    {
        return Err(refusal(
            "403 Forbidden",
            &format!("the origin {origin} is not allowed; add it to `nats.origins` in cluster.yaml"),
        ));
    }
    let mut text = Vec::new();
    write_response(&mut text, &response).map_err(|_| invalid())?;
    Ok(text)
}

/// Returns whether a WebSocket request with this `origin` is accepted.
///
/// Some programs send this port's own address as their origin. Such an origin is accepted only if its host is
/// `localhost`, an IP address or one of `host_names`. Otherwise a web page could pass the check by pointing its own
/// host name at this node (DNS rebinding).
fn is_origin_allowed(origin: &str, host: &str, origins: &[String], host_names: &[String]) -> bool {
    let name = host
        .rsplit_once(':')
        .map_or(host, |(name, _)| name)
        .trim_matches(['[', ']']);
    let is_own = origin.split_once("://").is_some_and(|(_, rest)| rest == host)
        && (name == "localhost"
            || name.parse::<IpAddr>().is_ok()
            || host_names.iter().any(|own| own.eq_ignore_ascii_case(name)));
    is_own
        || origins.iter().any(|allowed| {
            let allowed = allowed.trim_end_matches('/');
            let default_port = if allowed.starts_with("https:") {
                ":443"
            } else {
                ":80"
            };
            allowed == "*"
                || allowed
                    .trim_end_matches(default_port)
                    .eq_ignore_ascii_case(origin)
        })
}

async fn fill(input: &mut Input, received: &mut BytesMut) -> io::Result<()> {
    received.reserve(BUFFER_BYTES);
    match input.read_buf(received).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}

/// Writes the payloads of the client's frames to `session`, until the client closes.
async fn decode_frames(
    mut input: Input,
    mut received: BytesMut,
    mut session: impl AsyncWrite + Unpin,
    pings: &watch::Sender<Vec<u8>>,
) -> io::Result<()> {
    let mut is_continued = false;
    loop {
        let mut cursor = Cursor::new(&received[..]);
        let Some((header, mut left)) =
            FrameHeader::parse(&mut cursor).map_err(|_| io::ErrorKind::InvalidData)?
        else {
            fill(&mut input, &mut received).await?;
            continue;
        };
        received.advance(usize::try_from(cursor.position()).map_err(io::Error::other)?);
        let is_data = matches!(header.opcode, OpCode::Data(_));
        let is_valid = !(header.rsv1 || header.rsv2 || header.rsv3)
            && match header.opcode {
                OpCode::Data(kind) => {
                    (kind == Data::Continue) == std::mem::replace(&mut is_continued, !header.is_final)
                }
                OpCode::Control(_) => header.is_final && left <= MAX_CONTROL_BYTES,
            };
        let mask = header
            .mask
            .filter(|_| is_valid)
            .ok_or(io::ErrorKind::InvalidData)?;
        let (mut mask, mut control) = (mask.into_iter().cycle(), Vec::new());
        while left > 0 {
            if received.is_empty() {
                fill(&mut input, &mut received).await?;
            }
            let mut part = received.split_to(received.len().min(usize::try_from(left).unwrap_or(usize::MAX)));
            part.iter_mut()
                .zip(&mut mask)
                .for_each(|(byte, mask)| *byte ^= mask);
            left -= part.len() as u64;
            if is_data {
                session.write_all(&part).await?;
            } else {
                control.extend(part);
            }
        }
        match header.opcode {
            OpCode::Control(Control::Close) => {
                return match *control {
                    [] => Ok(()),
                    [high, low, ..] if CloseCode::from(u16::from_be_bytes([high, low])).is_allowed() => {
                        Ok(())
                    }
                    _ => Err(io::ErrorKind::InvalidData.into()),
                };
            }
            OpCode::Control(Control::Ping) => drop(pings.send_replace(control)),
            _ => {}
        }
    }
}

/// Sends the bytes of `session` in frames, and answers the latest ping, until the session ends.
async fn send_in_frames(
    mut session: impl AsyncRead + Unpin,
    mut output: Output,
    mut pings: watch::Receiver<Vec<u8>>,
    is_violated: &AtomicBool,
) -> io::Result<()> {
    loop {
        let mut payload = Vec::with_capacity(BUFFER_BYTES);
        let opcode = tokio::select! {
            biased;
            Ok(()) = pings.changed() => {
                payload.clone_from(&pings.borrow_and_update());
                OpCode::Control(Control::Pong)
            }
            read = session.read_buf(&mut payload) => if read? > 0 {
                OpCode::Data(Data::Binary)
            } else {
                let code = if is_violated.load(Relaxed) { CloseCode::Protocol } else { CloseCode::Normal };
                payload.extend(u16::from(code).to_be_bytes());
                OpCode::Control(Control::Close)
            },
        };
        let mut bytes = Vec::with_capacity(payload.len() + 4);
        FrameHeader {
            opcode,
            ..FrameHeader::default()
        }
        .format(payload.len() as u64, &mut bytes)
        .map_err(io::Error::other)?;
        bytes.extend(payload);
        output.write_all(&bytes).await?;
        output.flush().await?;
        if opcode == OpCode::Control(Control::Close) {
            return output.shutdown().await;
        }
    }
}
