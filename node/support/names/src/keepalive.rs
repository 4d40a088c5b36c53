//! Makes the kernel close a TCP connection if the peer's machine has vanished, for example after a power failure.
//!
//! This needs two socket options. Keepalive probes cover an idle connection, but they pause while sent data is
//! unacknowledged. Linux retransmits that data for 15 minutes unless `TCP_USER_TIMEOUT` is set (tcp(7)).
//!
//! If data is sent just before the keepalive probes time out, the wait starts again. So a connection is closed after at
//! most twice [`SILENCE`].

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

/// Sets socket options so that the kernel closes the connection if the peer's machine vanishes. The kernel also closes
/// it if the peer stops reading and its receive window stays closed for [`SILENCE`].
pub fn end_when_silent(stream: &TcpStream) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    SockRef::from(stream).set_tcp_user_timeout(Some(SILENCE))?;
    probe_when_idle(stream)
}
