//! The signals that stop a node.

use std::{io, os::unix::process::parent_id, time::Duration};

use tokio::signal::unix::{Signal, SignalKind, signal};
use wiber_net::hangup::Hangup;
use wiber_protocol::lock::StartedBy;

use crate::nats;

/// After SIGUSR2, NATS clients have this long to move to another node.
const DRAIN_TIME: Duration = Duration::from_secs(10);
/// The node waits this long before it stops, so that its NATS clients receive the notice that it is stopping (lame duck
/// mode).
const NOTICE_TIME: Duration = Duration::from_millis(50);
/// How long an exiting process waits for threads that are blocked on the disk.
const EXIT_TIME: Duration = Duration::from_secs(3);
const DRAIN_SIGNAL: &str = "SIGUSR2";

/// The node's signal handlers. From the moment this value is created, incoming signals are queued until [`Self::next`]
/// returns them.
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    quit: Signal,
    drain: Signal,
    hangup: Hangup,
    /// The process id of the gateway that started this process, if a gateway did.
    gateway: Option<u32>,
}

impl Signals {
    pub(super) fn new(started_by: StartedBy) -> io::Result<Self> {
        wiber_net::signals::ignore(
            SignalKind::user_defined1(),
            "SIGUSR1",
            |text| tracing::warn!(target: "node", "{text}"),
        )?;
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            quit: signal(SignalKind::quit())?,
            drain: signal(SignalKind::user_defined2())?,
            hangup: Hangup::new()?,
            gateway: (started_by == StartedBy::Gateway).then(parent_id),
        })
    }

    /// Waits for a signal, and returns its name.
    pub(super) async fn next(&mut self) -> &'static str {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return "SIGTERM",
                _ = self.interrupt.recv() => return "SIGINT",
                _ = self.quit.recv() => return "SIGQUIT",
                _ = self.drain.recv() => return DRAIN_SIGNAL,
                () = self.hangup.recv() => {}
            }
            // Ignore the first SIGHUP after the gateway has exited, because the node must outlive the gateway. The
            // kernel sends that signal (and SIGCONT) if the gateway crashes while the node is frozen.
            if self.gateway.take_if(|gateway| *gateway != parent_id()).is_none() {
                return "SIGHUP";
            }
            tracing::warn!(target: "node", "ignored one SIGHUP, because the gateway that started this node has ended");
        }
    }

    /// Waits for a signal, and then tells the NATS clients to leave.
    pub(super) async fn await_stop(mut self, nats: nats::Info) {
        let name = self.next().await;
        tracing::info!(target: "node", "stopping because of {name}");
        if nats.is_configured {
            nats.lame_duck.cancel();
            if name == DRAIN_SIGNAL {
                tracing::info!(target: "nats", "lame duck mode: told the NATS clients to leave, stopping in {DRAIN_TIME:?}");
                // Any other signal ends the wait early.
                drop(
                    tokio::time::timeout(DRAIN_TIME, async { while self.next().await == DRAIN_SIGNAL {} })
                        .await,
                );
            }
            nats.last_call.cancel();
            tokio::time::sleep(NOTICE_TIME).await;
        }
    }
}

/// Exits the process with `code` after `EXIT_TIME`, unless it has exited by then. A normal exit can hang: dropping the
/// runtime, the log or the Lamport clock waits for their threads, and a thread that is blocked on a hung disk never
/// finishes.
pub(super) fn exit_soon(code: u8) {
    let exit = move || {
        #[allow(clippy::disallowed_methods, reason = "the runtime may be gone")]
        std::thread::sleep(EXIT_TIME);
        std::process::exit(code.into())
    };
    if let Err(error) = std::thread::Builder::new().name("exit".to_owned()).spawn(exit) {
        tracing::warn!(target: "node", "cannot limit the wait for the disk: {error}");
    }
}

/// Ends the process on SIGTERM or SIGINT. Used while the main thread is opening the data folder and cannot handle
/// signals.
pub(super) async fn exit_on_early_signal() -> io::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    tokio::time::sleep(EXIT_TIME * 2).await;
    super::cli::print_to_stderr("stopped while it was still opening the data folder");
    std::process::exit(1)
}
