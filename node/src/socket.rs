//! Buffer sizes, timeouts and stream types for reading from client connections.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};

/// Maximum size of the read buffer, in bytes. A line, body or batch of this size or more needs a permit from
/// the broker's input budget.
pub(crate) const READ_BYTES: usize = 64 << 10;

/// A connection yields to other tasks after it has read this many bytes in a row. This lets the node replicate the
/// first messages while the connection reads the following ones. Yielding more often lowers throughput, because every
/// batch has a fixed cost.
pub(crate) const YIELD_AFTER_BYTES: usize = 512 << 10;

/// Minimum size of the read buffer, in bytes. It is small because there may be many idle connections.
pub(crate) const IDLE_READ_BYTES: usize = 512;

/// The read buffer grows by this factor when a read fills it. It shrinks by this factor when a read fills less than a
/// quarter of it.
const READ_BUFFER_GROWTH_FACTOR: usize = 4;

/// Timeout for a client to send the rest of a large line, body or batch. It starts once memory has been reserved for
/// that input.
pub(crate) const LARGE_INPUT_TIMEOUT: Duration = Duration::from_secs(30);

/// The byte streams from a client and to a client.
pub type Input = Box<dyn AsyncRead + Send + Sync + Unpin>;
pub type Output = Box<dyn AsyncWrite + Send + Sync + Unpin>;

/// Adapts the size of the read buffer to the number of bytes that the last read received.
pub(crate) fn next_read_bytes(buffer_bytes: usize, received_bytes: usize) -> usize {
    let buffer_bytes = if received_bytes >= buffer_bytes {
        buffer_bytes * READ_BUFFER_GROWTH_FACTOR
    } else if received_bytes < buffer_bytes / READ_BUFFER_GROWTH_FACTOR {
        buffer_bytes / READ_BUFFER_GROWTH_FACTOR
    } else {
        buffer_bytes
    };
    buffer_bytes.clamp(IDLE_READ_BYTES, READ_BYTES)
}

#[cfg(test)]
mod tests {
    use super::{IDLE_READ_BYTES, READ_BYTES, next_read_bytes};

    #[test]
    fn the_read_buffer_grows_and_shrinks_with_the_received_bytes() {
        let mut buffer_bytes = IDLE_READ_BYTES;
        for _ in 0..4 {
            buffer_bytes = next_read_bytes(buffer_bytes, buffer_bytes);
        }
        assert_eq!(buffer_bytes, READ_BYTES);
        assert_eq!(next_read_bytes(READ_BYTES, READ_BYTES / 2), READ_BYTES);
        for _ in 0..4 {
            buffer_bytes = next_read_bytes(buffer_bytes, 6);
        }
        assert_eq!(buffer_bytes, IDLE_READ_BYTES);
    }
}
