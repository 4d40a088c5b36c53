//! Reads the jobs that a queue's workers are running, and the figures (counts and durations) for each job name.

use std::{collections::BTreeSet, sync::Arc};

use wiber_protocol::job::{FIGURE_SERIES, NameFigures, QueueFigures, RunningJob};

use crate::{
    Holder, Key, State,
    jobs::{NameTotals, Slot},
};

/// A queue's cumulative counts and durations, for the metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueTotals {
    pub queue: Arc<str>,
    /// The version of the last deploy.
    pub version: Option<String>,
    /// `(job name, totals)`. The name is empty for unnamed jobs. Only a limited number of names is tracked, and the
    /// item named `None` sums up all further names.
    pub names: Vec<(Option<String>, NameTotals)>,
}

impl State {
    pub fn queues_with_figures(&self) -> BTreeSet<Arc<str>> {
        let rows = self.jobs.figures.rows();
        rows.map(|((number, _), _)| self.jobs.register(*number).queue.clone())
            .collect()
    }

    /// Returns whether the job statistics have reached their size limit. If so, no statistics are kept for new queues.
    pub fn are_figures_full(&self) -> bool {
        self.jobs.figures.is_full()
    }

    /// Returns the queue's job counts and durations for the 24 hours up to `date_ms`, or `None` if none are recorded.
    pub fn figures(&self, queue: &str, date_ms: u64) -> Option<QueueFigures> {
        let (number, mut figures) = (self.jobs.register_number(queue)?, QueueFigures::default());
        queue.clone_into(&mut figures.queue);
        for (name, row) in self.jobs.figures.rows_of(number) {
            let listed = figures.names.push_mut(NameFigures::default());
            listed.name = name.filter(|name| !name.is_empty()).map(str::to_owned);
            (listed.others, listed.series) = (name.is_none(), row.series(date_ms));
        }
        figures.names.retain(|listed| !listed.series[2].is_empty());
        figures.names.sort_by_key(|listed| listed.others);
        if let Some(versions) = self.jobs.figures.versions_of(number) {
            let [.., (length_ms, count)] = FIGURE_SERIES;
            figures.marks = versions.marks_since(date_ms.saturating_sub(length_ms * count));
        }
        (!figures.names.is_empty()).then_some(figures)
    }

    pub fn figure_totals(&self, queue: &str) -> Option<QueueTotals> {
        let (number, figures) = (self.jobs.register_number(queue)?, &self.jobs.figures);
        Some(QueueTotals {
            queue: queue.into(),
            version: figures
                .versions_of(number)
                .and_then(|of| of.current())
                .map(str::to_owned),
            names: figures
                .rows_of(number)
                .map(|(name, row)| (name.map(str::to_owned), row.totals.clone()))
                .collect(),
        })
    }

    /// Returns the jobs that `holder` currently holds in the queue `key`, oldest first.
    pub fn running_jobs<'a>(&'a self, key: &'a Key, holder: &'a Holder) -> impl Iterator<Item = RunningJob> {
        let number = self.jobs.register_number(&key.topic);
        let grants = self
            .consumers
            .get(key)
            .into_iter()
            .flat_map(|group| group.held_deliveries(holder, 0));
        grants.map(move |grant| {
            let (slot, mut job) = (Slot::Offset(grant.offset), RunningJob::default());
            (job.queue, job.offset, job.attempt) = (key.topic.to_string(), grant.offset, grant.attempt);
            job.serial = number.map(|_| slot.serial());
            if let Some(card) = number.and_then(|number| self.jobs.cards.get(number, slot)) {
                job.serial = Some(card.serial(slot));
                job.name = self.jobs.labels.text(card.name).map(str::to_owned);
                job.started_ms = card
                    .runs
                    .last()
                    .map(|run| (card.enqueued_ms + run.start_ms).cast_signed());
                job.id = Some(card.id).filter(|id| !id.is_empty());
            }
            job
        })
    }
}
