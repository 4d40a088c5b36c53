//! Starts real processes for tests: single commands ([`Process`]) and whole clusters ([`Cluster`]), on ports that no other
//! test uses ([`PortBlock`]). All processes end with the test, also if it fails.

#![expect(
    clippy::missing_panics_doc,
    reason = "every function panics if the test has failed"
)]

mod cluster;
mod ports;
mod process;

use std::{
    thread,
    time::{Duration, Instant},
};

pub use cluster::{Cluster, change_members, node_command, node_id};
pub use ports::PortBlock;
pub use process::{Process, with_open_files};

/// The time limit for each step that a test waits for. It is long enough for a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Calls `check` again and again until it returns a value. Panics if this takes longer than `within`. `what` describes
/// the awaited value in the panic message.
#[track_caller]
pub fn wait_for<T>(what: &str, within: Duration, mut check: impl FnMut() -> Option<T>) -> T {
    let until = Instant::now() + within;
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(Instant::now() < until, "timeout after {within:?}: {what}");
        thread::sleep(Duration::from_millis(5));
    }
}

/// Makes the kernel drop every incoming packet for `stream`. To the peer, this looks as if the machine had vanished.
#[cfg(target_os = "linux")]
pub fn drop_packets(stream: &std::net::TcpStream) {
    // Make the kernel drop incoming packets, by requiring a TTL of 255. A socket filter could do the same, but needs
    // root on newer kernels.
    set_min_ttl(stream, 255);
}

/// Ends the effect of [`drop_packets`].
#[cfg(target_os = "linux")]
pub fn accept_packets(stream: &std::net::TcpStream) {
    set_min_ttl(stream, 0);
}

#[cfg(target_os = "linux")]
fn set_min_ttl(stream: &std::net::TcpStream, ttl: usize) {
    use nix::{libc, setsockopt_impl, sockopt_impl};

    sockopt_impl!(MinTtl, SetOnly, libc::IPPROTO_IP, libc::IP_MINTTL, usize);
    nix::sys::socket::setsockopt(stream, MinTtl, &ttl).expect("an IPv4 socket");
}
