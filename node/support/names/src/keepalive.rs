//! Makes the kernel end a TCP connection whose other machine has vanished, for example after a power failure.
//!
//! Keepalive probes cover an idle connection. They stop while sent data waits for its acknowledgement, and Linux repeats such
//! data for 15 minutes unless `TCP_USER_TIMEOUT` is set (tcp(7)). Data that is sent just before the probes give up starts the
//! wait again, so a connection ends after at most twice [`SILENCE`].

use std::{io, time::Duration};

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// A connection ends when the other machine has answered nothing for this long.
pub const SILENCE: Duration = Duration::from_secs(25);
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const PROBES: u32 = 3;

/// Ends the connection if the other machine vanishes while the connection is idle.
pub fn probe_when_idle(stream: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(SILENCE.saturating_sub(PROBE_INTERVAL * PROBES))
        .with_interval(PROBE_INTERVAL)
        .with_retries(PROBES);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Ends the connection if the other machine vanishes. It also ends if the peer's receive window stays closed for
/// [`SILENCE`], because the peer does not read.
pub fn end_when_silent(stream: &TcpStream) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    SockRef::from(stream).set_tcp_user_timeout(Some(SILENCE))?;
    probe_when_idle(stream)
}
