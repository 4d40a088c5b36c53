//! The sending half of a connection, with the bytes that wait to be sent.

use bytes::{Buf as _, BytesMut};
use tokio::io::AsyncWriteExt as _;

use crate::{Outgoing, connection_error::ConnectionError};

pub(crate) struct Sender {
    outgoing: Outgoing,
    /// The buffer has no limit, so callers limit how many commands they queue.
    unsent: BytesMut,
    is_flushed: bool,
}

impl Sender {
    pub(crate) fn new(outgoing: Outgoing) -> Self {
        Self {
            outgoing,
            unsent: BytesMut::new(),
            is_flushed: true,
        }
    }

    pub(crate) fn queue(&mut self, bytes: &[u8]) {
        self.unsent.extend_from_slice(bytes);
        self.is_flushed = false;
    }

    pub(crate) fn unsent_bytes(&self) -> usize {
        self.unsent.len()
    }

    pub(crate) fn is_flushed(&self) -> bool {
        self.is_flushed
    }

    /// Sends some of the queued bytes. Cancel safe.
    pub(crate) async fn send_some(&mut self) -> Result<(), ConnectionError> {
        if !self.unsent.is_empty() {
            let count = self
                .outgoing
                .write(&self.unsent)
                .await
                .map_err(ConnectionError::Send)?;
            self.unsent.advance(count);
        }
        if self.unsent.is_empty() {
            // If the socket is full, TLS buffers the remaining bytes. Flush, or they would stay unsent until the next
            // write.
            self.outgoing.flush().await.map_err(ConnectionError::Send)?;
            self.is_flushed = true;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, BufWriter, duplex};

    use super::*;

    #[tokio::test]
    async fn no_byte_stays_in_the_buffer_of_a_connection() {
        let (near, mut far) = duplex(64);
        let mut sender = Sender::new(Box::new(BufWriter::new(near)));
        sender.queue(b"PING\n");
        while !sender.is_flushed() {
            sender.send_some().await.unwrap();
        }
        drop(sender);
        let mut received = String::new();
        far.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "PING\n");
    }
}
