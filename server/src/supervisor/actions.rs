//! The actions on nodes: start, stop, kill, restart, freeze and resume. Also stops all nodes when the gateway shuts down.
//!
//! Each action runs in its own task, so it is completed even if the client disconnects. Only one action on a node runs
//! at a time.

use std::time::Duration;

use futures_util::future::join_all;
use rustix::process::Signal;
use wiber_api::{
    service::{ActionDone, ActionReport, NodeAction, ServiceError, StartError, StartReport, StartStatus},
    view::ProcessState,
};
use wiber_protocol::config::NodeSpec;

use super::{
    LaunchError, Supervisor, identify,
    launch::START_TIMEOUT,
    process::Process,
    slot::{NodeSlot, StopRequest},
};
use crate::cluster::GatewayAction;

/// Timeout for a node to end after SIGTERM. After the timeout, the node is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a node to end after SIGKILL. It is exceeded only if the process hangs in the kernel.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of a successful start.
pub(super) enum StartOutcome {
    Started,
    AlreadyRunning,
}

impl Supervisor {
    /// Starts every member of the cluster that is not running, and the configured nodes that have never run. A removed
    /// node stays stopped. If the members are unknown, starts every configured node.
    pub(crate) async fn start_all(&self) -> StartReport {
        self.start_among(self.slots()).await
    }

    pub(super) async fn start_among(&self, mut slots: Vec<(usize, std::sync::Arc<NodeSlot>)>) -> StartReport {
        let members = self.inner.cluster.members();
        slots.retain(|(_, slot)| match &members {
            Some(members) if members.has_name(&slot.id) => true,
            Some(_) if !slot.state.borrow().is_running() && slot.lock.exists() => false,
            _ => slot.is_configured,
        });
        let starts = slots.iter().map(|(index, _)| {
            let (supervisor, index) = (self.clone(), *index);
            tokio::spawn(async move { supervisor.start_one(index).await })
        });
        let results = join_all(starts).await;
        let mut report = StartReport {
            status: StartStatus::Ok,
            started: Vec::new(),
            already_running: Vec::new(),
            errors: Vec::new(),
        };
        for ((_, slot), result) in slots.iter().zip(results) {
            let node = slot.id.clone();
            match result.unwrap_or(Err(LaunchError::Interrupted)) {
                Ok(StartOutcome::Started) => report.started.push(node),
                Ok(StartOutcome::AlreadyRunning) => report.already_running.push(node),
                Err(error) => report.errors.push(StartError {
                    node,
                    error: error.to_string(),
                }),
            }
        }
        if !report.errors.is_empty() {
            let any_runs = !(report.started.is_empty() && report.already_running.is_empty());
            report.status = if any_runs {
                StartStatus::Partial
            } else {
                StartStatus::Error
            };
        }
        report
    }

    /// Performs an action on a node.
    pub(crate) async fn act(&self, node: String, action: NodeAction) -> Result<ActionReport, ServiceError> {
        let index = self.index_of(&node)?;
        let supervisor = self.clone();
        let done = tokio::spawn(async move {
            let slot = supervisor.slot(index);
            let _guard = slot.action.lock().await;
            supervisor.act_locked(index, action).await
        });
        let action = done
            .await
            .map_err(|_| ServiceError::Unavailable(format!("The action on {node} was interrupted.")))??;
        Ok(ActionReport {
            status: "ok".to_owned(),
            node,
            action,
        })
    }

    /// Stops the nodes that were started by this gateway or by an earlier gateway that crashed. Waits until all of them
    /// have ended.
    pub(crate) async fn shutdown(&self) {
        self.inner.closing.send_replace(true);
        let stops = self.slots().into_iter().map(|(index, slot)| async move {
            let _guard = slot.action.lock().await;
            if let Err(error) = self.resume_if_frozen(index).await {
                tracing::error!("{error}");
            }
            let ours = {
                let mut current = slot.current.lock();
                current.requested = StopRequest::Shutdown;
                current.process.clone().filter(|_| current.by_gateway)
            };
            if let Some(process) = ours
                && !identify::belongs_to_other_gateway(process.pid)
                && let Err(error) = stop(&slot, &process, StopRequest::Shutdown).await
            {
                tracing::error!("{error}");
            }
        });
        join_all(stops).await;
    }

