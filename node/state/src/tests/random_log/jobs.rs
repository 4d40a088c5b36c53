//! Generates the batches of a random log that is mostly about jobs. The consumers in this log live long enough to reach
//! rare states: many lanes, jobs that crash their workers, lost nodes, and settings that change meanwhile.

use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    jobs::DeferScope,
    record::Record,
    settings::LaneChanges,
    stream_op::{ConsumerOp, StreamOp},
    work::{GroupChanges, OnExhausted, Order},
    work_op::{Joiner, Parting, Receipt, Verdict, WorkAction},
};

use super::{RandomLog, record, stream_record, terms, work_record};
use crate::Key;

impl RandomLog {
    pub(super) fn records_of_jobs(&mut self) -> Vec<Record> {
        let key = self.group.clone();
        if key.is_queue() && self.state.log_format() >= 5 && self.one_in(3) {
            return self.records_of_single_jobs();
        }
        let record = match self.random_below(100) {
            0..16 => Some(self.job()),
            16..22 => Some(self.settings(&key)),
            22..42 => self.worker(&key),
            42..68 => self.answer_of_any_holder(&key),
            68..76 => self.dead_letter("S"),
            76..80 if self.state.log_format() >= 4 => self.format_4_request("S"),
            80..82 if self.state.log_format() >= 4 => self.lane_settings(&key),
            82..92 => self.consumer_change(),
            92..95 => self.nats_answer(),
            95 => self.abandon_record(&key),
            96 if self.one_in(3) => self.topic_change("S"),
            97 if self.one_in(3) || self.state.streams.get("S").is_none() => self.stream_change(),
            98 if self.one_in(3) => self.seek(),
            99 if self.one_in(10) => self.topic_change(&key.dead_topic()),
            _ => None,
        };
        record.into_iter().collect()
    }

    /// Returns a random job key. `self.lanes` sets how many different keys there can be, so that some test runs have
    /// few keys and others exceed a consumer's limit on lanes.
    fn job_key(&mut self) -> String {
        format!("s.{}.{}", self.random_below(self.lanes), self.random_below(2))
    }

    pub(super) fn job(&mut self) -> Record {
        let key = (!self.one_in(8)).then(|| self.job_key());
        record("S", |extras| {
            extras.key = key;
            if self.group.is_queue() && self.state.log_format() >= 5 {
                extras.job_op = terms(self.pick([-2, -1, 0, 0, 1, 2]).unwrap(), self.sometimes(4, 6));
            }
        })
    }

    fn settings(&mut self, key: &Key) -> Record {
        let mut changes = GroupChanges::default();
        let is_new = self.state.consumers.get(key).is_none();
        match self.random_below(if self.state.log_format() >= 4 { 12 } else { 5 }) {
            _ if is_new => changes.ack_timeout_ms = Some(400),
            0 => changes.ack_timeout_ms = Some(100 + self.random_below(800)),
            1 => changes.max_deliveries = self.sometimes(1, 8),
            2 => {
                changes.order = self.pick([Order::None, Order::Key]);
                changes.on_exhausted = self.pick([OnExhausted::DeadLetter, OnExhausted::Hold]);
            }
            3 => changes.backoff_ms = Some(self.sometimes(2, 500).into_iter().collect()),
            4 => changes.keys = self.pick([">", ">", ">", ">", "s.>", "s.*.1"]).map(Into::into),
            5 => changes.backoff_crashes_from = Some(self.sometimes(2, 3)),
            6 | 7 => changes.lanes = self.pick([0, 0, 1, 2, 2, 3]),
            8 | 9 => changes.max_running = Some(self.sometimes(2, 3)),
            10 => changes.rate = Some(self.rate()),
            _ => {
                (changes.lane_max_running, changes.lane_rate) =
                    (Some(self.sometimes(2, 2)), Some(self.rate()));
            }
        }
        let start = Some(1);
        work_record(key, WorkAction::Define { start, changes })
    }

