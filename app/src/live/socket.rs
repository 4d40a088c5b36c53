//! Keeps the live view current. Opens the WebSocket `/live/cluster` and applies its frames. Reopens the WebSocket if it
//! closes, if no frame arrives in time, or if a change is missing. Runs only in the browser.

use std::{cell::RefCell, rc::Rc};

use futures_util::{StreamExt, future::Either};
use gloo_net::websocket::{Message, futures::WebSocket};
use gloo_timers::future::TimeoutFuture;
use leptos::{prelude::*, task::spawn_local};

use super::{
    Connection, Live, RATE_SAMPLES,
    pace::{Pace, Paint},
};
use crate::{
    reconnect::{Backoff, socket_url},
    view::{HEARTBEAT_MS, LiveFrame},
};

/// If no frame arrives within this time (four heartbeat intervals), the connection counts as lost.
#[expect(clippy::cast_possible_truncation, reason = "a second")]
const FRAME_TIMEOUT_MS: u32 = 4 * HEARTBEAT_MS as u32;
/// The interval between two samples of the commit rate.
const SAMPLE_MS: f64 = 1_000.0;
/// The interval at which the ages on the page are updated, in milliseconds.
const TICK_MS: u32 = 250;

/// Starts the tasks that read the WebSocket and advance the gateway's clock. They run as long as the page is open.
pub(super) fn keep_current(live: Live) {
    #[expect(clippy::cast_possible_truncation, reason = "minutes, less than a day of them")]
    live.utc_offset_min
        .set(-js_sys::Date::new_0().get_timezone_offset() as i32);
    spawn_local(async move {
        let pace = Rc::new(RefCell::new(Pace::default()));
        let mut backoff = Backoff::default();
        loop {
            match read_frames(live, &pace).await {
                // Only a change is missing. The connection still works, so it is not shown as lost.
                End::Gap => backoff.reset(),
                End::Lost { had_worked } => {
                    if had_worked {
                        backoff.reset();
                    }
                    live.connection.set(Connection::Lost);
                }
            }
            TimeoutFuture::new(backoff.wait_ms(js_sys::Math::random())).await;
        }
    });
    spawn_local(tick(live));
}

/// The reason why the WebSocket has to be reopened.
enum End {
    /// A change is missing, so the page needs a new snapshot.
    Gap,
    /// The connection failed. `had_worked` is true if frames had arrived before and all of them were readable.
    Lost { had_worked: bool },
}

/// Opens the WebSocket and applies its frames until the connection fails or a change is missing.
async fn read_frames(live: Live, pace: &Rc<RefCell<Pace>>) -> End {
    let Some(mut socket) = socket_url("/live/cluster").and_then(|url| WebSocket::open(&url).ok()) else {
        return End::Lost { had_worked: false };
    };
    let mut had_worked = false;
    loop {
        let timeout = TimeoutFuture::new(FRAME_TIMEOUT_MS);
        let message = match futures_util::future::select(socket.next(), timeout).await {
            Either::Left((Some(Ok(Message::Text(text))), _)) => text,
            Either::Left((Some(Ok(Message::Bytes(_))), _)) => continue,
            Either::Left((Some(Err(_)) | None, _)) | Either::Right(_) => return End::Lost { had_worked },
        };
        match serde_json::from_str::<LiveFrame>(&message) {
            Ok(LiveFrame::Snapshot { view }) => live.take_snapshot(view),
            Ok(LiveFrame::Change { seq, at_ms, change }) => {
                if live.take_change(seq, at_ms, change).is_err() {
                    return End::Gap;
                }
                paint_in_time(live, pace);
            }
            Err(error) => {
                leptos::logging::warn!("unreadable frame on /live/cluster, reconnecting: {error}");
                return End::Lost { had_worked: false };
            }
        }
        had_worked = true;
        if live.connection.get_untracked() != Connection::Live {
            live.connection.set(Connection::Live);
        }
    }
}

/// Repaints the page now or later, as [`Pace`] decides.
fn paint_in_time(live: Live, pace: &Rc<RefCell<Pace>>) {
    // A hidden page is not repainted. When the page becomes visible again, the next frame repaints it.
    if live.paused.get_untracked() || document().hidden() {
        return;
    }
    let urgent = live.is_urgent();
    let decided = pace.borrow_mut().decide(monotonic_ms(), urgent);
    match decided {
        Paint::Now => live.paint(),
        Paint::After { ms } => {
            let pace = Rc::clone(pace);
            spawn_local(async move {
                #[expect(
                    clippy::cast_possible_truncation,
                    clippy::cast_sign_loss,
                    reason = "at most 250"
                )]
                TimeoutFuture::new(ms.ceil() as u32).await;
                pace.borrow_mut().painted(monotonic_ms());
                if !live.paused.get_untracked() {
                    live.paint();
                }
            });
        }
        Paint::TimerSet => {}
    }
}

/// Advances the estimate of the gateway's clock between two frames, and samples the commit rate once a second.
async fn tick(live: Live) {
    let mut base_ms = monotonic_ms();
    let mut heard_at_ms = live.heard_at_ms.get_untracked();
    let mut sampled_ms = base_ms;
    loop {
        TimeoutFuture::new(TICK_MS).await;
        let monotonic_now_ms = monotonic_ms();
        if monotonic_now_ms - sampled_ms >= SAMPLE_MS && live.connection.get_untracked() == Connection::Live {
            sampled_ms = monotonic_now_ms;
            if !live.paused.get_untracked() {
                live.seconds_shown.update(|seconds| *seconds += 1);
            }
            let rate = live.view.with_value(|view| view.records_per_s);
            live.rates.update(|rates| {
                rates.push_back(rate);
                let excess = rates.len().saturating_sub(RATE_SAMPLES);
                rates.drain(..excess);
            });
        }
        let heard_now_ms = live.heard_at_ms.get_untracked();
        if heard_now_ms == heard_at_ms {
            #[expect(
                clippy::cast_possible_truncation,
                reason = "milliseconds since the page was opened"
            )]
            live.now_ms.set(heard_at_ms + (monotonic_now_ms - base_ms) as i64);
        } else {
            heard_at_ms = heard_now_ms;
            base_ms = monotonic_now_ms;
        }
    }
}

fn monotonic_ms() -> f64 {
    web_sys::window()
        .and_then(|window| window.performance())
        .map_or(0.0, |performance| performance.now())
}
