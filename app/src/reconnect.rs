//! Opens WebSockets and computes how long to wait before a retry. The live view, the terminals and the conversations
//! all reconnect in this way.

/// The wait before the first retry, in milliseconds. The wait doubles with each failure.
pub const RETRY_FIRST_MS: u32 = 250;
/// Maximum wait before a retry, in milliseconds.
pub const RETRY_LONGEST_MS: u32 = 5_000;

/// The state of a WebSocket, as the page shows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Link {
    /// No connection attempt yet. Without wasm, a page stays in this state.
    #[default]
    Idle,
    /// The first connection attempt is in progress.
    Opening,
    /// The WebSocket is open.
    Live,
    /// The connection was lost or could not be opened. The next attempt starts after `retry_ms`.
    Lost { retry_ms: u32 },
}

impl Link {
    /// The value of the `data-link` attribute, which CSS and tests read.
    pub fn state(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Opening => "opening",
            Self::Live => "live",
            Self::Lost { .. } => "lost",
        }
    }

    /// Returns the text that the page shows for this state.
    pub fn label(self) -> String {
        match self {
            Self::Idle => String::new(),
            Self::Opening => "connecting".to_owned(),
            Self::Live => "live".to_owned(),
            Self::Lost { retry_ms } if retry_ms < 1_000 => "lost, retrying".to_owned(),
            Self::Lost { retry_ms } => {
                format!(
                    "lost, retrying in {}",
                    wiber_api::words::duration(u64::from(retry_ms))
                )
            }
        }
    }
}

/// Computes the wait before the next connection attempt. The wait grows with each failure.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    next_ms: u32,
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            next_ms: RETRY_FIRST_MS,
        }
    }
}

impl Backoff {
    /// Returns the time to wait after a failure, in milliseconds. `spread` is a random number from 0 to 1. It shortens
    /// the wait by up to a quarter, so that many pages do not reconnect at the same moment.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "at most a quarter of five seconds"
    )]
    pub fn wait_ms(&mut self, spread: f64) -> u32 {
        let wait_ms = self.next_ms;
        self.next_ms = (wait_ms * 2).min(RETRY_LONGEST_MS);
        wait_ms - (f64::from(wait_ms) / 4.0 * spread.clamp(0.0, 1.0)) as u32
    }

    /// Resets the wait to [`RETRY_FIRST_MS`], after a successful connection.
    pub fn reset(&mut self) {
        *self = Self::default();
    }
}

/// Waits before a failed download or request is repeated.
pub async fn retry_pause() {
    #[cfg(feature = "hydrate")]
    gloo_timers::future::TimeoutFuture::new(2_000).await;
    #[cfg(not(feature = "hydrate"))]
    std::future::pending::<()>().await;
}

/// Opens a WebSocket at `path` on the gateway that served this page. Returns `None` if the connection fails or takes
/// longer than five seconds.
#[cfg(feature = "hydrate")]
pub async fn open(path: &str) -> Option<gloo_net::websocket::futures::WebSocket> {
    use gloo_net::websocket::{State, futures::WebSocket};
    use gloo_timers::future::TimeoutFuture;

    /// Timeout for the connection attempt, in milliseconds.
    const CONNECT_TIMEOUT_MS: u32 = 5_000;
    /// The interval at which the function checks whether the WebSocket is open, in milliseconds.
    const POLL_MS: u32 = 20;

    let socket = WebSocket::open(&socket_url(path)?).ok()?;
    for _ in 0..CONNECT_TIMEOUT_MS / POLL_MS {
        match socket.state() {
            State::Open => return Some(socket),
            State::Connecting => TimeoutFuture::new(POLL_MS).await,
            State::Closing | State::Closed => return None,
        }
    }
    None
}

/// Returns the text frames of a WebSocket that was opened with `heartbeat=true`. The stream ends when the socket closes. It
/// also ends after a long silence, because a browser does not notice a dead connection.
#[cfg(feature = "hydrate")]
pub fn text_frames(
    socket: gloo_net::websocket::futures::WebSocket,
) -> impl futures_util::Stream<Item = String> + Unpin {
    use futures_util::{
        StreamExt as _,
        future::{Either, select},
    };
    use gloo_net::websocket::Message;

    const SILENCE_TIMEOUT_MS: u32 = 40_000;

    Box::pin(futures_util::stream::unfold(socket, |mut socket| async move {
        loop {
            // Create the timer inside an async block. `select` polls that block only if no frame is ready, so no timer
            // is created for frames that have already arrived.
            let silence = std::pin::pin!(async {
                gloo_timers::future::TimeoutFuture::new(SILENCE_TIMEOUT_MS).await;
            });
            let Either::Left((Some(Ok(Message::Text(text))), _)) = select(socket.next(), silence).await
            else {
                return None;
            };
            if text != r#"{"event":"heartbeat"}"# {
                return Some((text, socket));
            }
        }
    }))
}

/// Returns the URL for a WebSocket at `path` on the gateway that served this page.
#[cfg(feature = "hydrate")]
pub fn socket_url(path: &str) -> Option<String> {
    let location = web_sys::window()?.location();
    let scheme = if location.protocol().ok()? == "https:" {
        "wss"
    } else {
        "ws"
    };
    let path = crate::prefix::prefixed(path);
    Some(format!("{scheme}://{}{path}", location.host().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_up_to_the_maximum_and_start_over_after_success() {
        let mut backoff = Backoff::default();
        let waits: Vec<u32> = (0..7).map(|_| backoff.wait_ms(0.0)).collect();
        assert_eq!(waits, [250, 500, 1_000, 2_000, 4_000, 5_000, 5_000]);
        backoff.reset();
        assert_eq!(backoff.wait_ms(1.0), 188);
    }

    #[test]
    fn a_lost_link_shows_when_the_next_attempt_follows() {
        assert_eq!(Link::Lost { retry_ms: 250 }.label(), "lost, retrying");
        assert_eq!(
            Link::Lost { retry_ms: 4_000 }.label(),
            "lost, retrying in 4\u{a0}s"
        );
    }
}
