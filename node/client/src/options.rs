//! The timeouts of a client.

use std::time::Duration;

/// The timeouts of a client. The defaults suit a cluster within one data centre.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientOptions {
    /// Timeout for opening a connection.
    pub connect_timeout: Duration,
    /// Timeout for one node's answer to a publish or an acknowledgement. After this time, the client tries the next
    /// node.
    pub attempt_timeout: Duration,
    /// Timeout for a whole read. Each node gets only a share of this time, so that the client can still ask the others.
    pub read_timeout: Duration,
    /// How long the client waits after the first failure, before it asks all nodes again or reconnects a subscription.
    pub backoff_min: Duration,
    /// Maximum wait after a failure. The wait doubles with each failure in a row until it reaches this time. Each wait
    /// is shortened at random, by up to one half.
    pub backoff_max: Duration,
    /// If a subscription receives nothing for this long, the client sends a `PING`, and starts checking whether the
    /// node has the newest records. If nothing arrives for the same time again, the client connects to another node.
    pub keepalive: Duration,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_millis(500),
            attempt_timeout: Duration::from_secs(2),
            read_timeout: Duration::from_secs(3),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_millis(500),
            keepalive: Duration::from_secs(2),
        }
    }
}
