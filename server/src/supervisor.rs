//! Supervises the node processes: starts and stops them, finds the nodes that were started without this gateway, and
//! notices at once when a node ends.
//!
//! Every node has a [`NodeSlot`], which holds the node's process. Members that the gateway's `cluster.yaml` lacks get a
//! slot, too, but the gateway cannot start them. The gateway learns about a node's process in one of three ways:
//!
//! - The gateway starts the process itself.
//! - The lock file in the node's data directory contains the process id.
//! - The node's admin port reports the process id ([`Supervisor::admin_port_answered`]).
//!
//! All changes are reported to the [`Cluster`], so that the page and the HTTP API show the same state.

mod actions;
mod first_start;
mod freeze;
mod handle;
mod identify;
mod launch;
mod lock;
mod process;
mod restart;
mod slot;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use parking_lot::RwLock;
use tokio::sync::watch;
use wiber_api::view::ProcessState;
use wiber_protocol::{
    config::{ClusterConfig, NodeSpec},
    lock::StartedBy,
};

use self::{
    launch::LaunchError,
    lock::LockFile,
    process::Process,
    slot::{CurrentProcess, NodeSlot, StopRequest},
};
use crate::cluster::{Cluster, GatewayAction, now_ms};

pub(crate) use self::{first_start::NodesStarted, launch::Launcher, slot::is_this_machine};

/// The pause between two checks of the lock files. Only the files of nodes without a known process are checked.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The supervisor of all node processes. Clones share its state.
#[derive(Clone)]
pub(crate) struct Supervisor {
    inner: Arc<Inner>,
}

struct Inner {
    /// The configured nodes in the order of `cluster.yaml`, followed by the members that the file lacks. A slot's index
    /// never changes.
    slots: RwLock<Vec<Arc<NodeSlot>>>,
    launcher: Launcher,
    cluster: Cluster,
    /// Set to true when the gateway shuts down. No node is started after that.
    closing: watch::Sender<bool>,
}

