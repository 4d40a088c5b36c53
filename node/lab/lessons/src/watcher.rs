//! Passes the reports of the simulated nodes to the gateway's own code, as their admin ports would.

use std::{collections::BTreeSet, sync::Arc};

use anyhow::Result;
use wiber_api::recording::{HeldMessage, NodeMessages};
use wiber_gateway::Observer;
use wiber_protocol::status::{Fault, FaultKind, FaultStatus, Role};
use wiber_sim::host::Host;

use crate::client::{Client, TOPIC};

/// Watches one machine.
pub(crate) struct Watcher {
    pub(crate) host: Arc<Host>,
    /// The names of the nodes that this one cannot reach.
    pub(crate) cut_from: BTreeSet<String>,
    /// A fake process id: the number of times the node has started. The real process id is the same for all simulated
    /// nodes.
    pid: u32,
    /// The role and the term in the last status. `None` while the node is down.
    reported: Option<(Role, u64)>,
    messages: Vec<HeldMessage>,
}

impl Watcher {
    pub(crate) fn new(host: Arc<Host>, first_pid: u32) -> Self {
        Self {
            host,
            cut_from: BTreeSet::new(),
            pid: first_pid,
            reported: None,
            messages: Vec::new(),
        }
    }

    /// Notifies `observer` when the node has started or stopped, and reports the status when the role or the term has
    /// changed. If `is_due` is true, reports the status even without a change.
    pub(crate) fn report(&mut self, observer: &Observer, is_due: bool) -> Result<()> {
        let node = self.host.index;
        let Some(session) = self.host.replica().and(self.host.session()) else {
            if self.reported.take().is_some() {
                observer.on_node_ended(node, "power failure");
            }
            return Ok(());
        };
        let report = session.report()?;
        let before = self.reported.replace(report.role_and_term());
        if before.is_none() {
            self.pid += 1;
            observer.on_node_started(node, self.pid);
            let (observer, (_, mut trace)) = (observer.clone(), report.trace());
            tokio::spawn(async move {
                loop {
                    observer.add_trace_batch(node, trace.next_batch().await);
                }
            });
        }
        if is_due || before != self.reported {
            let mut status = report.status();
            // Add the cut links to the status here. The simulated network cuts them, so the node cannot report these
            // faults itself.
            let cut = |to: &String| Fault::new(FaultKind::Cut, &self.host.name, Some(to), 1);
            status.faults = Some(FaultStatus {
                injected: self.cut_from.iter().map(cut).collect(),
                heartbeat_ms: self.host.timings.heartbeat.as_millis().try_into()?,
            });
            status.pid = self.pid;
            observer.update_status(node, status);
        }
        Ok(())
    }

    /// Finds the client's messages in the node's log. If the node is stopped, returns the messages that the previous
    /// call found on its disk.
    pub(crate) fn read_log(&mut self, client: &Client) -> Result<NodeMessages> {
        if let Some(replica) = self.host.replica() {
            self.messages.clear();
            let end = replica.log().last().map_or(0, |(_, index)| index + 1);
            let topics = self.host.status().map_or_default(|status| status.topics);
            let stored = topics
                .iter()
                .find(|topic| topic.name == TOPIC)
                .map_or(0, |topic| topic.high_watermark);
            for entry in replica.log().read(0, end, usize::MAX)? {
                let text = String::from_utf8_lossy(&entry.bytes);
                if let Some(label) = client.published().find(|label| text.contains(label)) {
                    let is_repeat = self.messages.iter().any(|earlier| earlier.label == label);
                    let has_offset = stored > self.messages.len() as u64;
                    self.messages.push(HeldMessage {
                        label: label.to_owned(),
                        index: entry.index,
                        on_disk: self.host.disk().has_synced(&entry.bytes),
                        skipped: is_repeat && entry.index <= replica.applied_index() && !has_offset,
                    });
                }
            }
        } else {
            self.messages.retain(|message| message.on_disk);
        }
        Ok(NodeMessages {
            node: self.host.name.clone(),
            cut_from: self.cut_from.iter().cloned().collect(),
            messages: self.messages.clone(),
        })
    }
}
