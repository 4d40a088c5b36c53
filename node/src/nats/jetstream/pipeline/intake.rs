//! Holds back a busy worker's acknowledgements, so that several of them share one commit. Only acknowledgements that
//! need no answer are held. They are released when the connection's previous batch is committed, or when another kind
//! of operation arrives.

use std::collections::VecDeque;

use tokio::sync::{mpsc, oneshot};

use super::{QUEUED_STEPS, QueuedRequest};

pub(super) struct RequestQueue {
    steps: mpsc::Receiver<QueuedRequest>,
    gathered: VecDeque<QueuedRequest>,
    /// Completes when the last submitted batch has its result.
    previous: Option<oneshot::Receiver<()>>,
}

fn can_wait(step: &QueuedRequest) -> bool {
    matches!(step, QueuedRequest::Batch(batch) if batch.has_only_unanswered_acks())
}

impl RequestQueue {
    pub(super) fn new(steps: mpsc::Receiver<QueuedRequest>) -> Self {
        Self {
            steps,
            gathered: VecDeque::new(),
            previous: None,
        }
    }

    pub(super) async fn next(&mut self) -> Option<QueuedRequest> {
        if self.gathered.is_empty() {
            self.gathered.push_back(self.steps.recv().await?);
            while self.gathered.len() < QUEUED_STEPS
                && self.gathered.back().is_some_and(can_wait)
                && let Some(previous) = &mut self.previous
            {
                tokio::select! {
                    biased;
                    Some(step) = self.steps.recv() => self.gathered.push_back(step),
                    _ = previous => self.previous = None,
                }
            }
        }
        self.gathered.pop_front()
    }

    /// Records that a batch was submitted. The caller must drop the returned sender when the batch is answered.
    pub(super) fn note_submitted(&mut self) -> oneshot::Sender<()> {
        let (done, previous) = oneshot::channel();
        self.previous = Some(previous);
        done
    }

    pub(super) fn is_empty(&self) -> bool {
        self.gathered.is_empty() && self.steps.is_empty()
    }
}
