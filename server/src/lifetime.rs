//! Runs the gateway's process until something ends it: a signal, a closed terminal, a refused login, or the end of `wiber up`.

use std::{
    future::pending,
    io::{self, Write as _},
    process::ExitCode,
};

use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::oneshot,
};
use tokio_util::sync::CancellationToken;
use wiber_net::{hangup::Hangup, signals};
use wiber_protocol::{address::host_and_port, config::NodeSpec};

use crate::{
    gateway::{Gateway, LifetimeOptions},
    supervisor::NodesStarted,
};

/// The signals that shut the gateway down. While this value exists, they do not end the process.
pub(crate) struct Lifetime {
    interrupt: Signal,
    terminate: Signal,
    quit: Signal,
    hangup: Hangup,
}

impl Lifetime {
    pub(crate) fn new() -> io::Result<Self> {
        signals::ignore(SignalKind::user_defined1(), "SIGUSR1", |text| {
            tracing::warn!("{text}");
        })?;
        signals::ignore(SignalKind::user_defined2(), "SIGUSR2", |text| {
            tracing::warn!("{text}");
        })?;
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            quit: signal(SignalKind::quit())?,
            hangup: Hangup::new()?,
        })
    }

    /// Runs the gateway, shuts it down, and returns the exit code.
    pub(crate) async fn run(
        mut self,
        gateway: Gateway,
        options: LifetimeOptions,
    ) -> anyhow::Result<ExitCode> {
        let closing = CancellationToken::new();
        let (tell, started) = options.start_nodes.then(oneshot::channel).unzip();
        let running = tokio::spawn(gateway.run(closing.clone(), tell));
        let mut code = ExitCode::SUCCESS;
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = self.quit.recv() => {}
            () = self.hangup.recv() => {}
            () = stdin_closed(), if options.until_stdin_closes => {}
            () = closing.cancelled() => code = ExitCode::FAILURE,
            error = report_start(started) => {
                tracing::error!("{error}");
                code = ExitCode::FAILURE;
            }
        }
        tracing::info!(
            "shutting down: stopping the nodes that a gateway started (send the signal again to exit at once)"
        );
        closing.cancel();
        // Do not treat SIGHUP as a second signal, because closing a terminal sends it twice: once from the terminal and
        // once from its shell.
        tokio::select! {
            ended = running => ended?,
            _ = self.interrupt.recv() => code = ExitCode::FAILURE,
            _ = self.terminate.recv() => code = ExitCode::FAILURE,
        }
        Ok(code)
    }
}

async fn stdin_closed() {
    // An error also means that stdin is closed.
    let _ = tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await;
}

/// Waits until the nodes have started, and prints the line `Nodes: …`. `wiber up` waits for that line. Returns the
/// error text if the start failed, and otherwise never returns.
async fn report_start(started: Option<oneshot::Receiver<NodesStarted>>) -> String {
    if let Some(started) = started {
        let named = |node: &NodeSpec| format!("{} at {}", node.id, host_and_port(&node.host, node.port));
        let nodes = match started.await {
            Ok(Ok(nodes)) if nodes.is_empty() => "none on this machine".to_owned(),
            Ok(Ok(nodes)) => nodes.iter().map(named).collect::<Vec<_>>().join(", "),
            Ok(Err(first)) => return format!("no node started; {}: {}", first.node, first.error),
            Err(_) => return "the task that starts the nodes failed".to_owned(),
        };
        // An error is ignored, because standard output may be closed.
        crate::logging::print(move || drop(writeln!(io::stdout(), "Nodes: {nodes}"))).await;
    }
    pending().await
}
