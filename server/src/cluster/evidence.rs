//! Passes the nodes' raw reports to the invariant checks and to the activity history, and adds the findings to the
//! view.

use wiber_api::{activity::ActivityReport, invariants::InvariantsReport};
use wiber_protocol::{event::TraceBatch, status::NodeStatus};

use super::Cluster;
use crate::{activity::History, invariants::Checker};

#[derive(Default)]
pub(super) struct ReportAnalysis {
    checker: Checker,
    history: History,
}

impl ReportAnalysis {
    pub(super) fn on_disconnect(&mut self, node: usize) {
        self.checker.on_disconnect(node);
        self.history.on_disconnect(node);
    }

    pub(super) fn remove(&mut self, node: usize) {
        self.checker.remove(node);
        self.history.remove(node);
    }
}

impl Cluster {
    pub(crate) fn invariants(&self) -> InvariantsReport {
        self.inner.evidence.lock().checker.report()
    }

    pub(crate) fn activity(&self) -> ActivityReport {
        self.inner.evidence.lock().history.report(self.now_ms())
    }

    /// Evaluates a status, and returns it without the fields that browsers do not need.
    pub(super) fn examine_status(&self, node: usize, mut status: NodeStatus) -> NodeStatus {
        let at_ms = self.now_ms();
        let (alarms, slow_flush_us) = {
            let ReportAnalysis { checker, history } = &mut *self.inner.evidence.lock();
            history.record_status(node, &status, at_ms);
            (
                checker.check_status(node, &status, at_ms),
                history.slow_flush_us(node, at_ms),
            )
        };
        self.inner.builder.lock().set_slow_flush(node, slow_flush_us);
        for text in alarms {
            self.raise_alarm(status.term, text);
        }
        (status.activity, status.audit) = (None, None);
        for mark in &mut status.tail {
            mark.checksum = None;
        }
        status
    }

    pub(super) fn examine_trace(&self, node: usize, batch: &TraceBatch) {
        for event in &batch.events {
            let alarm = self.inner.evidence.lock().checker.check_event(node, event);
            if let Some(text) = alarm {
                self.raise_alarm(event.term, text);
            }
        }
    }

    fn raise_alarm(&self, term: u64, text: String) {
        tracing::error!("{text}");
        self.update(|builder| builder.add_alarm(term, text, self.now_ms()));
    }
}
