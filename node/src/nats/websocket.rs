//! NATS over WebSocket (RFC 6455).
//!
//! The frames together carry one stream of bytes. A frame can be huge, because a browser puts everything that it has
//! queued into one. So a frame is never buffered whole: its payload is passed on as it arrives.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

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
    protocol::frame::coding::{CloseCode, Control, Data, OpCode},
};
use wiber_net::{
    pending::LOGIN_TIMEOUT,
    tls::Stream,
    websocket::{self, Decoder, Received},
};

use super::{Port, Transport, client};
use crate::{
    security::{Caller, Gate, PortRequirements},
    socket::{Input, Output},
};

/// Maximum size of the HTTP request. A larger one is refused.
const MAX_REQUEST_BYTES: usize = 16 << 10;
const BUFFER_BYTES: usize = 16 << 10;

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
        let mut decoder = Decoder::new(usize::MAX / 2);
        decoder.part_bytes = Some(1);
        let request = timeout(LOGIN_TIMEOUT, read_request(&mut input, decoder.buffer())).await??;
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
            let ended = decode_frames(input, decoder, &mut to_session, &pings).await;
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
async fn read_request(input: &mut Input, received: &mut Vec<u8>) -> io::Result<Option<Request>> {
    while received.len() < MAX_REQUEST_BYTES {
        fill(input, received).await?;
        match Request::try_parse(received) {
            Ok(Some((len, request))) => {
                received.drain(..len);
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

async fn fill(input: &mut Input, received: &mut Vec<u8>) -> io::Result<()> {
    received.reserve(BUFFER_BYTES);
    match input.read_buf(received).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}

/// Writes the payloads of the client's frames to `session`, until the client closes.
async fn decode_frames(
    mut input: Input,
    mut decoder: Decoder,
    mut session: impl AsyncWrite + Unpin,
    pings: &watch::Sender<Vec<u8>>,
) -> io::Result<()> {
    loop {
        match decoder.take_frame() {
            Ok(None) => fill(&mut input, decoder.buffer()).await?,
            Ok(Some(Received::Binary(bytes) | Received::Part(bytes))) => session.write_all(&bytes).await?,
            Ok(Some(Received::Text(text))) => session.write_all(text.as_bytes()).await?,
            Ok(Some(Received::Ping(data))) => drop(pings.send_replace(data)),
            Ok(Some(Received::Other)) => {}
            Ok(Some(Received::Close(CloseCode::Protocol))) | Err(_) => {
                return Err(io::ErrorKind::InvalidData.into());
            }
            Ok(Some(Received::Close(_))) => return Ok(()),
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
        let mut bytes = Vec::new();
        websocket::write(opcode, &payload, &mut bytes);
        output.write_all(&bytes).await?;
        output.flush().await?;
        if opcode == OpCode::Control(Control::Close) {
            return output.shutdown().await;
        }
    }
}