    fn lane_settings(&mut self, key: &Key) -> Option<Record> {
        let mut changes = LaneChanges::default();
        (changes.weight, changes.paused) = (self.sometimes(2, 4), Some(self.one_in(5)));
        (changes.max_running, changes.rate) = (Some(self.sometimes(3, 2)), Some(self.rate()));
        let lane = format!("s.{}", self.random_below(self.lanes));
        let lane = self.pick(["s".to_owned(), lane.clone(), lane])?;
        Some(work_record(key, WorkAction::SetLane { lane, changes }))
    }

    fn worker(&mut self, key: &Key) -> Option<Record> {
        let (token, sent) = (
            self.random_below(3),
            self.pick([0, u64::MAX, u64::MAX, u64::MAX])?,
        );
        let leave = |parting| WorkAction::Leave { token, parting };
        let action = match self.random_below(20) {
            0..9 => WorkAction::Join(Joiner {
                token,
                max_in_flight: 1 + self.random_below(4),
                limit: self.sometimes(8, 4).unwrap_or(u64::MAX),
                extends: self.one_in(2),
                address: Some(format!("worker {token}")),
            }),
            9..11 => WorkAction::Pull {
                token: 4 + self.state.next_index(),
                max: 1 + self.random_below(3),
            },
            11 => WorkAction::Drain { token },
            12 if self.state.log_format() >= 4 => {
                leave(self.pick([Parting::Detached { sent }, Parting::Excused])?)
            }
            13..15 => leave(Parting::Dismissed { sent }),
            _ => leave(Parting::Left { sent }),
        };
        Some(work_record(key, action))
    }

    /// Builds a worker's answer for a random pending job. The answer usually refers to the job's latest delivery, and
    /// sometimes to an earlier one.
    pub(super) fn answer_of_any_holder(&mut self, key: &Key) -> Option<Record> {
        let consumer = self.state.consumers.get(key)?;
        let (id, open) = (consumer.receipt_id(), consumer.open_records());
        let grants: Vec<_> = open
            .filter_map(|(offset, _)| consumer.last_delivery(offset))
            .collect();
        let grant = self.pick(grants)?;
        let receipt = Receipt {
            consumer: id,
            offset: grant.offset,
            delivery: grant.sequence.saturating_sub(self.sometimes(10, 5).unwrap_or(0)),
        };
        let error = self
            .sometimes(2, 150)
            .map(|length| format!("{:é>1$}", "!", length.try_into().unwrap()));
        let verdict = match self.random_below(12) {
            0..5 => Verdict::Ack,
            5 | 6 => Verdict::Nack {
                delay_ms: self.sometimes(2, 300),
                error,
            },
            7 | 8 => Verdict::Extend,
            9 => Verdict::Reject { error },
            10 => Verdict::Unsent,
            _ => Verdict::Defer {
                delay_ms: self.random_below(200),
                scope: self.pick(DeferScope::ALL)?.1,
            },
        };
        Some(work_record(key, WorkAction::Answer { receipt, verdict }))
    }

    fn nats_answer(&mut self) -> Option<Record> {
        if self.one_in(2) {
            return self.answer_of_any_holder(&Key::nats("S", "c"));
        }
        let (offset, reason) = (self.random_recent_offset("S"), "no".to_owned());
        let op = ConsumerOp::Terminate { offset, reason };
        (self.state.log_format() >= 3).then(|| stream_record(StreamOp::Consumer("c".into(), op)))
    }

    fn abandon_record(&mut self, key: &Key) -> Option<Record> {
        let offset = self
            .state
            .consumers
            .get(key)?
            .due_letters(self.clock_ms)
            .next()?
            .offset;
        Some(work_record(key, WorkAction::Abandon { offset }))
    }

    fn seek(&mut self) -> Option<Record> {
        let (group, next_offset) = (self.group.listed_name(), self.random_recent_offset("S"));
        let action = self.pick([
            GroupAction::Seek { next_offset },
            GroupAction::Ack {
                offsets: vec![next_offset..=next_offset + 1],
            },
        ])?;
        Some(Record {
            group_op: Some(GroupOp { group, action }),
            ..record("S", |_| ())
        })
    }
}