    /// Returns the position of a node. Fails if neither the configuration nor the membership contains the node.
    pub(crate) fn index_of(&self, node: &str) -> Result<usize, ServiceError> {
        let slots = self.slots();
        let found = slots.iter().find(|(_, slot)| slot.id == node);
        found.map(|(index, _)| *index).ok_or_else(|| {
            let configured = slots.iter().filter(|(_, slot)| slot.is_configured);
            let known: Vec<_> = configured.map(|(_, slot)| slot.id.as_str()).collect();
            ServiceError::UnknownNode(format!(
                "There is no node {node}; cluster.yaml names {}.",
                known.join(", ")
            ))
        })
    }

    /// Returns the name and the address of a node. Fails if the node is not running.
    pub(crate) fn running_spec(&self, node: &str) -> Result<NodeSpec, ServiceError> {
        let slot = self.slot(self.index_of(node)?);
        if !slot.state.borrow().is_running() {
            return Err(ServiceError::WrongState(format!("{node} is not running.")));
        }
        Ok(slot.spec())
    }

    async fn act_locked(&self, index: usize, action: NodeAction) -> Result<ActionDone, ServiceError> {
        let slot = &*self.slot(index);
        let id = &slot.id;
        self.adopt_by_lock(index);
        if self.suppress_restart(slot, action) {
            return Ok(ActionDone::Stopped);
        }
        match action {
            NodeAction::Start => match self.start_locked(index).await {
                Ok(StartOutcome::Started) => Ok(ActionDone::Started),
                Ok(StartOutcome::AlreadyRunning) => {
                    Err(ServiceError::WrongState(format!("{id} is already running.")))
                }
                Err(error) => Err(ServiceError::Unavailable(format!("{id} did not start: {error}"))),
            },
            NodeAction::Kill => {
                kill(slot, &self.running_process(index)?, StopRequest::Kill).await?;
                Ok(ActionDone::Killed)
            }
            NodeAction::Freeze => {
                self.set_frozen(index, &self.running_process(index)?, true)
                    .await?;
                Ok(ActionDone::Frozen)
            }
            NodeAction::Resume => {
                self.set_frozen(index, &self.running_process(index)?, false)
                    .await?;
                Ok(ActionDone::Resumed)
            }
            NodeAction::Stop => {
                self.resume_if_frozen(index).await?;
                stop(slot, &self.running_process(index)?, StopRequest::Stop).await?;
                Ok(ActionDone::Stopped)
            }
            NodeAction::Restart => {
                if let Some(refusal) = slot.start_refusal() {
                    return Err(ServiceError::WrongState(format!("{refusal}.")));
                }
                let was_running = self.running_process(index).ok();
                if let Some(process) = &was_running {
                    kill(slot, process, StopRequest::Kill).await?;
                } else if slot.state.borrow().is_running() {
                    return Err(remote_node_error(slot));
                }
                match self.start_locked(index).await {
                    Ok(_) if was_running.is_some() => Ok(ActionDone::Restarted),
                    Ok(_) => Ok(ActionDone::Started),
                    Err(error) => Err(ServiceError::Unavailable(format!("{id} did not start: {error}"))),
                }
            }
        }
    }

    /// Returns the running process of a node. Fails if no such process is known on this machine.
    fn running_process(&self, index: usize) -> Result<Process, ServiceError> {
        let slot = &*self.slot(index);
        self.adopt_by_lock(index);
        match slot.process() {
            Some(process) => Ok(process),
            None if slot.state.borrow().is_running() => Err(remote_node_error(slot)),
            None => Err(ServiceError::WrongState(format!("{} is not running.", slot.id))),
        }
    }

    async fn start_one(&self, index: usize) -> Result<StartOutcome, LaunchError> {
        let slot = self.slot(index);
        let _guard = slot.action.lock().await;
        self.start_locked(index).await
    }