impl Supervisor {
    /// Starts nodes with `--allow-faults` from now on.
    pub(crate) fn allow_faults(&self) {
        self.inner
            .launcher
            .allow_faults
            .store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Finds the nodes that are already running. Starts a task that also finds nodes that users start later by hand.
    pub(crate) fn new(config: &ClusterConfig, launcher: Launcher, cluster: Cluster) -> Self {
        let slot = |spec: &NodeSpec| {
            let lock = LockFile::new(&launcher.data_root, &spec.id);
            Arc::new(NodeSlot::new(spec.clone(), lock, true))
        };
        let slots: Vec<_> = config.nodes.iter().map(slot).collect();
        let is_playground = std::env::var_os(wiber_protocol::status::FAULTS_KEY_VARIABLE).is_some();
        for (index, slot) in slots.iter().enumerate() {
            if let Some(reason) = slot.start_refusal() {
                cluster.set_start_refusal(index, Some(format!("{reason}.")));
            } else if is_playground || !slot.lock.exists() {
                cluster.mark_initially_idle(index);
            }
        }
        let closing = watch::channel(false).0;
        let supervisor = Self {
            inner: Arc::new(Inner {
                slots: RwLock::new(slots),
                launcher,
                cluster,
                closing,
            }),
        };
        supervisor.adopt_by_locks();
        tokio::spawn(supervisor.clone().poll_locks());
        supervisor
    }

    /// Adds a member that `cluster.yaml` lacks. Returns its position, which is the same in the cluster view.
    pub(crate) async fn add(&self, spec: NodeSpec) -> usize {
        let lock = LockFile::new(&self.inner.launcher.data_root, &spec.id);
        // Create the slot on the blocking pool, because `NodeSlot::new` looks up the host name.
        let slot = tokio::task::spawn_blocking(move || Arc::new(NodeSlot::new(spec, lock, false)));
        let slot = slot.await.expect("looking up a host name does not panic");
        let index = {
            let mut slots = self.inner.slots.write();
            slots.push(Arc::clone(&slot));
            self.inner.cluster.add_node(&slot.spec())
        };
        if let Some(reason) = slot.start_refusal() {
            self.inner
                .cluster
                .set_start_refusal(index, Some(format!("{reason}.")));
        }
        index
    }

    /// Gives a node another address.
    pub(crate) async fn move_to(&self, index: usize, spec: NodeSpec) {
        let slot = self.slot(index);
        self.inner.cluster.move_node(index, &spec);
        let moved = tokio::task::spawn_blocking(move || slot.move_to(spec));
        moved.await.expect("looking up a host name does not panic");
        let refusal = self.slot(index).start_refusal();
        self.inner
            .cluster
            .set_start_refusal(index, refusal.map(|reason| format!("{reason}.")));
    }

    /// Removes a node that [`Self::add`] has added. Its process is left alone.
    pub(crate) fn remove(&self, index: usize) {
        self.slot(index).is_removed.store(true, Ordering::Relaxed);
        self.inner.cluster.remove_node(index);
    }

    /// Returns the slots of all nodes that were not removed, with their positions.
    fn slots(&self) -> Vec<(usize, Arc<NodeSlot>)> {
        let slots = self.inner.slots.read();
        let all = slots.iter().cloned().enumerate();
        all.filter(|(_, slot)| !slot.is_removed.load(Ordering::Relaxed))
            .collect()
    }

    fn slot(&self, index: usize) -> Arc<NodeSlot> {
        Arc::clone(&self.inner.slots.read()[index])
    }

    /// Returns the name and the address of a node.
    pub(crate) fn spec(&self, index: usize) -> NodeSpec {
        self.slot(index).spec()
    }

    /// Returns a receiver for the state of a node's process. `index` is the position of the node.
    pub(crate) fn state(&self, index: usize) -> watch::Receiver<ProcessState> {
        self.slot(index).state.subscribe()
    }

    /// Waits until a node's process has ended. For a node on another machine, waits until the node no longer answers.
    pub(crate) async fn wait_until_ended(&self, node: &str) {
        if let Ok(index) = self.index_of(node) {
            // An error is impossible, because the slot keeps the sender of the state.
            let _ = self.state(index).wait_for(|state| !state.is_running()).await;
        }
    }

    /// Returns whether this gateway is responsible for stopping or restarting at least one node. It is responsible only
    /// for nodes that a gateway started.
    pub(crate) fn has_own_nodes(&self) -> bool {
        self.slots().iter().any(|(_, slot)| {
            let current = slot.current.lock();
            current.by_gateway && (current.process.is_some() || self.inner.launcher.restart_nodes)
        })
    }

    /// Returns whether the node is configured to run on this machine.
    pub(crate) fn is_local(&self, index: usize) -> bool {
        self.slot(index).is_local()
    }

    /// Records that the process `pid` answered on the node's admin port. Returns false if the caller must ignore the
    /// answer. That is the case if the node already has another process, if the node is being started, or if the
    /// process belongs to another gateway.
    pub(crate) fn admin_port_answered(&self, index: usize, pid: u32) -> bool {
        let slot = self.slot(index);
        let known = slot.current.lock().process.as_ref().map(|process| process.pid);
        match known {
            Some(known) if known != pid => return false,
            Some(_) => {}
            None => {
                // Give up if an action on the node is in progress; `adopt_by_locks` explains why. The caller then
                // reconnects and tries again.
                let Ok(_no_action) = slot.action.try_lock() else {
                    return false;
                };
                let holder = slot.lock.holder().filter(|holder| holder.pid == pid);
                if holder.is_none()
                    && self.inner.launcher.starts_nodes
                    && slot.is_local()
                    && identify::has_other_data_root(pid, &slot.id, &self.inner.launcher.data_root)
                {
                    return false;
                }
                let is_ours =
                    slot.is_local() && (holder.is_some() || identify::was_started_as(pid, &slot.id));
                let by_gateway = holder.is_some_and(|holder| holder.started_by == StartedBy::Gateway);
                if !(is_ours && self.adopt(index, pid, by_gateway)) {
                    self.mark_running_elsewhere(index, pid);
                    return true;
                }
            }
        }
        let by_gateway = {
            let current = slot.current.lock();
            if current.process.as_ref().is_none_or(|process| process.pid != pid) {
                return false;
            }
            current.by_gateway
        };
        self.set_state(index, ProcessState::Running { pid, by_gateway });
        true
    }

    /// Marks a running node as ended, because its admin port does not answer. Does nothing if the gateway watches the
    /// node's process.
    pub(crate) fn admin_port_unreachable(&self, index: usize) {
        let slot = self.slot(index);
        let is_lost = slot.current.lock().process.is_none() && slot.state.borrow().is_running();
        if is_lost {
            let how = format!("no longer answers on {}", slot.spec().host);
            self.inner.cluster.record_action(
                index,
                &GatewayAction::Silent {
                    host: slot.spec().host,
                },
            );
            self.set_state(
                index,
                ProcessState::Exited {
                    how,
                    at_ms: now_ms(),
                    expected: false,
                },
            );
        }
    }

    async fn poll_locks(self) {
        let mut closing = self.inner.closing.subscribe();
        loop {
            self.adopt_by_locks();
            tokio::select! {
                () = crate::periods::await_period(LOCK_POLL_INTERVAL) => {}
                _ = closing.wait_for(|closing| *closing) => return,
            }
        }
    }

    fn adopt_by_locks(&self) {
        for (index, slot) in self.slots() {
            // Skip a node while an action on it is running. During a start, the new process can take its lock file
            // before it is assigned to the node. It would then look like a process that an earlier gateway left behind.
            if let Ok(_no_action) = slot.action.try_lock() {
                self.adopt_by_lock(index);
                self.check_frozen(index);
            }
        }
    }

    /// If the node has no known process, adopts the process that holds the node's lock file.
    fn adopt_by_lock(&self, index: usize) {
        let slot = self.slot(index);
        if slot.is_local()
            && slot.process().is_none()
            && let Some(holder) = slot.lock.holder()
        {
            self.adopt(index, holder.pid, holder.started_by == StartedBy::Gateway);
        }
    }

    /// Assigns the process `pid` to a node, unless the node already has a process. Returns false if the process is not
    /// running, or if the gateway lacks permission to signal it.
    fn adopt(&self, index: usize, pid: u32, by_gateway: bool) -> bool {
        let Ok(process) = Process::adopt(pid) else {
            return false;
        };
        let old_stderr_bytes = self.inner.launcher.stderr_bytes(&self.slot(index).id);
        if self.assign_process(index, process, by_gateway, old_stderr_bytes) {
            self.inner
                .cluster
                .record_action(index, &GatewayAction::Found { pid, by_gateway });
        }
        true
    }

    /// Marks a node as running in a process that this gateway cannot signal, for example on another machine.
    fn mark_running_elsewhere(&self, index: usize, pid: u32) {
        let state = ProcessState::Running {
            pid,
            by_gateway: false,
        };
        if *self.slot(index).state.borrow() != state {
            self.inner.cluster.record_action(
                index,
                &GatewayAction::Found {
                    pid,
                    by_gateway: false,
                },
            );
        }
        self.set_state(index, state);
    }

    /// Assigns a process to the node and starts a task that waits for the end of the process. Returns false if the node
    /// already has a process.
    fn assign_process(
        &self,
        index: usize,
        process: Process,
        by_gateway: bool,
        old_stderr_bytes: u64,
    ) -> bool {
        let slot = self.slot(index);
        let pid = process.pid;
        {
            let mut current = slot.current.lock();
            if current.process.is_some() {
                return false;
            }
            *current = CurrentProcess {
                process: Some(process.clone()),
                by_gateway,
                requested: StopRequest::None,
                is_frozen: false,
                old_stderr_bytes,
            };
        }
        slot.restarts.lock().is_planned = false;
        self.set_state(index, ProcessState::Starting { pid });
        let supervisor = self.clone();
        tokio::spawn(async move {
            let exit = process.wait_for_exit().await;
            supervisor.on_process_exit(index, exit);
        });
        true
    }

    fn on_process_exit(&self, index: usize, exit: process::Exit) {
        let slot = self.slot(index);
        let ended = std::mem::take(&mut *slot.current.lock());
        let expected = ended.requested != StopRequest::None;
        let cause = if ended.by_gateway {
            self.inner
                .launcher
                .exit_cause(&slot.id, exit, ended.old_stderr_bytes)
        } else {
            None
        };
        let how = ended.requested.describe(exit, cause.as_deref());
        *slot.exit_cause.lock() = cause;
        let never_ran = matches!(*slot.state.borrow(), ProcessState::Starting { .. });
        let action = if never_ran && !expected {
            GatewayAction::StartFailed { why: how.clone() }
        } else {
            GatewayAction::Ended {
                how: how.clone(),
                expected,
            }
        };
        self.inner.cluster.record_action(index, &action);
        // Do not restart after exit status 0, because a node exits that way only if somebody asked it to stop.
        if ended.by_gateway && !expected && !matches!(exit, process::Exit::Status(status) if status.success())
        {
            self.restart_later(index);
        }
        self.set_state(
            index,
            ProcessState::Exited {
                how,
                at_ms: now_ms(),
                expected,
            },
        );
    }

    fn set_state(&self, index: usize, state: ProcessState) {
        self.inner.cluster.set_process_state(index, state.clone());
        self.slot(index).state.send_if_modified(|known| {
            let changed = *known != state;
            *known = state;
            changed
        });
    }
}
