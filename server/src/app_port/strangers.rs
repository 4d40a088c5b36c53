//! Limits the number, the memory and the time of the sockets that have not shown a valid token.
//!
//! At a limit, the gateway finds the address that holds the most, and closes the oldest of its sockets.

use std::{
    net::IpAddr,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wiber_net::pending::{LOGIN_TIMEOUT, PendingLogins};

use super::refusal::Refusal;

const MAX_SOCKETS: usize = 2_048;
/// Each socket may hold one block of input. A `connect` with hundreds of channels needs more.
const BLOCK_BYTES: usize = 64 << 10;
/// The further blocks that all sockets share. They have a limit of their own, so that they displace no ordinary login.
const MAX_SHARED_BLOCKS: usize = 512;

pub(super) struct Strangers {
    sockets: PendingLogins,
    shared_blocks: PendingLogins,
}

/// One socket without a valid token.
pub(super) struct Stranger {
    all: Arc<Strangers>,
    address: IpAddr,
    /// Cancelled when the socket has shown a valid token.
    pub verified: CancellationToken,
    deadline: Instant,
    /// One for each block. Any of them completes when the socket must close.
    evictions: Vec<BoxFuture<'static, ()>>,
}

impl Strangers {
    /// Leaves at least three quarters of the port's `max_sockets` to users.
    pub(super) fn new(max_sockets: usize) -> Arc<Self> {
        Arc::new(Self {
            sockets: PendingLogins::new(max_sockets.div_ceil(4).min(MAX_SOCKETS)),
            shared_blocks: PendingLogins::new(MAX_SHARED_BLOCKS),
        })
    }

    pub(super) fn add(self: &Arc<Self>, address: IpAddr) -> Stranger {
        let deadline = Instant::now() + LOGIN_TIMEOUT;
        let verified = CancellationToken::new();
        let eviction = self.sockets.add(address).await_expiry(verified.clone());
        Stranger {
            all: self.clone(),
            address,
            verified,
            deadline,
            evictions: vec![eviction.boxed()],
        }
    }
}

impl Stranger {
    /// Makes room for `bytes` of input. Call [`Self::poll_eviction`] afterwards.
    pub(super) fn reserve(&mut self, bytes: usize) {
        while self.evictions.len() < bytes.div_ceil(BLOCK_BYTES) {
            let block = self.all.shared_blocks.add(self.address);
            self.evictions
                .push(block.await_expiry(self.verified.clone()).boxed());
        }
    }

    /// Completes when the socket must close.
    pub(super) fn poll_eviction(&mut self, context: &mut Context<'_>) -> Poll<Refusal> {
        let mut evictions = self.evictions.iter_mut();
        if evictions.all(|eviction| eviction.poll_unpin(context).is_pending()) {
            Poll::Pending
        } else if Instant::now() < self.deadline {
            Poll::Ready(Refusal::TOO_MANY_UNAUTHENTICATED)
        } else {
            Poll::Ready(Refusal::TOKEN_TIMEOUT)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn large_logins_displace_only_each_other_and_no_eviction_is_final() {
        let all = Strangers::new(100_000);
        let mut ordinary = all.add([127, 0, 0, 1].into());
        ordinary.reserve(BLOCK_BYTES);
        let mut large = [(); 3].map(|()| {
            let mut stranger = all.add([127, 0, 0, 1].into());
            stranger.reserve((1 + MAX_SHARED_BLOCKS / 2) * BLOCK_BYTES);
            stranger
        });
        let code = |stranger: &mut Stranger| {
            let eviction = stranger.poll_eviction(&mut Context::from_waker(Waker::noop()));
            eviction.map(|refusal| refusal.code)
        };
        assert_eq!(
            large.each_mut().map(code),
            [Poll::Ready(3013), Poll::Pending, Poll::Pending]
        );
        assert_eq!(code(&mut ordinary), Poll::Pending);
        let refusal = std::future::poll_fn(|context| ordinary.poll_eviction(context)).await;
        assert_eq!(refusal.code, 3012);
    }
}