    /// Starts a node and waits until its admin port answers.
    pub(super) async fn start_locked(&self, index: usize) -> Result<StartOutcome, LaunchError> {
        let slot = &*self.slot(index);
        self.adopt_by_lock(index);
        let mut state = slot.state.subscribe();
        if state.borrow_and_update().is_running() {
            return Ok(StartOutcome::AlreadyRunning);
        }
        if let Some(refusal) = slot.start_refusal() {
            return Err(refusal);
        }
        if *self.inner.closing.borrow() {
            return Err(LaunchError::ShuttingDown);
        }
        let launcher = &self.inner.launcher;
        let child = launcher.spawn(&slot.id);
        let started = child.and_then(|child| Process::from_child(child).map_err(LaunchError::Watch));
        let process = started.inspect_err(|error| {
            let action = GatewayAction::StartFailed {
                why: error.to_string(),
            };
            self.inner.cluster.record_action(index, &action);
        })?;
        let pid = process.pid;
        if self.assign_process(index, process, true, 0) {
            self.inner
                .cluster
                .record_action(index, &GatewayAction::Started { pid });
        }
        let settled =
            state.wait_for(|state| !matches!(state, ProcessState::Starting { .. } | ProcessState::Stopped));
        let mut closing = self.inner.closing.subscribe();
        let settled = tokio::select! {
            settled = tokio::time::timeout(START_TIMEOUT, settled) => settled,
            _ = closing.wait_for(|closing| *closing) => return Err(LaunchError::ShuttingDown),
        };
        match settled {
            Ok(Ok(state)) => match &*state {
                ProcessState::Exited { how, .. } => {
                    let cause = slot.exit_cause.lock().clone();
                    Err(LaunchError::Exited(cause.unwrap_or_else(|| how.clone())))
                }
                _ => Ok(StartOutcome::Started),
            },
            _ => Err(LaunchError::NoAnswer {
                pid,
                port: slot.spec().admin_port(),
            }),
        }
    }
}

/// Returns the error for a running node that the gateway cannot stop.
fn remote_node_error(slot: &NodeSlot) -> ServiceError {
    let NodeSpec { id, host, .. } = &slot.spec();
    ServiceError::WrongState(if slot.is_local() {
        format!(
            "{id} answers on {host}, but its process on this machine is unknown: stop it where it was started."
        )
    } else {
        format!("{id} runs on {host}, not on this machine: stop or start it there.")
    })
}

/// Sends SIGKILL to the process and waits until it has ended.
async fn kill(slot: &NodeSlot, process: &Process, requested: StopRequest) -> Result<(), ServiceError> {
    signal(slot, process, Signal::KILL, requested)?;
    if ends_within(slot, process, KILL_TIMEOUT).await {
        return Ok(());
    }
    let id = &slot.id;
    Err(ServiceError::Unavailable(format!(
        "{id} (process {}) was killed but has not ended yet.",
        process.pid
    )))
}

/// Sends SIGTERM to the process and waits until it has ended. If that takes longer than [`STOP_TIMEOUT`], sends
/// SIGKILL.
async fn stop(slot: &NodeSlot, process: &Process, requested: StopRequest) -> Result<(), ServiceError> {
    signal(slot, process, Signal::TERM, requested)?;
    if ends_within(slot, process, STOP_TIMEOUT).await {
        return Ok(());
    }
    tracing::warn!(
        node = slot.id,
        pid = process.pid,
        "the node did not stop in time; killing it"
    );
    kill(slot, process, StopRequest::KillAfterStop).await
}

fn signal(
    slot: &NodeSlot,
    process: &Process,
    signal: Signal,
    requested: StopRequest,
) -> Result<(), ServiceError> {
    let before = std::mem::replace(&mut slot.current.lock().requested, requested);
    process.signal(signal).map_err(|error| {
        slot.current.lock().requested = before;
        let id = &slot.id;
        ServiceError::WrongState(format!(
            "Cannot send a signal to {id} (process {}): {error}.",
            process.pid
        ))
    })
}

/// Waits until the process has ended and the supervisor has noticed the end. Returns false if this takes longer than
/// `within`.
async fn ends_within(slot: &NodeSlot, process: &Process, within: Duration) -> bool {
    let mut state = slot.state.subscribe();
    let ended = async {
        process.wait_for_exit().await;
        // An error is impossible, because the slot keeps the sender of the state.
        let _ = state.wait_for(|state| pid_of(state) != Some(process.pid)).await;
    };
    tokio::time::timeout(within, ended).await.is_ok()
}

fn pid_of(state: &ProcessState) -> Option<u32> {
    match state {
        ProcessState::Starting { pid } | ProcessState::Running { pid, .. } => Some(*pid),
        ProcessState::Stopped | ProcessState::Exited { .. } => None,
    }
}
