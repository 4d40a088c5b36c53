//! Generates the records that only a queue in log format 5 has: unique jobs, data stored for a job, and requests that
//! name a job by its serial number.

use wiber_protocol::{
    job::{JobFilter, JobStatus, Steering},
    job_op::{JobOp, NOTES_TOPIC, Terms, Unique},
    record::{Delay, Record},
};

use super::{RandomLog, record};
use crate::DueTime;

impl RandomLog {
    pub(super) fn records_of_single_jobs(&mut self) -> Vec<Record> {
        match self.random_below(10) {
            0..3 => vec![self.unique_job()],
            3..5 => self.due_jobs(),
            5 => {
                if self.clock_ms.is_multiple_of(8) {
                    self.check_searches_by_state();
                }
                let (found, _) = self
                    .state
                    .search_jobs("S", &JobFilter::default(), ([u64::MAX; 3], 30), 0);
                let serials = found
                    .iter()
                    .filter_map(|(view, _)| view.details.serial)
                    .filter(|_| self.one_in(8))
                    .collect();
                let steering = if self.one_in(3) {
                    Steering::Cancel
                } else {
                    Steering::Retry
                };
                vec![record("S", |extras| {
                    extras.job_op = Some(JobOp::Steer { steering, serials }.into());
                })]
            }
            _ => self.answer_with_note().unwrap_or_default(),
        }
    }

    /// Checks that a search by state, which uses indexes, finds the same jobs as a scan of all jobs.
    fn check_searches_by_state(&self) {
        let search = |state| {
            let (mut filter, mut next, mut jobs) = (JobFilter::default(), Some([u64::MAX; 3]), Vec::new());
            filter.state = state;
            while let Some(position) = next {
                let found;
                (found, next) = self
                    .state
                    .search_jobs("S", &filter, (position, 30), self.clock_ms);
                jobs.extend(
                    found
                        .iter()
                        .map(|(view, _)| (view.details.state, view.details.serial)),
                );
            }
            jobs.sort_unstable();
            jobs
        };
        let by_state: Vec<_> = JobStatus::ALL
            .iter()
            .flat_map(|state| search(Some(*state)))
            .collect();
        assert_eq!(by_state, search(None));
    }

    fn unique_job(&mut self) -> Record {
        let unique = Some(Unique {
            name: self.random_below(4).to_string(),
            replaces: !self.one_in(3),
            max_delay_ms: self.sometimes(3, 500),
        });
        let mut job = Record {
            id: format!("u{}", self.random_below(200)),
            client_id: true,
            ..self.job()
        };
        let extras = job.extras.get_or_insert_default();
        extras.job_op = Some(
            JobOp::Enqueue(Terms {
                unique,
                ..Terms::default()
            })
            .into(),
        );
        (extras.delay, extras.ttl_ms) = (self.sometimes(3, 300).map(Delay::ForMs), self.sometimes(8, 500));
        job
    }

    fn due_jobs(&self) -> Vec<Record> {
        let due = self
            .state
            .delayed
            .of_topic("S", "")
            .filter(|(_, waiting)| waiting.due <= DueTime::ClockMs(self.clock_ms));
        due.map(|(id, waiting)| Record {
            id: id.to_owned(),
            ..record("S", |extras| extras.releases = Some(waiting.origin))
        })
        .collect()
    }

    fn answer_with_note(&mut self) -> Option<Vec<Record>> {
        let answer = self.answer_of_any_holder(&self.group.clone())?;
        let (queue, (receipt, _)) = (answer.topic.clone(), answer.extras().work_op.as_ref()?.answer()?);
        Some(vec![
            answer,
            record(NOTES_TOPIC, |extras| {
                extras.job_op = Some(JobOp::Note { queue, receipt }.into());
            }),
        ])
    }
}
