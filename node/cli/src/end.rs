//! Stops a command when the process receives a signal.

use std::io;

use futures_util::future::OptionFuture;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    time::{Instant, sleep_until},
};
use wiber_net::hangup::Hangup;

/// Catches SIGINT, SIGTERM, SIGQUIT and SIGHUP. For commands that run until they are stopped, such as `wiber sub`.
///
/// While this value exists, these signals do not end the process. Instead, they make [`Self::run_until_signal`] return.
pub(crate) struct ShutdownSignals {
    signals: [Signal; 3],
    hangup: Hangup,
    /// At this time, the command ends as if it had received a signal. The field is then reset to `None`.
    pub(crate) deadline: Option<Instant>,
    /// Whether the command has reached a node.
    pub(crate) has_connected: bool,
}

impl ShutdownSignals {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            signals: [
                signal(SignalKind::interrupt())?,
                signal(SignalKind::terminate())?,
                signal(SignalKind::quit())?,
            ],
            hangup: Hangup::new()?,
            deadline: None,
            has_connected: false,
        })
    }

    /// Runs a future to its end. Returns `None` if a signal arrives first.
    pub(crate) async fn run_until_signal<T>(&mut self, what: impl Future<Output = T>) -> Option<T> {
        let [interrupt, terminate, quit] = &mut self.signals;
        tokio::select! {
            biased;
            _ = interrupt.recv() => None,
            _ = terminate.recv() => None,
            _ = quit.recv() => None,
            () = self.hangup.recv() => None,
            Some(()) = OptionFuture::from(self.deadline.map(sleep_until)) => {
                self.deadline = None;
                None
            }
            done = what => Some(done),
        }
    }
}

/// Catches Ctrl-C. For commands that print a summary when they are interrupted, such as `wiber pub`.
///
/// While this value exists, Ctrl-C does not end the process. Instead, it makes [`Self::run_until_ctrl_c`] return.
pub(crate) struct Interrupt {
    signal: Signal,
    has_come: bool,
}

impl Interrupt {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            signal: signal(SignalKind::interrupt())?,
            has_come: false,
        })
    }

    pub(crate) fn was_pressed(&self) -> bool {
        self.has_come
    }

    /// Runs a future to its end. Returns `None` if Ctrl-C is pressed first.
    pub(crate) async fn run_until_ctrl_c<T>(&mut self, what: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = self.signal.recv() => {
                self.has_come = true;
                None
            }
            done = what => Some(done),
        }
    }
}
